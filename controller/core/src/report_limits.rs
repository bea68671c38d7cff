//! Limits for the data that hosts send: enough for any host, and no more than every member can store.
//!
//! Reports enter the log and the state of all members, so a faulty host, or one whose certificate was stolen, must
//! not be able to fill them. Texts and lists of messages are truncated, because a long error message is not the
//! host's fault, and control characters become spaces. Counts of objects that exceed what a host can have are
//! rejected.

use berth_model::host::ThreadSet;
use berth_model::image::ImageOnHost;
use berth_model::mobility::MigrationStage;
use berth_model::session::{Hello, Report, VmReport};
use berth_model::vm::{CpuModel, Machine, MachineSupport};

/// Maximum length of a text in bytes; longer ones are truncated.
const MAX_TEXT_BYTES: usize = 4096;
/// Maximum length of an address, boot ID or version in bytes.
const MAX_SHORT_TEXT_BYTES: usize = 256;
/// Maximum number of messages of one kind: conditions of a host, versions, problems of a VM.
const MAX_MESSAGES: usize = 64;
/// Maximum number of VMs, of orphans, of images and of migrations.
const MAX_OBJECTS: usize = 10_000;
/// Well above what a VM can have.
const MAX_VOLUMES_OF_ORPHAN: usize = 256;
/// Maximum number of memory nodes and of hugepage pools.
const MAX_NUMA_NODES: usize = 1024;
/// Maximum number of machine types, of CPU models and of CPU features. QEMU knows a few hundred of each.
const MAX_MACHINE_NAMES: usize = 1024;

/// Checks whether the fields of a Hello can be stored.
pub(crate) fn check_hello(hello: &Hello) -> Result<(), String> {
    let texts = [("address", &hello.address), ("boot ID", &hello.boot.0), ("version", &hello.version)];
    let uuid = hello.machine_uuid.iter().map(|uuid| ("machine UUID", uuid));
    match texts.into_iter().chain(uuid).find(|(_, text)| !is_short_text(text)) {
        Some((field, text)) => Err(format!(
            "the host's {field} can have at most {MAX_SHORT_TEXT_BYTES} bytes and no control characters; it has {} bytes",
            text.len()
        )),
        None => Ok(()),
    }
}

/// Truncates long texts and lists in a report; an error if it counts more objects than a host can have.
pub(crate) fn truncate_report(report: &mut Report) -> Result<(), String> {
    let threads = ThreadSet::MAX_THREAD_ID as usize + 1;
    let inventory = report.inventory.as_ref();
    let counts = [
        ("VMs", report.vms.len(), MAX_OBJECTS),
        ("images", report.images.len(), MAX_OBJECTS),
        ("orphans", report.orphans.as_ref().map_or(0, Vec::len), MAX_OBJECTS),
        (
            "volumes of an orphan",
            report.orphans.iter().flatten().map(|orphan| orphan.volumes.len()).max().unwrap_or(0),
            MAX_VOLUMES_OF_ORPHAN,
        ),
        ("migrations", report.migrations.len(), MAX_OBJECTS),
        ("machine types", inventory.map_or(0, |found| found.machines.machine_types.len()), MAX_MACHINE_NAMES),
        ("CPU models", inventory.map_or(0, |found| found.machines.cpu_models.len()), MAX_MACHINE_NAMES),
        ("base models", inventory.map_or(0, |found| found.machines.base_models.len()), MAX_MACHINE_NAMES),
        (
            "newer CPU features",
            inventory.map_or(0, |found| found.machines.guest_features.others.len()),
            MAX_MACHINE_NAMES,
        ),
        ("CPU features", inventory.map_or(0, |found| found.machines.cpu_features.len()), MAX_MACHINE_NAMES),
        ("orphan placements", report.orphan_placements.len(), MAX_OBJECTS),
        (
            "CPU threads of an orphan placement",
            report.orphan_placements.iter().map(|placement| placement.resources.vcpus.len()).max().unwrap_or(0),
            threads,
        ),
        (
            "memory parts of an orphan placement",
            report.orphan_placements.iter().map(|placement| placement.resources.memory.len()).max().unwrap_or(0),
            MAX_NUMA_NODES,
        ),
        ("CPU threads", inventory.map_or(0, |placement| placement.topology.threads.len()), threads),
        ("memory nodes", inventory.map_or(0, |placement| placement.memory.len()), MAX_NUMA_NODES),
        ("hugepage pools", inventory.map_or(0, |placement| placement.hugepages.len()), MAX_NUMA_NODES),
    ];
    if let Some((field, count, max)) = counts.iter().find(|(_, count, max)| count > max) {
        return Err(format!("the host reports {count} {field}, at most {max} are allowed"));
    }
    check_names(report)?;
    if let Some(failover) = &mut report.failover {
        failover.machine_uuid.iter_mut().for_each(crate::storage::limit_text);
        if let Some(berth_model::failover::KeeperStatus::Unable { reason }) = &mut failover.keeper {
            crate::storage::limit_text(reason);
        }
    }
    for migration in &mut report.migrations {
        match &mut migration.stage {
            MigrationStage::Stayed { reason }
            | MigrationStage::Refused { reason }
            | MigrationStage::Lost { reason } => {
                sanitise_text(reason);
            }
            MigrationStage::Sending | MigrationStage::Sent | MigrationStage::Ready | MigrationStage::Arrived => {}
        }
    }
    if let Some(inventory) = &mut report.inventory {
        truncate_texts(&mut inventory.versions);
        let accelerator = &mut inventory.accelerator;
        accelerator.failed_step.iter_mut().chain(&mut accelerator.detail).for_each(sanitise_text);
    }
    if let Some(conditions) = &mut report.conditions {
        conditions.truncate(MAX_MESSAGES);
        for condition in conditions {
            [&mut condition.kind, &mut condition.reason, &mut condition.message].into_iter().for_each(sanitise_text);
        }
    }
    for (_, found) in &mut report.images {
        if let Some(ImageOnHost::Refused { reason }) = found {
            sanitise_text(reason);
        }
    }
    for (_, vm_report) in &mut report.vms {
        if let VmReport::Seen(observed) = vm_report {
            truncate_texts(&mut observed.degraded);
            if let Some((reason, message)) = &mut observed.trouble {
                sanitise_text(reason);
                sanitise_text(message);
            }
        }
    }
    report.orphans.iter_mut().flatten().for_each(|orphan| sanitise_text(&mut orphan.name));
    Ok(())
}

