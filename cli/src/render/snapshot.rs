//! Snapshots and backups as text.

use std::collections::BTreeSet;

use berth_model::Bytes;
use berth_text::terminal::single_line;
use berth_view::SnapshotView;

use super::table::{Cell, Table, Tone};
use super::{Style, data_size, fields, indented, job, key_value_list, text_or_dash, time_with_age};
use crate::duration::format_age;

pub(crate) const fn noun(is_backup: bool) -> &'static str {
    if is_backup { "backup" } else { "snapshot" }
}

/// `snapshot monday of VM web-1`.
pub(crate) fn title(snapshot: &SnapshotView) -> String {
    format!("{} {} of {}", noun(snapshot.spec.backup), snapshot.metadata.name, source(snapshot))
}

fn source(snapshot: &SnapshotView) -> String {
    match snapshot.status.disks.first() {
        Some(disk) if snapshot.spec.vm.is_empty() => format!("volume {}", disk.volume),
        _ if let Some(name) = &snapshot.status.renamed_to => format!("VM {}, now {name}", snapshot.spec.vm),
        _ => format!("VM {}", snapshot.spec.vm),
    }
}

/// Space that all its disks take.
pub(crate) fn stored_size(snapshot: &SnapshotView) -> String {
    let disks = snapshot.status.disks.iter();
    if snapshot.status.is_written() { data_size(disks.map(|disk| disk.stored_bytes).sum()) } else { "-".into() }
}

pub(crate) fn consistency(snapshot: &SnapshotView) -> String {
    match snapshot.status.consistency.as_str() {
        "offline" => "offline (no guest was running)".into(),
        "frozen" => "frozen (the guest had flushed its file systems)".into(),
        "crash" => single_line(format!("crash (as after a power cut: {})", snapshot.status.consistency_reason)),
        other => text_or_dash(other).into(),
    }
}

fn phase(snapshot: &SnapshotView) -> (&'static str, Tone) {
    if snapshot.status.ready {
        ("Ready", Tone::Good)
    } else if snapshot.status.is_damaged() {
        ("Damaged", Tone::Bad)
    } else {
        ("Creating", Tone::Waiting)
    }
}

pub(crate) fn list(snapshots: &[SnapshotView], all_projects: bool, style: Style) -> String {
    if snapshots.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["PROJECT", "NAME", "PHASE", "SIZE", "STORED", "POOL", "CONSISTENCY", "AGE", "SOURCE"]);
    if !all_projects {
        table.hide_column(0);
    }
    for snapshot in snapshots {
        let SnapshotView { metadata, status, .. } = snapshot;
        let pools: BTreeSet<_> = status.disks.iter().map(|disk| disk.pool.as_str()).collect();
        let (phase, tone) = phase(snapshot);
        table.add_row([
            Cell::plain(&metadata.project),
            Cell::plain(&metadata.name),
            Cell::toned(phase, tone),
            Cell::plain(Bytes(status.disks.iter().map(|disk| disk.size.0).sum()).to_string()),
            Cell::plain(stored_size(snapshot)),
            Cell::plain(Vec::from_iter(pools).join(",")),
            Cell::plain(text_or_dash(&status.consistency)),
            Cell::plain(format_age(style.now.since(metadata.created_at))),
            Cell::plain(source(snapshot)),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn show(snapshot: &SnapshotView, style: Style) -> String {
    let SnapshotView { metadata, spec, status, .. } = snapshot;
    let mut rows = vec![
        ("Name", metadata.name.clone()),
        ("Project", metadata.project.clone()),
        ("Uid", metadata.uid.clone()),
        ("Kind", noun(spec.backup).into()),
        ("Source", source(snapshot)),
        (
            "Phase",
            if status.is_written() { phase(snapshot).0.into() } else { format!("Creating, by job {}", metadata.uid) },
        ),
        ("Consistency", consistency(snapshot)),
        ("Created", time_with_age(metadata.created_at, style)),
    ];
    rows.extend((!status.excluded_volumes.is_empty()).then(|| ("Left out", status.excluded_volumes.join(", "))));
    rows.extend(spec.memory.then(|| ("Memory", "saved with the boot disk".into())));
    if !spec.schedule.is_empty() {
        rows.push(("Schedule", spec.schedule.clone()));
    }
    rows.extend(status.verified_at.map(|time| ("Verified", time_with_age(time, style))));
    rows.extend(status.expires_at.map(|time| ("Expires", format!("{time}, because its VM is deleted"))));
    for disk in status.disks.iter().filter(|disk| !disk.damage.is_empty()) {
        rows.push(("Damage", single_line(format!("{}: {}", disk.volume, disk.damage))));
    }
    if !metadata.labels.is_empty() {
        rows.push(("Labels", key_value_list(&metadata.labels)));
    }
    rows.push(("Revision", metadata.revision.to_string()));
    let mut table = Table::new(["VOLUME", "SIZE", "STORED", "POOL", "HOST", "METHOD"]);
    for disk in &status.disks {
        table.add_row([
            Cell::plain(&disk.volume),
            Cell::plain(disk.size.to_string()),
            Cell::plain(if status.is_written() { data_size(disk.stored_bytes) } else { "-".into() }),
            Cell::plain(&disk.pool),
            Cell::plain(text_or_dash(&disk.host)),
            Cell::plain(disk.provenance.as_ref().map_or_else(|| "-".into(), job::method)),
        ]);
    }
    format!("{}\nDisks\n{}", fields(&rows), indented(&table.render(style.colour)))
}
