//! VMs as text.

use super::table::{Cell, Table, Tone};
use super::{
    Style, conditions, fields, indented, key_value_list, keyword, section, short_digest, text_or_dash, time_with_age,
};
use crate::duration::format_age;
use berth_model::Meta;
use berth_model::host::ThreadSet;
use berth_view::VmView;
use berth_view::spec::{rule_lines, tuning_lines};
use berth_view::vm::{ObservedView, PagesView, PlacementView, UnplacedView};
use std::fmt::Write as _;

/// The project is only shown if the list may contain several.
pub(crate) fn list(vms: &[VmView], all_projects: bool, style: Style) -> String {
    if vms.is_empty() {
        return String::new();
    }
    if all_projects {
        let mut table =
            Table::new(["PROJECT", "NAME", "PHASE", "HOST", "IP", "CPUS", "MEMORY", "IMAGE", "AGE", "MESSAGE"]);
        for vm in vms {
            let [name, phase, host, ip, cpus, memory, image, age, message] = row(vm, style);
            table.add_row([
                Cell::plain(&vm.metadata.project),
                name,
                phase,
                host,
                ip,
                cpus,
                memory,
                image,
                age,
                message,
            ]);
        }
        table.render(style.colour)
    } else {
        let mut table = Table::new(["NAME", "PHASE", "HOST", "IP", "CPUS", "MEMORY", "IMAGE", "AGE", "MESSAGE"]);
        for vm in vms {
            table.add_row(row(vm, style));
        }
        table.render(style.colour)
    }
}

fn row(vm: &VmView, style: Style) -> [Cell; 9] {
    [
        Cell::plain(&vm.metadata.name),
        phase_cell(&vm.status.phase),
        Cell::plain(text_or_dash(&vm.status.host)),
        Cell::plain(text_or_dash(vm.status.addresses.first().map_or("", |first| &first.address))),
        Cell::plain(vm.spec.cpus.to_string()),
        Cell::plain(vm.spec.memory.to_string()),
        Cell::plain(&vm.spec.image),
        Cell::plain(format_age(style.now.since(vm.metadata.created_at))),
        Cell::plain(&vm.status.message),
    ]
}

fn phase_cell(phase: &str) -> Cell {
    match phase {
        "Running" => Cell::toned(phase, Tone::Good),
        "Failing" => Cell::toned(phase, Tone::Bad),
        "Stopped" | "Paused" => Cell::plain(phase),
        _ => Cell::toned(phase, Tone::Waiting),
    }
}

pub(crate) fn labels_line(vm: &VmView) -> String {
    let labels = &vm.metadata.labels;
    if labels.is_empty() {
        return format!("{} has no labels\n", vm.metadata.name);
    }
    format!("{} has {}\n", vm.metadata.name, key_value_list(labels))
}

fn boot_disk(spec: &berth_view::vm::VmSpecView) -> String {
    let class = if spec.storage_class.is_empty() { String::new() } else { format!(", class {}", spec.storage_class) };
    format!("{}{class}{}", spec.disk_size, if spec.keep_disk { ", kept when the VM is deleted" } else { "" })
}

