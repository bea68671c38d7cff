//! Usage of VMs and hosts: agrees with the metrics, and survives a damaged database.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use berth_integration::{World, scrape, wait_until};
use berth_pki::Role;

use crate::{uid, wait_until_booted};

/// Hosts measure every 10 seconds. On a busy machine, some measurements are missing.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// Columns of the history, the metrics that count the same, and the difference that rounding and a paused QEMU may cause.
const COUNTERS: [(&str, &str, f64); 4] = [
    ("average_used_cpus", "kubevirt_vmi_cpu_usage_seconds_total", 0.3),
    ("average_disk_read_bytes_per_second", "kubevirt_vmi_storage_read_traffic_bytes_total", 20.0),
    ("average_disk_reads_per_second", "kubevirt_vmi_storage_iops_read_total", 1.0),
    ("average_network_sent_bytes_per_second", "kubevirt_vmi_network_transmit_bytes_total", 20.0),
];
/// Length of a step. A measurement belongs to the step in which its middle lies.
const STEP_MS: u64 = 10_000;

/// The values of one step in time, by the name of their column.
type Step = BTreeMap<String, f64>;

fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

/// The metrics page, as soon as QEMU has answered.
async fn read_metrics(world: &World, scraper: &berth_pki::Credentials) -> String {
    let address = world.lab().member("h1").unwrap().api_address().to_string();
    let (page, _) = wait_until("the VM has metrics", MEASUREMENT_TIMEOUT, async || {
        let page = scrape(Role::Host, &address, scraper).await;
        if COUNTERS.iter().all(|(_, metric, _)| page.contains(metric)) { Ok(page) } else { Err(page) }
    })
    .await;
    page
}

/// Sum of all series of a metric.
fn sum_of(page: &str, metric: &str) -> f64 {
    let series = page.lines().filter(|line| line.starts_with(&format!("{metric}{{")));
    series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
}

/// Waits until the VM `web` was measured after this time, and returns all steps by their start.
async fn wait_for_measurement(world: &World, after_ms: u64) -> BTreeMap<u64, Step> {
    let arguments = ["vm", "usage", "web", "--last", "15m", "--step", "10s", "--output", "csv"];
    let (steps, _) = wait_until("the VM was measured", MEASUREMENT_TIMEOUT, async || {
        tokio::time::sleep(Duration::from_millis(500)).await; // each poll starts a program
        let output = world.cli().run(&arguments).await;
        let (header, rows) = output.out.split_once('\n').ok_or(output.err)?;
        let parse = |row: &str| {
            let start: jiff::Timestamp = row.split(',').next().unwrap().parse().unwrap();
            let cells = header.split(',').zip(row.split(','));
            let step = cells.filter_map(|(column, cell)| Some((column.to_owned(), cell.parse().ok()?)));
            (u64::try_from(start.as_millisecond()).unwrap(), step.collect())
        };
        let steps: BTreeMap<u64, Step> = rows.lines().map(parse).collect();
        let is_new = |(start, step): (&u64, &Step)| start + STEP_MS / 2 > after_ms && step.contains_key(COUNTERS[1].0);
        if steps.iter().any(is_new) { Ok(steps) } else { Err(rows.to_owned()) }
    })
    .await;
    steps
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_agrees_with_metrics_and_survives_damaged_database() {
    let world = World::up(1).await;
    world.add_tiny_image().await;
    let cli = world.cli();
    cli.run_ok(&[
        "vm",
        "create",
        "web",
        "--image",
        "tiny",
        "--cpus",
        "1",
        "--memory",
        "128MiB",
        "--performance",
        "standard",
    ])
    .await;
    let scraper = world.issue_credentials(Role::Scraper, "prometheus");

    // The guest boots between two pauses, in which the metrics are read.
    cli.run_ok(&["vm", "pause", "web"]).await;
    let earlier = wait_for_measurement(&world, now_ms()).await;
    let before = read_metrics(&world, &scraper).await;
    cli.run_ok(&["vm", "resume", "web"]).await;
    wait_until_booted(&world, "web").await;
    cli.run_ok(&["vm", "pause", "web"]).await;
    let steps = wait_for_measurement(&world, now_ms()).await;
    let after = read_metrics(&world, &scraper).await;
    for (column, metric, tolerance) in COUNTERS {
        let total = |steps: &BTreeMap<u64, Step>| -> f64 {
            steps.values().filter_map(|step| Some(step.get(column)? * step["covered_seconds"])).sum()
        };
        let (used, counted) = (total(&steps) - total(&earlier), sum_of(&after, metric) - sum_of(&before, metric));
        println!("figure: {metric}: {counted:.2}, in the history {used:.2}");
        // Usually they are equal. But a step covers at most its length, also if two measurements fall into it.
        assert!(used >= counted * 0.4 - tolerance && used <= counted * 1.02 + tolerance, "{metric}");
    }
    wait_until("the VM is listed", MEASUREMENT_TIMEOUT, async || {
        let top = cli.run_json(&["top"]).await;
        if top["vms"][0]["name"] == "web" { Ok(()) } else { Err(top.to_string()) }
    })
    .await;
    let last = steps.values().last().unwrap();
    let resident = last["average_memory_resident_bytes"] / sum_of(&after, "kubevirt_vmi_memory_resident_bytes");
    assert!((0.5..1.1).contains(&resident) && last.contains_key("average_waiting_cpus"), "{last:?}");

    // The daemon stores its last measurements when it stops. Then the disk loses them.
    let domain = world.host("h1").vm_domain(&uid(&world.api("c1").vm("web").await.unwrap()));
    world.stop("h1");
    let directory = world.host("h1").path("data/usage");
    let names = || -> Vec<String> {
        fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    let day = names().into_iter().find(|name| name.ends_with("-full")).expect("the figures are stored");
    let file = directory.join(&day).join("db");
    let size = usize::try_from(fs::metadata(&file).unwrap().len()).unwrap();
    fs::write(&file, vec![0xff; size]).unwrap();
    let restarted = now_ms();
    world.start("h1");
    wait_for_measurement(&world, restarted).await;
    assert!(domain.is_running(), "the VM was stopped");
    let aside = format!("damaged-{day}");
    assert!(names().contains(&aside), "{:?}", names());
}
