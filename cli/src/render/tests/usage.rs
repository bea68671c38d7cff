//! Usage over time: charts, CSV and JSON.

use berth_proto::v1;
use berth_view::usage::UsageHistoryView;
use insta::assert_snapshot;
use jiff::tz::TimeZone;
use proptest::prelude::*;

use crate::render::usage::{Canvas, history};

const MINUTE: u64 = 60_000;
/// 2026-12-22 13:00 in Central Europe.
pub(super) const NOON: u64 = 1_797_940_800_000;

/// Central Europe: the clocks change on the last Sundays of March and October.
fn canvas(size: Option<(usize, usize)>) -> Canvas {
    Canvas { size, is_unicode: true, zone: TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap() }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "any number will do")]
pub(super) fn figures(load: f64) -> v1::UsageFigures {
    let rate = |max: u64| Some(((load * 1000.0) as u64).saturating_mul(max) / 1000);
    v1::UsageFigures {
        cpus: Some(load * 4.0),
        cpu_wait: Some(0.0),
        memory_used_bytes: rate(6 << 30),
        memory_resident_bytes: Some(8 << 30),
        disk_read_bytes: rate(40 << 20),
        disk_written_bytes: rate(3 << 20),
        disk_reads: Some(load * 900.0),
        disk_writes: Some(load * 70.0),
        network_received_bytes: rate(100 << 20),
        network_sent_bytes: rate(700 << 10),
    }
}

/// A history with steps of `step` milliseconds. `None` is a step without figures.
fn usage(from_ms: u64, step_ms: u64, loads: &[Option<f64>]) -> v1::UsageHistory {
    let point = |(index, load): (usize, &Option<f64>)| {
        load.map(|load| v1::UsagePoint {
            start_ms: from_ms + index as u64 * step_ms,
            covered_ms: step_ms,
            average: Some(figures(load)),
            peak: Some(figures((load * 1.5).min(1.0))),
        })
    };
    v1::UsageHistory {
        from_ms,
        until_ms: from_ms + loads.len() as u64 * step_ms,
        step_ms,
        points: loads.iter().enumerate().filter_map(point).collect(),
        total: None,
        cpus: 4,
        memory_bytes: 8 << 30,
        silent_hosts: Vec::new(),
    }
}

fn of_vm(wire: v1::UsageHistory) -> UsageHistoryView {
    UsageHistoryView::of_vm("default".into(), "web-1".into(), wire)
}

/// A wave with a gap of ten minutes.
fn busy_hour() -> v1::UsageHistory {
    let load = |minute: u32| (f64::from(minute) / 8.0).sin().mul_add(0.3, 0.35);
    let loads: Vec<_> = (0..60).map(|minute| (!(30..40).contains(&minute)).then(|| load(minute))).collect();
    usage(NOON, MINUTE, &loads)
}