pub(crate) fn show(vm: &VmView, style: Style) -> String {
    let VmView { metadata, spec, status, .. } = vm;
    let mut head = vec![
        ("Name", metadata.name.clone()),
        ("Project", metadata.project.clone()),
        ("Uid", metadata.uid.clone()),
        ("Phase", status.phase.clone()),
    ];
    if !status.message.is_empty() {
        head.push(("Message", status.message.clone()));
    }
    if !status.host.is_empty() {
        head.push(("Host", status.host.clone()));
    }
    head.extend(status.addresses.iter().map(|address| ("Address", address.to_string())));
    head.extend(status.external_addresses.iter().map(|address| ("External address", address.clone())));
    if let Some(migration) = &status.migration {
        let label = if migration.has_ended() { "Last migration" } else { "Migration" };
        head.push((label, super::migration::summary(migration).trim_end().to_owned()));
    }
    head.push(("Created", time_with_age(metadata.created_at, style)));
    if let Some(deleted_at) = metadata.deleted_at {
        head.push(("Deleting", time_with_age(deleted_at, style)));
    }
    if !metadata.labels.is_empty() {
        head.push(("Labels", key_value_list(&metadata.labels)));
    }
    let annotations = key_value_list(metadata.annotations.iter().filter(|(key, _)| *key != Meta::NOTES_ANNOTATION));
    if !annotations.is_empty() {
        head.push(("Annotations", annotations));
    }
    head.extend(
        metadata
            .annotations
            .get(Meta::NOTES_ANNOTATION)
            .into_iter()
            .flat_map(|notes| notes.lines())
            .map(|line| ("Notes", line.to_owned())),
    );
    head.push(("Revision", format!("{} (spec generation {})", metadata.revision, metadata.generation)));

    let mut spec_rows = Vec::new();
    if !spec.instance_type.is_empty() {
        spec_rows.push(("Instance type", spec.instance_type.clone()));
    }
    spec_rows.extend([
        ("CPUs", spec.cpus.to_string()),
        ("Memory", spec.memory.to_string()),
        ("Performance", template_description(&spec.performance)),
        (
            "Image",
            match spec.image.as_str() {
                "" => "none: the disk was blank".to_owned(),
                image => {
                    format!("{image} (sha256 {}, {})", short_digest(&status.image_sha256), status.image_virtual_size)
                }
            },
        ),
        ("Disk", boot_disk(spec)),
        ("Run strategy", run_strategy(vm)),
        ("Grace", format!("{} s", spec.grace_seconds)),
        ("User data", if status.has_user_data { "given" } else { "none" }.to_owned()),
    ]);

    if !spec.preference.is_empty() {
        spec_rows.push(("Preference", spec.preference.clone()));
    }
    let tuning = tuning_lines(&spec.tuning);
    if !tuning.is_empty() {
        spec_rows.push(("Tuning", tuning.join(", ")));
    }
    let guest = spec.guest.to_lines();
    if !guest.is_empty() {
        spec_rows.push(("Guest", guest.join(", ")));
    }
    let mobility = [
        ("CPU model", spec.cpu_model.clone()),
        ("Nested VMs", spec.nested.map_or_default(|is_on| super::yes_or_no(is_on).to_owned())),
        ("Machine UUID", status.machine_uuid.clone()),
        ("Machine type", spec.machine_type.clone()),
        ("Eviction", spec.eviction_strategy.as_ref().map_or_default(keyword)),
        ("Migration", super::migration::options(&spec.migration)),
        ("Protection", spec.protection.as_ref().map_or_default(keyword)),
    ];
    spec_rows.extend(mobility.into_iter().filter(|(_, text)| !text.is_empty()));
    spec_rows.extend(spec.nics.iter().map(|nic| {
        let mac = if nic.mac.is_empty() { String::new() } else { format!(" with MAC address {}", nic.mac) };
        let routed =
            if nic.prefixes.is_empty() { String::new() } else { format!(", routed: {}", nic.prefixes.join(", ")) };
        let parts = [format!("{}{mac}{routed}", nic.network)].into_iter().chain(nic.option_texts());
        ("Network", parts.collect::<Vec<_>>().join(", "))
    }));
    if !spec.dns.is_default() {
        let list = |texts: &[String]| text_or_dash(&texts.join(", ")).to_owned();
        let (servers, search) = (list(&spec.dns.servers), list(&spec.dns.search));
        spec_rows
            .push(("Names", format!("policy {}; servers {servers}; search {search}", text_or_dash(&spec.dns.policy))));
    }
    spec_rows.extend(spec.disks.iter().map(|disk| {
        let read_only = if disk.read_only { ", read-only" } else { "" };
        let serial = if disk.serial.is_empty() { &disk.volume } else { &disk.serial };
        ("Volume", format!("{} ({}, {}{read_only}, serial {serial})", disk.name, disk.size, disk.bus))
    }));
    spec_rows.extend(spec.devices.iter().map(|device| ("Device", format!("{} of {}", device.count, device.kind.0))));
    match &spec.rules {
        Some(rules) => spec_rows.extend(rule_lines(rules).into_iter().map(|rule| ("Rule", rule))),
        None => spec_rows.push(("Rule", "there are rules that this version of berth does not know".to_owned())),
    }

    let mut text = fields(&head);
    text.push_str(&section("Spec", &spec_rows));
    if let Some(placement) = &status.placement {
        text.push_str(&placement_section(placement, vm, style));
    }
    if let Some(unplaced) = status.unplaced.as_ref().filter(|_| status.placement.is_none()) {
        text.push_str(&unplaced_section(unplaced, style));
    }
    if let Some(observed) = &status.observed {
        text.push_str(&observed_section(observed, status.restart_count, style));
    }
    text.push_str(&conditions(&status.conditions, style));
    text
}

/// The strategy, and whether the VM is stopped or paused by a request.
fn run_strategy(vm: &VmView) -> String {
    let mut words = vm.spec.run_strategy.clone();
    if vm.status.stopped {
        words.push_str(if vm.spec.run_strategy == "Once" {
            ", stopped for good"
        } else {
            ", stopped until it is started"
        });
    }
    if vm.status.paused {
        words.push_str(", paused until it is resumed");
    }
    words
}