/// Removes what this cluster version cannot store, because apply would reject the whole report. Returns whether the report
/// had any of it.
pub(crate) fn leave_out_later_fields(report: &mut Report, cluster_version: u32) -> bool {
    let had_details = cluster_version < 4 && leave_out_machine_details(report);
    let had_disks = cluster_version < 4 && leave_out_disks_of_orphans(report);
    cluster_version < 3 && leave_out_migration_fields(report) || had_details || had_disks
}

fn leave_out_disks_of_orphans(report: &mut Report) -> bool {
    let mut had_any = false;
    for orphan in report.orphans.iter_mut().flatten() {
        had_any |= !std::mem::take(&mut orphan.volumes).is_empty();
        had_any |= orphan.boot_file.take().is_some();
    }
    had_any
}

fn leave_out_machine_details(report: &mut Report) -> bool {
    let mut had_any = false;
    if let Some(inventory) = &mut report.inventory {
        inventory.machines.base_models.clear();
        had_any |= std::mem::take(&mut inventory.guests.virtiofs);
        had_any |= !std::mem::take(&mut inventory.machines.guest_features).is_empty();
        had_any |= inventory.devices.iter().any(|device| device.kind.class.is_some());
        inventory.devices.retain(|device| device.kind.class.is_none());
    }
    for (_, vm_report) in &mut report.vms {
        if let VmReport::Seen(observed) = vm_report
            && let Some(machine) = &mut observed.machine
        {
            had_any |= !std::mem::take(&mut machine.features).is_empty();
        }
    }
    had_any
}

fn leave_out_migration_fields(report: &mut Report) -> bool {
    let mut had_any = !std::mem::take(&mut report.migrations).is_empty();
    had_any |= report.failover.take().is_some();
    if let Some(inventory) = &mut report.inventory {
        had_any |= std::mem::take(&mut inventory.machines) != MachineSupport::default();
        had_any |= inventory.migration_address.take().is_some();
    }
    for (_, vm_report) in &mut report.vms {
        if let VmReport::Seen(observed) = vm_report {
            had_any |= observed.machine.take().is_some();
            had_any |= std::mem::take(&mut observed.has_old_qemu);
        }
    }
    for placed in &mut report.orphan_placements {
        had_any |= std::mem::take(&mut placed.machine) != Machine::default();
    }
    had_any
}

/// Other hosts get these texts in their desired sets, and a truncated one would mean something else.
fn check_names(report: &Report) -> Result<(), String> {
    let mut names: Vec<&String> = Vec::new();
    if let Some(inventory) = &report.inventory {
        let machines = &inventory.machines;
        names.extend(machines.machine_types.iter().chain(&machines.cpu_models).chain(&machines.cpu_features));
        names.extend(machines.base_models.iter().chain(&machines.guest_features.others));
        names.extend(inventory.migration_address.iter().chain([&machines.host_cpu]));
    }
    let observed = report.vms.iter().filter_map(|(_, vm_report)| match vm_report {
        VmReport::Seen(observed) => observed.machine.as_ref(),
        VmReport::Gone(_) => None,
    });
    for Machine { machine_type, cpu, features, .. } in
        observed.chain(report.orphan_placements.iter().map(|placed| &placed.machine))
    {
        if features.others.len() > MAX_MACHINE_NAMES {
            return Err(format!("a VM can have at most {MAX_MACHINE_NAMES} newer CPU features"));
        }
        names.extend(machine_type.iter().chain(&features.others));
        if let CpuModel::Named(name) = cpu {
            names.push(name);
        }
    }
    match names.into_iter().find(|name| !is_short_text(name)) {
        Some(name) => Err(format!(
            "a machine type, a CPU model, a CPU feature and the address for migrations can have at most \
             {MAX_SHORT_TEXT_BYTES} bytes and no control characters; the host reports one with {} bytes",
            name.len()
        )),
        None => Ok(()),
    }
}

