//! Volumes as text.

use berth_view::VolumeView;
use berth_view::volume::VolumeSpecView;

use super::table::{Cell, Table, Tone};
use super::{Style, fields, job, key_value_list, short_digest, text_or_dash, time_with_age};
use crate::duration::format_age;

/// The project is only shown if the list may contain several.
pub(crate) fn list(volumes: &[VolumeView], all_projects: bool, style: Style) -> String {
    if volumes.is_empty() {
        return String::new();
    }
    // Scripts count the columns, so new ones come last.
    let mut table = Table::new([
        "PROJECT", "NAME", "SIZE", "SOURCE", "PHASE", "VM", "HOST", "AGE", "POOL", "CLASS", "METHOD", "JOB",
    ]);
    if !all_projects {
        table.hide_column(0);
    }
    for volume in volumes {
        table.add_row(row(volume, style));
    }
    table.render(style.colour)
}

fn row(volume: &VolumeView, style: Style) -> [Cell; 12] {
    let phase = match volume.status.phase.as_str() {
        phase @ "Plugged" => Cell::toned(phase, Tone::Good),
        phase @ "Releasing" => Cell::toned(phase, Tone::Waiting),
        phase => Cell::plain(phase),
    };
    [
        Cell::plain(&volume.metadata.project),
        Cell::plain(volume.name()),
        Cell::plain(volume.spec.size.to_string()),
        Cell::plain(source(volume)),
        phase,
        Cell::plain(text_or_dash(&volume.status.vm)),
        Cell::plain(text_or_dash(&volume.status.host)),
        Cell::plain(format_age(style.now.since(volume.metadata.created_at))),
        Cell::plain(text_or_dash(&volume.status.pool)),
        Cell::plain(text_or_dash(&volume.spec.storage_class)),
        Cell::plain(volume.status.provenance.as_ref().map_or("-", |provenance| &provenance.method)),
        Cell::plain(volume.status.job.as_ref().map_or("-", |job| &job.metadata.uid)),
    ]
}

fn source(volume: &VolumeView) -> String {
    let is_copy = volume.status.provenance.as_ref().is_some_and(|provenance| provenance.method != "blank");
    match volume.spec.image.as_str() {
        "" if is_copy => "copy".into(),
        "" => "blank".into(),
        image => image.into(),
    }
}

pub(crate) fn limits(spec: &VolumeSpecView) -> String {
    let iops = spec.iops_limit.map(|iops| format!("{iops} operations"));
    let bandwidth = spec.bandwidth_limit.map(|bytes| bytes.to_string());
    let parts: Vec<String> = iops.into_iter().chain(bandwidth).collect();
    if parts.is_empty() { "no limits".into() } else { format!("at most {} per second", parts.join(" and ")) }
}

pub(crate) const fn protection(volume: &VolumeView) -> &'static str {
    match (volume.status.delete_protected, volume.status.boot_disk) {
        (true, true) => "kept when its VM is deleted",
        (true, false) => "protected",
        (false, true) => "deleted with its VM",
        (false, false) => "not protected",
    }
}

pub(crate) fn show(volume: &VolumeView, style: Style) -> String {
    let VolumeView { metadata, spec, status, .. } = volume;
    let source = if spec.image.is_empty() {
        source(volume)
    } else {
        format!("{} (sha256 {})", spec.image, short_digest(&spec.image_sha256))
    };
    let host = match status.host.as_str() {
        "" if status.shared => "none, because its pool is shared",
        "" if status.boot_disk => "none until its VM is placed",
        "" => "none until it is first attached to a VM",
        host => host,
    };
    let serial = if status.boot_disk { "" } else { " (its serial number in guests)" };
    let mut lines = vec![
        ("Name", volume.name()),
        ("Project", metadata.project.clone()),
        ("Uid", format!("{}{serial}", metadata.uid)),
        ("Phase", status.phase.clone()),
        ("VM", text_or_dash(&status.vm).into()),
        ("Class", text_or_dash(&spec.storage_class).into()),
        ("Pool", text_or_dash(&status.pool).into()),
    ];
    if !status.device.is_empty() {
        lines.push(("LUN", status.device.clone()));
    }
    lines.extend([("Host", host.into()), ("Size", spec.size.to_string()), ("Source", source)]);
    lines.extend(status.provenance.iter().map(|provenance| ("Method", job::method(provenance))));
    if let Some(job) = &status.job {
        lines.push(("Job", format!("{} ({})", job.metadata.uid, job.spec.description)));
        lines.extend(job.status.progress.iter().map(|progress| ("Progress", job::progress(progress))));
    }
    lines.extend([
        ("Limits", limits(spec)),
        ("Deletion", protection(volume).into()),
        ("Created", time_with_age(metadata.created_at, style)),
    ]);
    if !metadata.labels.is_empty() {
        lines.push(("Labels", key_value_list(&metadata.labels)));
    }
    lines.push(("Revision", metadata.revision.to_string()));
    fields(&lines)
}