fn placement_section(placement: &PlacementView, vm: &VmView, style: Style) -> String {
    let PlacementView {
        host_uid,
        epoch,
        vcpus,
        emulator,
        iothread,
        dedicated,
        idle,
        shared_cpu,
        devices,
        memory,
        overhead,
        at,
    } = placement;
    let mut rows = vec![
        ("Host", format!("{} (uid {host_uid}), epoch {epoch}", text_or_dash(&vm.status.host))),
        ("Since", time_with_age(*at, style)),
    ];
    if let Some(reason) =
        vm.status.conditions.iter().find(|condition| condition.kind == "Placed" && !condition.message.is_empty())
    {
        rows.push(("Why", reason.message.clone()));
    }
    let pins: Vec<_> = vcpus.iter().enumerate().map(|(vcpu, thread)| format!("{vcpu} on thread {thread}")).collect();
    if pins.is_empty() {
        let (whole, rest) = (shared_cpu / 1000, shared_cpu % 1000);
        rows.push(("vCPUs", format!("on all threads that no pinned VM has; {whole}.{rest:03} threads booked")));
    } else {
        rows.push(("vCPUs", format!("{}; exclusive", pins.join(", "))));
    }
    let place = |threads: &str| match (is_dedicated(threads, dedicated), pins.is_empty()) {
        (true, _) => format!("threads {threads}; dedicated"),
        (false, true) => "on the threads of its vCPUs; shared".to_owned(),
        (false, false) => "on threads that no pinned VM has, near its memory; shared".to_owned(),
    };
    rows.push(("Emulator", place(emulator)));
    rows.push(("IOThread", place(iothread)));
    if !idle.is_empty() {
        rows.push(("Idle", format!("threads {idle}; kept idle for this VM")));
    }
    rows.extend(devices.iter().map(|device| ("Device", format!("{device}; exclusive"))));
    for PagesView { node, page_size, count } in memory {
        rows.push(("Memory", format!("{count} pages of {page_size} on node {node}; exclusive")));
    }
    rows.push(("Overhead", format!("{overhead} of ordinary memory")));
    section("Placement", &rows)
}

/// Explains a template in a few words.
fn template_description(word: &str) -> String {
    match word {
        "high" => "high (dedicated CPU threads; guaranteed)".to_owned(),
        "standard" => "standard (shared CPU threads; guaranteed)".to_owned(),
        "density" => "density (over-subscribed; burstable)".to_owned(),
        other => other.to_owned(),
    }
}

/// Whether there are threads, and all of them are dedicated.
fn is_dedicated(threads: &str, dedicated: &str) -> bool {
    let set = |text: &str| text.parse::<ThreadSet>().unwrap_or_default();
    let (threads, dedicated) = (set(threads), set(dedicated));
    !threads.is_empty() && threads.iter().all(|thread| dedicated.contains(thread))
}

fn unplaced_section(unplaced: &UnplacedView, style: Style) -> String {
    let UnplacedView { since, hosts, refusals } = unplaced;
    let reason = if *hosts == 0 { "there are no hosts yet".to_owned() } else { format!("none of {hosts} hosts fits") };
    let mut text = format!("\nNot placed: {reason}, since {}\n", time_with_age(*since, style));
    let mut table = Table::new(["HOST", "WHY NOT"]);
    for refusal in refusals {
        table.add_row([Cell::plain(&refusal.host), Cell::plain(&refusal.why)]);
    }
    if !refusals.is_empty() {
        text.push_str(&indented(&table.render(style.colour)));
    }
    let unlisted = (*hosts as usize).saturating_sub(refusals.len());
    if unlisted > 0 {
        let _ = writeln!(text, "  and {unlisted} more");
    }
    text
}

fn observed_section(observed: &ObservedView, asked_restarts: u64, style: Style) -> String {
    let ObservedView {
        state,
        stop_reason,
        accelerator,
        epoch,
        restart_count,
        reset_count: _,
        plug_count: _,
        plugged: _,
        plugged_nics: _,
        failures,
        last_end,
        trouble,
        degraded,
        machine_type,
        cpu_model,
        cpu_features,
        since,
    } = observed;
    let state = match stop_reason {
        Some(reason) => format!("{state} ({reason})"),
        None => state.clone(),
    };
    let mut rows = vec![("Domain", state), ("Since", time_with_age(*since, style))];
    if let Some(accelerator) = accelerator {
        let remark = if accelerator == "TCG" { " (slow: the host's KVM is not usable)" } else { "" };
        rows.push(("Accelerator", format!("{accelerator}{remark}")));
    }
    if !machine_type.is_empty() {
        let count = cpu_features.split_whitespace().count();
        let features = if count == 0 { String::new() } else { format!(" with {count} listed features") };
        rows.push(("Machine", format!("{machine_type}, CPU {cpu_model}{features}")));
    }
    rows.push(("Epoch", epoch.to_string()));
    if asked_restarts > 0 || *restart_count > 0 {
        rows.push(("Runs", format!("{restart_count} of {asked_restarts} requested restarts")));
    }
    if *failures > 0 {
        rows.push(("Failures", format!("{failures} in a row")));
    }
    if let Some(ended) = last_end {
        rows.push(("Last run", format!("ended {} ({})", time_with_age(ended.at, style), ended.reason)));
    }
    if let Some(trouble) = trouble {
        rows.push(("Trouble", format!("{}: {}", trouble.reason, trouble.message)));
    }
    for sentence in degraded {
        rows.push(("Degraded", sentence.clone()));
    }
    section("Observed by the host", &rows)
}
