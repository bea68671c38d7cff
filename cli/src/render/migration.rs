//! Migrations, their forecasts and their settings as text. Messages may quote libvirt, so control characters are removed.

use std::fmt::Write as _;

use berth_model::Millis;
use berth_model::mobility::MigrationSettings;
use berth_proto::v1;
use berth_text::terminal::single_line;
use berth_view::migration::{ForecastView, MigrationProgressView, MigrationSettingsView};
use berth_view::spec::{ByteAmount, MigrationOptions};
use berth_view::{MigrationPolicyView, MigrationView};

use super::table::{Cell, Table, Tone};
use super::{Style, data_size, fields, indented, keyword, section, text_or_dash, time_with_age};
use crate::duration::{format_age, format_estimate, format_exactly, format_measured};

/// Number of possible targets that a forecast names. A large cluster has hundreds.
const MAX_NAMED_TARGETS: usize = 16;

pub(crate) fn list(migrations: &[MigrationView], all_projects: bool, style: Style) -> String {
    if migrations.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new(["PROJECT", "UID", "VM", "STATE", "FROM", "TO", "CAUSE", "DURATION", "DOWNTIME", "AGE", "MESSAGE"]);
    if !all_projects {
        table.hide_column(0);
    }
    let measured = |millis: Option<u64>| Cell::plain(millis.map_or_else(|| "-".into(), format_measured));
    for migration in migrations {
        let MigrationView { metadata, spec, status, .. } = migration;
        let tone = match (migration.has_ended(), migration.has_succeeded()) {
            (false, _) => Tone::Waiting,
            (true, true) => Tone::Good,
            (true, false) => Tone::Bad,
        };
        table.add_row([
            Cell::plain(&metadata.project),
            Cell::plain(&metadata.uid),
            Cell::plain(&spec.vm),
            Cell::toned(&status.state, tone),
            Cell::plain(&status.source),
            Cell::plain(text_or_dash(&status.target)),
            Cell::plain(&spec.cause),
            measured(status.duration_ms),
            measured(status.downtime_ms),
            Cell::plain(format_age(style.now.since(metadata.created_at))),
            Cell::plain(&status.message),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn show(migration: &MigrationView, style: Style) -> String {
    let MigrationView { metadata, spec, status, .. } = migration;
    let mut rows = vec![
        ("Uid", metadata.uid.clone()),
        ("Project", metadata.project.clone()),
        ("VM", spec.vm.clone()),
        ("State", format!("{} since {}", status.state, time_with_age(status.state_since, style))),
        ("Message", single_line(&status.message)),
        ("From", status.source.clone()),
        ("To", status.target.clone()),
        ("Method", spec.method.clone()),
        ("Cause", format!("{}, priority {}", spec.cause, spec.priority)),
        ("Requested", time_with_age(metadata.created_at, style)),
    ];
    rows.extend(status.settings.map(|settings| ("Settings", options(&settings))));
    rows.extend(status.duration_ms.map(|millis| ("Duration", format_measured(millis))));
    rows.extend(status.downtime_ms.map(|millis| ("Downtime", format_measured(millis))));
    rows.retain(|(_, text)| !text.is_empty());
    fields(&rows) + &section("Transfer", &transfer_rows(&status.progress))
}

fn transfer_rows(progress: &MigrationProgressView) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    if progress.disk_total_bytes > 0 {
        let [total, left] = [progress.disk_total_bytes, progress.disk_remaining_bytes].map(data_size);
        rows.push(("Disks", format!("{left} of {total} left")));
    }
    if progress.memory_total_bytes > 0 {
        let [total, left, sent] =
            [progress.memory_total_bytes, progress.memory_remaining_bytes, progress.memory_sent_bytes].map(data_size);
        rows.push(("Memory", format!("{left} of {total} left, {sent} sent, pass {}", progress.passes)));
    }
    if progress.transfer_bytes_per_second > 0 {
        let [sent, changed] = [progress.transfer_bytes_per_second, progress.dirty_bytes_per_second].map(data_size);
        // QEMU does not measure that in the first pass, nor after the last.
        let is_measured = progress.dirty_bytes_per_second > 0;
        let of_guest = if is_measured { format!("; the guest changes {changed}/s") } else { String::new() };
        rows.push(("Speed", format!("{sent}/s{of_guest}")));
    }
    if progress.throttle_percent > 0 {
        rows.push(("Throttle", format!("the guest is slowed down by {}%", progress.throttle_percent)));
    }
    rows
}

/// What a migration is doing. Figures change all the time, so they are only for a line that is redrawn.
pub(crate) fn progress(migration: &MigrationView, with_figures: bool) -> String {
    let MigrationView { spec, status, .. } = migration;
    let mut text = match status.state.as_str() {
        "Queued" => format!("{}: queued", spec.vm),
        "Booked" | "Prepared" => format!("{}: preparing {}", spec.vm, status.target),
        "Copying" => format!("{}: copying to {}", spec.vm, status.target),
        "Switched" => format!("{}: switching to {}", spec.vm, status.target),
        other => format!("{}: {}", spec.vm, other.to_lowercase()),
    };
    if !status.message.is_empty() {
        let _ = write!(text, ": {}", status.message);
    }
    if with_figures && status.state == "Copying" {
        text.push_str(&figures(&status.progress));
    }
    text
}

/// `, 25% of 4.0GiB, 512.0MiB/s, pass 3, guest slowed by 20%`.
fn figures(progress: &MigrationProgressView) -> String {
    let total = progress.memory_total_bytes.saturating_add(progress.disk_total_bytes);
    let left = progress.memory_remaining_bytes.saturating_add(progress.disk_remaining_bytes);
    let mut text = String::new();
    if let Some(percent) = (u128::from(total.saturating_sub(left)) * 100).checked_div(total.into()) {
        let _ =
            write!(text, ", {percent}% of {}, {}/s", data_size(total), data_size(progress.transfer_bytes_per_second));
    }
    if progress.passes > 1 {
        let _ = write!(text, ", pass {}", progress.passes);
    }
    if progress.throttle_percent > 0 {
        let _ = write!(text, ", guest slowed by {}%", progress.throttle_percent);
    }
    text
}

/// What a command prints that started or cancelled a migration.
pub(crate) fn summary(migration: &MigrationView) -> String {
    let MigrationView { metadata, spec, status, .. } = migration;
    let text = match status.state.as_str() {
        "Done" => {
            let mut text = format!("{} migrated from {} to {}", spec.vm, status.source, status.target);
            text.extend(status.duration_ms.map(|millis| format!(" in {}", format_measured(millis))));
            text.extend(status.downtime_ms.map(|millis| format!(", downtime {}", format_measured(millis))));
            if status.message.is_empty() { text } else { format!("{text}: {}", status.message) }
        }
        "Aborted" => format!("{} stayed on {}: {}", spec.vm, status.source, status.message),
        _ => progress(migration, false),
    };
    format!("{} (migration {})\n", single_line(text), metadata.uid)
}

pub(crate) fn forecast(forecast: &ForecastView, style: Style) -> String {
    let mut text = forecast_line(forecast);
    let others: Vec<_> = forecast.hosts.iter().filter(|host| host.fits && host.host != forecast.target).collect();
    if forecast.can_migrate && !others.is_empty() {
        let named: Vec<_> = others.iter().take(MAX_NAMED_TARGETS).map(|host| host.host.as_str()).collect();
        let more = others.len() - named.len();
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let _ = writeln!(text, "it could also migrate to {}{more}", named.join(", "));
    }
    let refused: Vec<_> = forecast.hosts.iter().filter(|host| !host.fits).collect();
    if !refused.is_empty() {
        let mut table = Table::new(["HOST", "WHY NOT"]);
        for host in refused {
            table.add_row([Cell::toned(&host.host, Tone::Bad), Cell::plain(&host.why)]);
        }
        let _ = write!(text, "\nHosts to which it cannot migrate\n{}", indented(&table.render(style.colour)));
    }
    text
}

fn forecast_line(forecast: &ForecastView) -> String {
    let ForecastView { vm, obstacle, target, memory, disks, duration_ms, hosts, .. } = forecast;
    if !obstacle.is_empty() {
        return format!("{vm} cannot migrate: {}\n", single_line(obstacle));
    }
    if target.is_empty() {
        let reason = if hosts.is_empty() { "there is no other host" } else { "no host below can take it" };
        return format!("{vm} cannot migrate now: {reason}\n");
    }
    let disks = if disks.0 > 0 { format!(" and up to {} of local disks", data_size(disks.0)) } else { String::new() };
    let (duration, memory) = (format_estimate(*duration_ms), data_size(memory.0));
    format!("{vm} can migrate to {target} in about {duration}, with {memory} of memory{disks}\n")
}

/// The settings that are present, with the names of their options.
pub(crate) fn options(options: &MigrationOptions) -> String {
    let words: Vec<_> =
        option_rows(options).into_iter().map(|(name, value)| format!("{} {value}", name.to_lowercase())).collect();
    words.join(", ")
}

fn option_rows(options: &MigrationOptions) -> Vec<(&'static str, String)> {
    let MigrationOptions { max_downtime_ms, bandwidth, streams, compression, auto_converge, on_stall, time_per_gib_ms } =
        *options;
    let switch = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
    let rate = |ByteAmount(bytes)| if bytes.0 == 0 { "unlimited".to_owned() } else { format!("{bytes}/s") };
    let rows = [
        ("Max downtime", max_downtime_ms.map(|millis| format_exactly(Millis(millis)))),
        ("On stall", on_stall.as_ref().map(keyword)),
        ("Time per GiB", time_per_gib_ms.map(|millis| format_exactly(Millis(millis)))),
        ("Auto-converge", auto_converge.map(switch)),
        ("Compression", compression.map(switch)),
        ("Bandwidth", bandwidth.map(rate)),
        ("Streams", streams.map(|count| count.to_string())),
    ];
    rows.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

pub(crate) fn settings(settings: &MigrationSettingsView) -> String {
    let MigrationSettingsView { max_per_cluster, max_per_host, defaults, rebalance, busy_cpu_percent, .. } = settings;
    let after = |wait| format!("after {}", format_exactly(Millis(wait)));
    let rows = [
        ("Max per cluster", max_per_cluster.to_string()),
        ("Max per host", max_per_host.to_string()),
        ("Rebalance", rebalance.clone()),
        ("Busy CPU", busy_cpu_percent.map_or_else(|| "off".into(), |percent| format!("{percent}%"))),
        ("Migrate external", settings.migrate_external_after_ms.map_or_else(|| "off".into(), after)),
    ];
    let built_in = MigrationOptions::from(v1::MigrationSettings::from(&MigrationSettings::default()));
    fields(&rows) + &section("Unless a policy or the VM sets them", &option_rows(&defaults.or(built_in)))
}

pub(crate) fn policies(policies: &[MigrationPolicyView], style: Style) -> String {
    if policies.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "PROJECTS", "VMS", "AGE", "SETTINGS"]);
    for MigrationPolicyView { metadata, spec, .. } in policies {
        table.add_row([
            Cell::plain(&metadata.name),
            Cell::plain(spec.projects.to_string()),
            Cell::plain(spec.vms.to_string()),
            Cell::plain(format_age(style.now.since(metadata.created_at))),
            Cell::plain(text_or_dash(&options(&spec.migration))),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn policy(MigrationPolicyView { metadata, spec, .. }: &MigrationPolicyView, style: Style) -> String {
    let rows = [
        ("Name", metadata.name.clone()),
        ("Uid", metadata.uid.clone()),
        ("Projects", spec.projects.to_string()),
        ("VMs", spec.vms.to_string()),
        ("Created", time_with_age(metadata.created_at, style)),
    ];
    fields(&rows) + &section("Settings", &option_rows(&spec.migration))
}