fn is_short_text(text: &str) -> bool {
    text.len() <= MAX_SHORT_TEXT_BYTES && !text.contains(char::is_control)
}

fn truncate_texts(texts: &mut Vec<String>) {
    texts.truncate(MAX_MESSAGES);
    texts.iter_mut().for_each(sanitise_text);
}

/// Turns a text into one line of at most [`MAX_TEXT_BYTES`] bytes. Texts of hosts are shown on operators' terminals.
fn sanitise_text(text: &mut String) {
    if text.contains(char::is_control) {
        *text = berth_text::terminal::excerpt(text, text.len());
    }
    if text.len() > MAX_TEXT_BYTES {
        let end = (0..=MAX_TEXT_BYTES).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use berth_model::host::Orphan;
    use berth_model::mobility::{MigrationFigures, MigrationReport};
    use berth_model::testing::{MachineShape, full_report, observed, vm_uid};
    use berth_model::vm::DomainState;
    use berth_model::{BootId, Epoch};

    use super::*;

    #[test]
    fn normal_report_is_unchanged() {
        let usual = full_report(MachineShape::with_cores(64).inventory());
        let mut taken = usual.clone();
        truncate_report(&mut taken).unwrap();
        assert_eq!(taken, usual);
    }

    #[test]
    fn long_texts_and_lists_are_truncated() {
        let mut observation = observed(Epoch(1), DomainState::Running);
        observation.trouble = Some(("StartFailed".into(), "ß€".repeat(MAX_TEXT_BYTES)));
        observation.degraded = vec!["a\u{1b}[2Jb\nc".into(); 1000];
        let mut report = Report { vms: vec![(vm_uid(1), VmReport::Seen(observation))], ..Report::default() };
        truncate_report(&mut report).unwrap();
        let VmReport::Seen(observation) = &report.vms[0].1 else { panic!("expected a state") };
        let message = &observation.trouble.as_ref().unwrap().1;
        assert!(message.len() <= MAX_TEXT_BYTES && message.len() > MAX_TEXT_BYTES - 5 && message.starts_with("ß€ß"));
        assert_eq!((observation.degraded.len(), &observation.degraded[0][..]), (MAX_MESSAGES, "a [2Jb c"));
    }

    #[test]
    fn reason_of_a_migration_becomes_one_line() {
        let report_with = |reason: &str| {
            let (stage, figures) = (MigrationStage::Stayed { reason: reason.into() }, MigrationFigures::default());
            let migration = MigrationReport { migration: vm_uid(2).0, vm: vm_uid(1), stage, figures };
            Report { migrations: vec![migration], ..Report::default() }
        };
        let mut report = report_with("link\ndown");
        truncate_report(&mut report).unwrap();
        assert_eq!(report, report_with("link down"));
    }

    #[test]
    fn overlong_cpu_model_is_rejected() {
        let mut inventory = MachineShape::with_cores(2).inventory();
        inventory.machines.cpu_models.push("x".repeat(257));
        assert!(truncate_report(&mut full_report(inventory)).unwrap_err().ends_with("one with 257 bytes"));
    }

    #[test]
    fn disks_of_orphans_are_left_out_before_version_4() {
        let bare = Orphan::new(vm_uid(1), "default/a".into(), true);
        let volume = berth_model::testing::volume_uid(1);
        let with_volume = Orphan { volumes: vec![volume], ..bare.clone() };
        let with_boot_file = Orphan { boot_file: Some(volume.0), ..bare.clone() };
        for orphan in [with_volume, with_boot_file] {
            let mut report = Report { orphans: Some(vec![orphan.clone()]), ..Report::default() };
            assert!(!leave_out_later_fields(&mut report, 4));
            assert_eq!(report.orphans, Some(vec![orphan]));
            assert!(leave_out_later_fields(&mut report, 3));
            assert_eq!(report.orphans, Some(vec![bare.clone()]));
        }
    }

    #[test]
    fn excessive_counts_are_rejected() {
        let orphan = Orphan::new(vm_uid(1), "default/a".into(), true);
        let mut report = Report { orphans: Some(vec![orphan; MAX_OBJECTS + 1]), ..Report::default() };
        assert_eq!(
            truncate_report(&mut report).unwrap_err(),
            "the host reports 10001 orphans, at most 10000 are allowed"
        );
        let mut hello = crate::testing::hello(1);
        check_hello(&hello).unwrap();
        hello.boot = BootId("b".repeat(257));
        assert_eq!(
            check_hello(&hello).unwrap_err(),
            "the host's boot ID can have at most 256 bytes and no control characters; it has 257 bytes"
        );
    }
}