#[test]
fn piped_charts_have_80_columns() {
    assert_snapshot!(history(&of_vm(busy_hour()), &canvas(None)), @r"
    VM web-1, 2026-12-22 13:00 to 14:00 (UTC+01); steps of 1m
    CPU: average 1.7 of 4 CPUs, 43 %; peak 3.9 at 13:13
      4 CPUs │     ····················                                       ······
             │····· ▁▂▂▃▄▄▄▅▅▅▅▅▄▄▃▃▂▁ ······                            ····· ▁▂▃▃▄
      2 CPUs │▃▄▅▆▇█████████████████████▇▆▅▄▃▂▁··                  ···▁▁▂▃▄▅▆███████
           0 │██████████████████████████████████▇           ▂▂▂▃▄▄▅▆▆▇██████████████
             └┬──────────┬───────────┬───────────            ───────────┬───────────
              13:00      13:10       13:20       13:30      13:40       13:50
    Memory: average 2.6GiB of 8GiB, 32 %; peak 5.8GiB at 13:13
        8GiB │
             │   ························                                    ·······
        4GiB │·▁▂▃▃▄▅▅▆▆▇▇▇▇███▇▇▇▇▆▅▅▄▄▃▂▁▁····                      ···▁▁▂▃▄▄▅▅▆▆▇
           0 │███████████████████████████████▇▆▆▅           ▁▂▂▂▃▃▄▄▅▆▆▇████████████
             └┬──────────┬───────────┬───────────            ───────────┬───────────
              13:00      13:10       13:20       13:30      13:40       13:50
    Disk read: average 17.2MiB/s; peak 39MiB/s at 13:13; 387 reads/s, peak 877
     50MiB/s │            ······
             │   ·········  ▁▁▁ ·········                                  ·········
     25MiB/s │▁▂▃▃▄▅▅▆▇▇██████████▇▇▆▆▅▄▄▃▂▁····                    ·····▁▂▃▄▄▅▆▆▇▇█
           0 │████████████████████████████████▇▆▅           ▂▂▂▂▃▃▄▅▅▆▇█████████████
    Disk written: average 1.3MiB/s; peak 2.9MiB/s at 13:13; 30 writes/s, peak 68
      5MiB/s │
             │        ···············                                           ····
    2.5MiB/s │····▁▂▂▃▃▃▄▄▄▄▄▄▄▄▄▄▄▃▃▂▂▁▁·····                         ·····▁▁▂▂▃▃▄▄
           0 │▇▇███████████████████████████▇▆▆▅▅▄           ▁▁▁▂▂▂▃▃▄▄▅▆▆▇▇█████████
             └┬──────────┬───────────┬───────────            ───────────┬───────────
              13:00      13:10       13:20       13:30      13:40       13:50
    Network received: average 43MiB/s; peak 97.4MiB/s at 13:13
    100MiB/s │     ····················                                       ······
             │····· ▁▂▂▃▄▄▄▅▅▅▅▄▄▄▃▃▂▁ ······                            ····· ▁▂▃▃▄
     50MiB/s │▃▄▅▆▇█████████████████████▇▆▅▄▃▂▁··                  ···▁▁▂▃▄▅▆███████
           0 │██████████████████████████████████▇           ▂▂▂▃▄▄▅▆▆▇██████████████
    Network sent: average 301KiB/s; peak 682KiB/s at 13:13
      1MiB/s │
             │     ····················                                       ······
    512KiB/s │··▁▂▂▃▃▄▅▅▅▆▆▆▆▆▆▆▆▆▅▅▄▄▃▃▂▁▁····                       ····▁▁▂▃▃▄▄▅▅▅
           0 │██████████████████████████████▇▇▆▅▅           ▁▁▂▂▂▃▃▄▄▅▆▆▇███████████
             └┬──────────┬───────────┬───────────            ───────────┬───────────
              13:00      13:10       13:20       13:30      13:40       13:50
    bars: average, · peak; no figures for 10m: the VM or its host's daemon was off
    ");
}

#[test]
fn charts_fit_small_terminal() {
    let text = history(&of_vm(busy_hour()), &canvas(Some((80, 24))));
    assert!(text.lines().count() < 24);
    assert_snapshot!(text, @r"
    VM web-1, 2026-12-22 13:00 to 14:00 (UTC+01); steps of 1m
    CPU: average 1.7 of 4 CPUs, 43 %; peak 3.9 at 13:13
      4 CPUs │ ······▁▁▂▂▂▂▂▂▂▂▂▂▂▂▁▁▁·······                            ······▁▁▁▂▂
           0 │▆▆▇▇██████████████████████▇▇▆▆▅▅▄▄▃           ▁▁▁▁▂▂▂▃▃▄▄▅▅▆▆▇▇███████
    Memory: average 2.6GiB of 8GiB, 32 %; peak 5.8GiB at 13:13
        8GiB │    ······················                                     ·······
           0 │▄▅▅▅▆▆▆▇▇▇▇▇███████▇▇▇▇▆▆▆▅▅▅▄▄▄▃▃▃           ▁▁▁▁▁▂▂▂▂▃▃▄▄▄▅▅▅▆▆▆▇▇▇▇
    Disk read: average 17.2MiB/s; peak 39MiB/s at 13:13; 387 reads/s, peak 877
     50MiB/s │   ························                                  ·········
           0 │▄▅▅▆▆▆▇▇▇████████████▇▇▇▇▆▆▅▅▅▄▄▃▃▃           ▁▁▁▁▁▂▂▂▃▃▃▄▄▅▅▅▆▆▇▇▇▇██
    Disk written: average 1.3MiB/s; peak 2.9MiB/s at 13:13; 30 writes/s, peak 68
      5MiB/s │         ············                                              ···
           0 │▃▄▄▄▅▅▅▅▆▆▆▆▆▆▆▆▆▆▆▆▆▆▅▅▅▅▄▄▄▃▃▃▃▂▂           ▁▁▁▁▁▁▁▂▂▂▃▃▃▃▄▄▄▅▅▅▅▆▆▆
    Network received: average 43MiB/s; peak 97.4MiB/s at 13:13
    100MiB/s │ ······▁▁▂▂▂▂▂▂▂▂▂▂▂▂▁▁▁·······                            ······▁▁▁▂▂
           0 │▆▆▇▇██████████████████████▇▇▆▆▅▅▄▄▃           ▁▁▁▁▂▂▂▃▃▄▄▅▅▆▆▇▇███████
    Network sent: average 301KiB/s; peak 682KiB/s at 13:13
      1MiB/s │     ····················                                        ·····
           0 │▄▄▅▅▅▅▆▆▆▇▇▇▇▇▇▇▇▇▇▇▇▆▆▆▆▅▅▅▄▄▄▃▃▃▂           ▁▁▁▁▁▁▂▂▂▃▃▃▄▄▄▅▅▅▆▆▆▆▇▇
             └┬──────────┬───────────┬───────────            ───────────┬───────────
              13:00      13:10       13:20       13:30      13:40       13:50
    bars: average, · peak; no figures for 10m: the VM or its host's daemon was off
    ");
}

#[test]
fn silent_host_leaves_space_for_charts() {
    let mut wire = busy_hour();
    wire.silent_hosts = vec![v1::SilentHost { name: "h2".into(), reason: "it does not respond".into() }];
    let text = history(&of_vm(wire), &canvas(Some((80, 24))));
    assert!(text.ends_with("no figures for 10m: a host sent none, or the VM was off\n"), "{text}");
    // One line is needed for the note about the host, and one for the prompt.
    assert_eq!(text.lines().count(), 22);
}

#[test]
fn ascii_charts_fit_narrow_terminal() {
    let canvas = Canvas { is_unicode: false, ..canvas(Some((40, 60))) };
    let text = history(&of_vm(busy_hour()), &canvas);
    assert!(text.is_ascii());
    assert_snapshot!(text, @r"
    VM web-1, 2026-12-22 13:00 to 14:00
      (UTC+01); steps of 1m
    CPU: average 1.7 of 4 CPUs, 43 %;
      peak 3.9 at 13:13
      4 CPUs |   ''''''''                 ''
             |'''..:::.. ''            '''..
      2 CPUs |.:#########:..'        ''.:###
           0 |###############     ..:#######
             +|------|-------     --|-------
              13:00  13:15   13:30  13:45
    Memory: average 2.6GiB of 8GiB, 32 %;
      peak 5.8GiB at 13:13
        8GiB |
             |  '''''''''                '''
        4GiB |'.:::####::.''          ''.:::
           0 |##############:     ...:######
             +|------|-------     --|-------
              13:00  13:15   13:30  13:45
    Disk read: average 17.2MiB/s;
      peak 39MiB/s at 13:13;
      387 reads/s, peak 877
     50MiB/s |
             | '''''''''''               '''
     25MiB/s |..::#####::..''         ''.::#
           0 |##############:     ...:######
    Disk written: average 1.3MiB/s;
      peak 2.9MiB/s at 13:13;
      30 writes/s, peak 68
      5MiB/s |
             |    '''''                    '
    2.5MiB/s |''...:::...''            ''...
           0 |#############::     '..::#####
             +|------|-------     --|-------
              13:00  13:15   13:30  13:45
    Network received: average 43MiB/s;
      peak 97.4MiB/s at 13:13
    100MiB/s |   ''''''''                 ''
             |'''..:::.. ''            '''..
     50MiB/s |.:#########:..'        ''.:###
           0 |###############     ..:#######
    Network sent: average 301KiB/s;
      peak 682KiB/s at 13:13
      1MiB/s |
             |   ''''''''                 ''
    512KiB/s |'..:::::::..''          ''..::
           0 |#############::     ...::#####
             +|------|-------     --|-------
              13:00  13:15   13:30  13:45
    bars: average, ' peak; no figures for
      10m: the VM or its host's daemon was
      off
    ");
}

#[test]
fn wide_chart_uses_full_width() {
    let text = history(&of_vm(busy_hour()), &canvas(Some((200, 30))));
    assert_eq!(text.lines().map(|line| line.chars().count()).max(), Some(200));
}

#[test]
fn unknown_figures_are_explained() {
    let mut wire = busy_hour();
    for figures in wire.points.iter_mut().flat_map(|point| [&mut point.average, &mut point.peak]).flatten() {
        *figures = v1::UsageFigures {
            cpus: Some(1.0),
            memory_resident_bytes: Some(300 << 20),
            cpu_wait: Some(0.5),
            ..v1::UsageFigures::default()
        };
    }
    assert_snapshot!(history(&of_vm(wire), &canvas(Some((80, 24)))), @r"
    VM web-1, 2026-12-22 13:00 to 14:00 (UTC+01); steps of 1m
    CPU: average 1.0 of 4 CPUs, 25 %; peak 1.0 at 13:00; CPU wait 12 %, peak 12 %
       1 CPU │███████████████████████████████████           ████████████████████████
             │███████████████████████████████████           ████████████████████████
             │███████████████████████████████████           ████████████████████████
             │███████████████████████████████████           ████████████████████████
    0.5 CPUs │███████████████████████████████████           ████████████████████████
             │███████████████████████████████████           ████████████████████████
             │███████████████████████████████████           ████████████████████████
           0 │███████████████████████████████████           ████████████████████████
             └┬──────────┬───────────┬───────────            ───────────┬───────────
              13:00      13:10       13:20       13:30      13:40       13:50
    Memory: unknown without a balloon driver, as with the template 'high';
      QEMU uses 300MiB of the host's memory
    Disk read: no figures
    Disk written: no figures
    Network received: no figures
    Network sent: no figures
    bars: average, · peak; no figures for 10m: the VM or its host's daemon was off
    ");
}

#[test]
fn idle_and_single_steps_are_drawn() {
    let idle = history(&of_vm(usage(NOON, MINUTE, &[Some(0.0); 60])), &canvas(Some((60, 24))));
    assert_snapshot!(idle, @r"
    VM web-1, 2026-12-22 13:00 to 14:00 (UTC+01); steps of 1m
    CPU: average 0 of 4 CPUs, 0 %
     0.5 CPUs │
            0 │_________________________________________________
    Memory: average 0B of 8GiB, 0 %; peak 0B at 13:00
         1GiB │
            0 │_________________________________________________
    Disk read: average 0B/s
       1KiB/s │
            0 │_________________________________________________
    Disk written: average 0B/s
       1KiB/s │
            0 │_________________________________________________
    Network received: average 0B/s
       1KiB/s │
            0 │_________________________________________________
    Network sent: average 0B/s
       1KiB/s │
            0 │_________________________________________________
              └┬───────┬───────┬───────┬───────┬───────┬────────
               13:00   13:10   13:20   13:30   13:40   13:50
    bars: average, · peak
    ");
    let single = history(&of_vm(usage(NOON, 10_000, &[None, None, Some(0.5), None])), &canvas(Some((60, 24))));
    assert_snapshot!(single, @r"
    VM web-1, 2026-12-22 13:00:00 to 13:00:40 (UTC+01);
      steps of 10s
    CPU: average 2.0 of 4 CPUs, 50 %; peak 3.0 at 13:00
      4 CPUs │                         ▄▄▄▄▄▄▄▄▄▄▄▄▄
    Memory: average 3GiB of 8GiB, 38 %; peak 4.5GiB at 13:00
        8GiB │                         ▃▃▃▃▃▃▃▃▃▃▃▃▃
    Disk read: average 20MiB/s; peak 30MiB/s at 13:00;
      450 reads/s, peak 675
     50MiB/s │                         ▃▃▃▃▃▃▃▃▃▃▃▃▃
    Disk written: average 1.5MiB/s; peak 2.2MiB/s at 13:00;
      35 writes/s, peak 52
      5MiB/s │                         ▂▂▂▂▂▂▂▂▂▂▂▂▂
    Network received: average 50MiB/s; peak 75MiB/s at 13:00
    100MiB/s │                         ▄▄▄▄▄▄▄▄▄▄▄▄▄
    Network sent: average 350KiB/s; peak 525KiB/s at 13:00
      1MiB/s │                         ▃▃▃▃▃▃▃▃▃▃▃▃▃
             └                         ────────────
              13:00
    bars: average, · peak;
      no figures for 30s: the VM or its host's daemon was off
    ");
}

#[test]
fn host_without_steps_prints_nothing() {
    let view = UsageHistoryView::of_host("h1".into(), usage(NOON, MINUTE, &[None; 5]));
    assert_eq!(history(&view, &canvas(None)), "");
}

/// The first lines and the time axis.
fn head_and_axis(from: u64, step: u64, steps: usize, width: usize) -> String {
    let text = history(&of_vm(usage(from, step, &vec![Some(0.5); steps])), &canvas(Some((width, 24))));
    let lines: Vec<_> = text.lines().collect();
    [lines[0], lines[1], lines[lines.len() - 3], lines[lines.len() - 2]].join("\n")
}

#[test]
fn clock_change_is_shown() {
    // The clocks are changed at 2026-10-25 and 2026-03-29, 01:00 UTC.
    const AUTUMN: u64 = 1_792_890_000_000;
    const SPRING: u64 = 1_774_746_000_000;
    assert_snapshot!(head_and_axis(AUTUMN - 180 * MINUTE, 5 * MINUTE, 72, 80), @r"
    VM web-1, 2026-10-25 00:00+02 to 05:00+01; steps of 5m
    CPU: average 2.0 of 4 CPUs, 50 %; peak 3.0 at 00:00+02
             └┬──────────┬───────────┬───────────┬──────────┬───────────┬───────────
              25 Oct     01:00+02    02:00+02    02:00+01   03:00+01    04:00+01
    ");
    assert_snapshot!(head_and_axis(SPRING - 180 * MINUTE, 5 * MINUTE, 72, 80), @r"
    VM web-1, 2026-03-28 23:00+01 to 2026-03-29 06:00+02; steps of 5m
    CPU: average 2.0 of 4 CPUs, 50 %; peak 3.0 at 23:00+01
             └┬──────────┬───────────┬───────────┬──────────┬───────────┬───────────
              23:00+01   29 Mar      01:00+01    03:00+02   04:00+02    05:00+02
    ");
}

#[test]
fn long_range_shows_dates() {
    assert_snapshot!(head_and_axis(NOON, 60 * MINUTE, 24 * 7, 80), @r"
    VM web-1, 2026-12-22 13:00 to 2026-12-29 13:00 (UTC+01); steps of 1h
    CPU: average 2.0 of 4 CPUs, 50 %; peak 3.0 at 22 Dec 13:00
             └────┬─────────┬─────────┬─────────┬─────────┬─────────┬─────────┬─────
                  23 Dec    24 Dec    25 Dec    26 Dec    27 Dec    28 Dec    29 Dec
    ");
    assert_snapshot!(head_and_axis(NOON, 30 * MINUTE, 48, 80), @r"
    VM web-1, 2026-12-22 13:00 to 2026-12-23 13:00 (UTC+01); steps of 30m
    CPU: average 2.0 of 4 CPUs, 50 %; peak 3.0 at 13:00
             └─────┬────────┬────────┬────────┬───────┬────────┬────────┬───────────
                   15:00    18:00    21:00    23 Dec  03:00    06:00    09:00
    ");
}

proptest! {
    #[test]
    fn any_history_fits_any_terminal(
        size in (0_usize..220, 0_usize..70),
        unit in prop::sample::select(vec![1.0, 1e-9, 1e6, 1e18, f64::MAX, f64::INFINITY, f64::NAN, -1.0]),
        loads in prop::collection::vec(prop::option::weighted(0.8, 0.0..=1.0), 0..300),
        (from, step) in prop_oneof![(Just(NOON), Just(MINUTE)), any::<(u64, u64)>().prop_map(|(a, b)| (a / 2, b / 1000))],
        (cpus, memory) in any::<(u32, u64)>(),
        cut in 0..=5 * MINUTE,
    ) {
        let loads: Vec<_> = loads.into_iter().map(|load| load.map(|load: f64| load * unit)).collect();
        let mut wire = usage(from, step, &loads);
        (wire.cpus, wire.memory_bytes) = (cpus, memory);
        wire.until_ms = wire.until_ms.saturating_sub(cut);
        let text = history(&of_vm(wire), &canvas(Some(size)));
        let widest = text.lines().map(|line| line.chars().count()).max().unwrap_or_default();
        prop_assert!(widest <= size.0.max(24), "{size:?}\n{text}");
    }
}

#[test]
fn csv_has_units_and_empty_fields() {
    let mut wire = usage(NOON, MINUTE, &[Some(0.5), None, Some(0.25)]);
    wire.points[1].covered_ms = 12_500;
    wire.points[1].peak = None;
    assert_snapshot!(crate::render::csv::history(&of_vm(wire)), @r"
    start,covered_seconds,average_used_cpus,average_waiting_cpus,average_memory_used_bytes,average_memory_resident_bytes,average_disk_read_bytes_per_second,average_disk_written_bytes_per_second,average_disk_reads_per_second,average_disk_writes_per_second,average_network_received_bytes_per_second,average_network_sent_bytes_per_second,peak_used_cpus,peak_waiting_cpus,peak_memory_used_bytes,peak_memory_resident_bytes,peak_disk_read_bytes_per_second,peak_disk_written_bytes_per_second,peak_disk_reads_per_second,peak_disk_writes_per_second,peak_network_received_bytes_per_second,peak_network_sent_bytes_per_second
    2026-12-22T12:00:00.000Z,60,2,0,3221225472,8589934592,20971520,1572864,450,35,52428800,358400,3,0,4831838208,8589934592,31457280,2359296,675,52.5,78643200,537600
    2026-12-22T12:02:00.000Z,12.5,1,0,1610612736,8589934592,10485760,786432,225,17.5,26214400,179200,,,,,,,,,,
    ");
}

#[test]
fn json_uses_formats_of_other_commands() {
    let mut wire = usage(NOON, MINUTE, &[Some(0.5)]);
    wire.total = wire.points.first().copied();
    wire.silent_hosts = vec![v1::SilentHost { name: "h2".into(), reason: "it does not respond".into() }];
    assert_snapshot!(super::output(crate::args::Output::Json, &of_vm(wire), String::new).unwrap(), @r#"
    {
      "apiVersion": "berth/v1",
      "kind": "VmUsageHistory",
      "project": "default",
      "name": "web-1",
      "from": "2026-12-22T12:00:00.000Z",
      "until": "2026-12-22T12:01:00.000Z",
      "stepMs": 60000,
      "cpus": 4,
      "memory": "8GiB",
      "total": {
        "start": "2026-12-22T12:00:00.000Z",
        "coveredMs": 60000,
        "average": {
          "cpus": 2.0,
          "cpuWait": 0.0,
          "memoryUsed": "3GiB",
          "memoryResident": "8GiB",
          "diskReadBytes": "20MiB",
          "diskWrittenBytes": "1536KiB",
          "diskReads": 450.0,
          "diskWrites": 35.0,
          "networkReceivedBytes": "50MiB",
          "networkSentBytes": "350KiB"
        },
        "peak": {
          "cpus": 3.0,
          "cpuWait": 0.0,
          "memoryUsed": "4608MiB",
          "memoryResident": "8GiB",
          "diskReadBytes": "30MiB",
          "diskWrittenBytes": "2304KiB",
          "diskReads": 675.0,
          "diskWrites": 52.5,
          "networkReceivedBytes": "75MiB",
          "networkSentBytes": "525KiB"
        }
      },
      "steps": [
        {
          "start": "2026-12-22T12:00:00.000Z",
          "coveredMs": 60000,
          "average": {
            "cpus": 2.0,
            "cpuWait": 0.0,
            "memoryUsed": "3GiB",
            "memoryResident": "8GiB",
            "diskReadBytes": "20MiB",
            "diskWrittenBytes": "1536KiB",
            "diskReads": 450.0,
            "diskWrites": 35.0,
            "networkReceivedBytes": "50MiB",
            "networkSentBytes": "350KiB"
          },
          "peak": {
            "cpus": 3.0,
            "cpuWait": 0.0,
            "memoryUsed": "4608MiB",
            "memoryResident": "8GiB",
            "diskReadBytes": "30MiB",
            "diskWrittenBytes": "2304KiB",
            "diskReads": 675.0,
            "diskWrites": 52.5,
            "networkReceivedBytes": "75MiB",
            "networkSentBytes": "525KiB"
          }
        }
      ],
      "silentHosts": [
        {
          "name": "h2",
          "reason": "it does not respond"
        }
      ]
    }
    "#);
}
