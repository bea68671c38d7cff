//! Hosts as text, with a picture of their threads.

use berth_view::HostView;
use berth_view::host::{AcceleratorView, HugepagesView, MachinesView, OrphanOnHost, PoolView, ThreadUse, ThreadView};

use super::table::{Cell, Table, Tone};
use super::{
    Style, conditions, fields, indented, key_value_list, rounded_size, section, short_digest, text_or_dash,
    time_with_age, yes_or_no,
};
use std::fmt::Write as _;

pub(crate) fn list(hosts: &[HostView], style: Style) -> String {
    if hosts.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "LIVENESS", "VMS", "THREADS FREE", "HUGEPAGES FREE", "ACCELERATOR", "ADDRESS"]);
    for host in hosts {
        let status = &host.status;
        let (total, _, _, free) = host.thread_counts();
        let pages: Vec<_> = status
            .hugepages
            .iter()
            .map(|pool| format!("{}/{} of {}", pool.total.saturating_sub(pool.booked), pool.total, pool.page_size))
            .collect();
        let liveness = match (&status.drain, host.spec.cordoned) {
            (Some(drain), _) if drain.is_running() => format!("{}, draining", status.liveness),
            (_, true) => format!("{}, cordoned", status.liveness),
            (_, false) => status.liveness.clone(),
        };
        let tone = match status.liveness.as_str() {
            "Alive" => Tone::Good,
            "Suspect" => Tone::Waiting,
            _ => Tone::Bad,
        };
        table.add_row([
            Cell::plain(&host.metadata.name),
            Cell::toned(liveness, tone),
            Cell::plain(status.vms.to_string()),
            Cell::plain(format!("{free}/{total}")),
            Cell::plain(text_or_dash(&pages.join(", "))),
            Cell::plain(&status.accelerator.name),
            Cell::plain(&status.address),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn show(host: &HostView, style: Style) -> String {
    let HostView { metadata, spec, status, .. } = host;
    let mut head = vec![
        ("Name", metadata.name.clone()),
        ("Uid", metadata.uid.clone()),
        ("Liveness", format!("{} since {}", status.liveness, time_with_age(status.liveness_since, style))),
        ("Address", status.address.clone()),
        ("Accelerator", accelerator(&status.accelerator)),
        ("Versions", text_or_dash(&status.versions.join(", ")).to_owned()),
        ("Guests", text_or_dash(&status.guest_support.join(", ")).to_owned()),
        ("VMs", status.vms.to_string()),
        ("Cordoned", yes_or_no(spec.cordoned).to_owned()),
    ];
    let place = [("Zone", &spec.zone), ("Rack", &spec.rack)];
    head.extend(place.into_iter().filter(|(_, name)| !name.is_empty()).map(|(what, name)| (what, name.clone())));
    let lists = [("Groups", &spec.groups), ("Taints", &spec.taints)];
    head.extend(lists.into_iter().filter(|(_, list)| !list.is_empty()).map(|(what, list)| (what, list.join(", "))));
    if spec.cpu_overcommit_percent > 0 {
        let (cpu, memory) = (spec.cpu_overcommit_percent, spec.memory_overcommit_percent);
        head.push(("Overcommit", format!("CPU {cpu} %, memory {memory} % for over-subscribed VMs")));
    }
    if status.shared_machine {
        head.push(("Shared", "other hosts on the same machine use the same threads (lab)".to_owned()));
    }
    if !metadata.labels.is_empty() {
        head.push(("Labels", key_value_list(&metadata.labels)));
    }
    let mut text = fields(&head);
    text.extend(status.drain.as_ref().map(|drain| super::drain::details(drain, style)));

    let (total, reserved, booked, free) = host.thread_counts();
    let _ =
        writeln!(text, "\nThreads: {total}, of which {reserved} reserved for the host, {booked} booked, {free} free");
    text.push_str(&indented(&thread_map(&status.threads)));

    let mut memory: Vec<_> = status.hugepages.iter().map(hugepages_row).collect();
    let ordinary = &status.ordinary_memory;
    memory.push(("Ordinary", format!("{} booked of {}", ordinary.booked, ordinary.total)));
    text.push_str(&section("Memory", &memory));
    let PoolView { capacity, booked, free } = &status.pool;
    let volumes = format!(
        "{} booked of {}, {} free on the disk",
        rounded_size(*booked),
        rounded_size(*capacity),
        rounded_size(*free)
    );
    text.push_str(&section("Disk", &[("Volumes", volumes)]));
    if let Some(machines) = &status.machines {
        text.push_str(&machines_section(machines, &status.migration_address));
    }

    text.extend(status.failover.as_ref().map(|failover| super::failover::host_section(failover, style)));

    if !status.devices.is_empty() {
        let mut table = Table::new(["ADDRESS", "KIND", "NODE", "GROUP", "FUNCTION OF", "VM"]);
        for device in &status.devices {
            let number = |number: Option<u32>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
            table.add_row([
                Cell::plain(&device.address),
                Cell::plain(&device.kind),
                Cell::plain(number(device.node)),
                Cell::plain(number(device.iommu_group)),
                Cell::plain(text_or_dash(&device.physical)),
                Cell::plain(text_or_dash(&device.vm)),
            ]);
        }
        let _ = write!(text, "\nPCI devices\n{}", indented(&table.render(style.colour)));
    }
    if !status.evictions.is_empty() {
        let mut table = Table::new(["VM", "UID", "EPOCH", "THREADS"]);
        for one in &status.evictions {
            table.add_row([
                Cell::plain(text_or_dash(&one.called)),
                Cell::plain(&one.vm),
                Cell::plain(one.epoch.to_string()),
                Cell::plain(text_or_dash(&one.threads)),
            ]);
        }
        let _ = write!(
            text,
            "\nEvictions: the host may still run these VMs until it reports again; their resources stay reserved\n{}",
            indented(&table.render(style.colour))
        );
    }

    if !status.images.is_empty() {
        let mut table = Table::new(["SHA256", "SIZE", "STATE"]);
        for image in &status.images {
            table.add_row([
                Cell::plain(short_digest(&image.sha256)),
                Cell::plain(image.virtual_size.map_or_else(|| "-".to_owned(), |size| size.to_string())),
                match &image.refused {
                    None => Cell::toned("verified", Tone::Good),
                    Some(reason) => Cell::toned(format!("rejected: {reason}"), Tone::Bad),
                },
            ]);
        }
        let _ = write!(text, "\nImages\n{}", indented(&table.render(style.colour)));
    }
    if !status.orphans.is_empty() {
        let mut table = Table::new(["VM", "UID", "STATE"]);
        for orphan in &status.orphans {
            let state = if orphan.running { "running" } else { "stopped" };
            table.add_row([Cell::plain(&orphan.called), Cell::plain(&orphan.vm), Cell::plain(state)]);
        }
        let _ = write!(
            text,
            "\nOrphans: domains created by Berth that the cluster does not know; they are left unchanged\n{}",
            indented(&table.render(style.colour))
        );
    }
    text.push_str(&conditions(&status.conditions, style));
    text
}

/// QEMU offers dozens of machine types and CPU models; `--output yaml` has them all.
fn machines_section(machines: &MachinesView, migration_address: &str) -> String {
    let first_few = |names: &[String]| match names.split_at_checked(3) {
        Some((first, others)) if !others.is_empty() => format!("{} and {} more", first.join(", "), others.len()),
        _ => text_or_dash(&names.join(", ")).to_owned(),
    };
    let mut rows = vec![
        ("Host CPU", text_or_dash(&machines.host_cpu).to_owned()),
        ("CPU models", first_few(&machines.cpu_models)),
        ("Machine types", first_few(&machines.machine_types)),
        ("Compression", yes_or_no(machines.can_compress).to_owned()),
    ];
    if !migration_address.is_empty() {
        rows.push(("Address", migration_address.to_owned()));
    }
    section("Migration", &rows)
}

pub(crate) fn orphans(orphans: &[OrphanOnHost], style: Style) -> String {
    if orphans.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["HOST", "UID", "CALLED", "STATE", "CPUS", "MEMORY", "ADOPTABLE"]);
    for orphan in orphans {
        let state = if orphan.running { "running" } else { "stopped" };
        let (cpus, memory, adoptable) = if orphan.adoptable {
            (orphan.cpus.to_string(), berth_model::Bytes(orphan.memory_bytes).to_string(), Cell::plain("yes"))
        } else {
            let reason = Cell::toned("no: its host has no record of its spec and resources", Tone::Waiting);
            ("-".to_owned(), "-".to_owned(), reason)
        };
        table.add_row([
            Cell::plain(&orphan.host),
            Cell::plain(&orphan.vm),
            Cell::plain(&orphan.called),
            Cell::plain(state),
            Cell::plain(cpus),
            Cell::plain(memory),
            adoptable,
        ]);
    }
    table.render(style.colour)
}

fn accelerator(view: &AcceleratorView) -> String {
    let AcceleratorView { name, failed_step, detail } = view;
    match (failed_step, detail) {
        (None, None) => name.clone(),
        (step, detail) => {
            let step = step.as_ref().map_or_default(|step| format!("step {step} failed"));
            let parts: Vec<_> = [step.as_str(), detail.as_deref().unwrap_or_default()]
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect();
            format!("KVM: not usable ({}); VMs run under {name} (slow)", parts.join(": "))
        }
    }
}

fn hugepages_row(view: &HugepagesView) -> (&'static str, String) {
    let HugepagesView { node, page_size, total, booked } = view;
    ("Hugepages", format!("{booked} booked of {total}, {page_size} each, on node {node}"))
}

/// One line per core, with the use of each thread.
fn thread_map(threads: &[ThreadView]) -> String {
    let mut order: Vec<_> = threads.iter().collect();
    order.sort_by_key(|thread| (thread.node, thread.socket, thread.core, thread.id));
    let cell = |thread: &ThreadView| match &thread.used {
        ThreadUse::Free => format!("{} free", thread.id),
        ThreadUse::Reserved => format!("{} reserved", thread.id),
        ThreadUse::Booked { vm, vcpu } => format!("{} {vm} vCPU {vcpu}", thread.id),
        ThreadUse::Taken { vm, how } if vm.is_empty() => format!("{} {how}", thread.id),
        ThreadUse::Taken { vm, how } => format!("{} {vm} {how}", thread.id),
    };
    let width = order.iter().map(|thread| cell(thread).chars().count()).max().unwrap_or_default();
    let mut text = String::new();
    for node in order.chunk_by(|a, b| (a.node, a.socket) == (b.node, b.socket)) {
        let _ = writeln!(text, "node {}, socket {}", node[0].node, node[0].socket);
        for core in node.chunk_by(|a, b| a.core == b.core) {
            let cells: Vec<_> = core.iter().map(|thread| format!("[{:<width$}]", cell(thread))).collect();
            let _ = writeln!(text, "  core {:<3} {}", core[0].core, cells.join(" "));
        }
    }
    text
}

/// The properties of a host after a change, in one line.
pub(crate) fn properties_line(host: &HostView) -> String {
    let HostView { metadata, spec, .. } = host;
    let mut words = vec![if spec.cordoned { "takes no new VMs (cordoned)" } else { "takes new VMs" }.to_owned()];
    let place = [("zone", &spec.zone), ("rack", &spec.rack)];
    words.extend(place.into_iter().filter(|(_, name)| !name.is_empty()).map(|(what, name)| format!("{what} {name}")));
    let lists = [("groups", &spec.groups), ("taints", &spec.taints)];
    words.extend(
        lists
            .into_iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(what, list)| format!("{what} {}", list.join(", "))),
    );
    if !metadata.labels.is_empty() {
        words.push(format!("labels {}", key_value_list(&metadata.labels)));
    }
    words.push(format!("CPU {} %, memory {} %", spec.cpu_overcommit_percent, spec.memory_overcommit_percent));
    format!("{}: {}\n", metadata.name, words.join("; "))
}
