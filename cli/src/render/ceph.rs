//! Ceph as text.

use berth_text::terminal::single_line;
use berth_view::ceph::CephView;

use super::table::{Cell, Table, Tone};
use super::{Style, data_size, fields, text_or_dash};

/// Whether the pool exists, or what it waits for.
pub(crate) fn pool_state(CephView { spec, status, .. }: &CephView) -> String {
    let (pool, kind) = (&spec.pool, &spec.failure_domain);
    match (status.stage.as_str(), status.missing_domains) {
        ("Checking", _) => format!("{pool} waits until all hosts have passed their checks"),
        ("Forming", _) => format!("{pool} waits for the monitors"),
        ("NeedsDisks", 0) => format!("{pool} is being created"),
        (_, 0) => format!("{pool} stores three copies, each in another {kind}"),
        (_, 1) => format!("{pool} needs a disk in one more {kind}"),
        (_, missing) => format!("{pool} needs disks in {missing} more {kind}s"),
    }
}

fn state_cell(state: &str) -> Cell {
    match state {
        "Up" => Cell::toned(state, Tone::Good),
        "Down" | "Refused" => Cell::toned(state, Tone::Bad),
        _ => Cell::toned(state, Tone::Waiting),
    }
}

pub(crate) fn status(ceph: &CephView, style: Style) -> String {
    let status = &ceph.status;
    let mut rows = vec![("Health", status.health.clone())];
    rows.extend(status.findings.iter().map(|finding| ("Finding", single_line(finding))));
    rows.push(("Pool", pool_state(ceph)));
    if !ceph.spec.replication_network.is_empty() {
        rows.push(("Replication", ceph.spec.replication_network.clone()));
    }
    if status.capacity_bytes > 0 {
        let percent = status.used_bytes / (status.capacity_bytes / 100).max(1);
        rows.push(("Space", format!("{percent}% of {} used, by all copies", data_size(status.capacity_bytes))));
    }
    let mut hosts = Table::new(["HOST", "DOMAIN", "ADDRESS", "MONITOR", "MEMORY", "THREADS", "PROBLEM"]);
    for host in &status.hosts {
        hosts.add_row([
            Cell::plain(&host.name),
            Cell::plain(&host.domain),
            Cell::plain(text_or_dash(&host.address)),
            host.monitor.map_or_else(|| Cell::plain("-"), state_cell),
            Cell::plain(data_size(host.memory_bytes)),
            Cell::plain(text_or_dash(&host.threads)),
            Cell::plain(&host.problem),
        ]);
    }
    let mut parts = vec![fields(&rows), hosts.render(style.colour)];
    let mut disks = Table::new(["HOST", "DISK", "NAME", "SIZE", "STATE", "MESSAGE"]);
    for disk in &status.disks {
        disks.add_row([
            Cell::plain(text_or_dash(&disk.host)),
            Cell::plain(text_or_dash(&disk.device)),
            Cell::plain(text_or_dash(&disk.name)),
            Cell::plain(if disk.size_bytes == 0 { "-".into() } else { data_size(disk.size_bytes) }),
            state_cell(&disk.state),
            Cell::plain(&disk.message),
        ]);
    }
    parts.extend((!status.disks.is_empty()).then(|| disks.render(style.colour)));
    parts.join("\n")
}
