//! Pools and storage classes as text.

use berth_text::terminal::single_line;
use berth_view::pool::{PoolHostView, PoolSpecView, SpaceView};
use berth_view::spec::ByteAmount;
use berth_view::{PoolView, StorageClassView};

use super::table::{Cell, Table, Tone};
use super::{Style, backup, data_size, fields, indented, text_or_dash, yes_or_no};

pub(crate) fn list(pools: &[PoolView], style: Style) -> String {
    let mut table = Table::new(["NAME", "KIND", "HOSTS", "CAPACITY", "FREE", "BOOKED", "LOCATION"]);
    for PoolView { metadata, spec, status, .. } in pools {
        let [capacity, free, booked] = space(status.space).map(Cell::plain);
        let tone = if status.ready_hosts == 0 { Tone::Bad } else { Tone::Good };
        let hosts = Cell::toned(status.ready_hosts.to_string(), tone);
        let (name, kind) = (Cell::plain(&metadata.name), Cell::plain(&spec.kind));
        table.add_row([name, kind, hosts, capacity, free, booked, Cell::plain(location(spec))]);
    }
    table.render(style.colour)
}

/// Capacity, free space and booked space.
fn space(space: Option<SpaceView>) -> [String; 3] {
    let known = space.filter(|space| space.capacity > 0);
    [known.map(|space| space.capacity), known.map(|space| space.free), space.map(|space| space.booked)]
        .map(|bytes| bytes.map_or_else(|| "-".into(), data_size))
}

fn location(spec: &PoolSpecView) -> String {
    match (spec.location(), spec.devices.len()) {
        (Some(location), _) => single_line(location),
        (None, 0) => "the volume directory of each host".into(),
        (None, 1) => "1 LUN".into(),
        (None, count) => format!("{count} LUNs"),
    }
}

/// Why a host cannot use a pool.
pub(crate) fn problem(host: &PoolHostView) -> String {
    let reason = if host.reason.is_empty() { "it has not checked the pool yet" } else { &host.reason };
    single_line(format!("{}: {reason}", host.host))
}

pub(crate) fn show(pool: &PoolView, style: Style) -> String {
    let PoolView { metadata, spec, status, .. } = pool;
    let mut rows = vec![
        ("Name", metadata.name.clone()),
        ("Uid", metadata.uid.clone()),
        ("Kind", spec.kind.clone()),
        ("Location", location(spec)),
    ];
    rows.extend(spec.nfs.clone().map(|export| ("NFS", export)));
    rows.extend(spec.nfs_options.clone().map(|options| ("NFS options", options)));
    rows.extend(spec.target.as_ref().map(|target| ("iSCSI", format!("{target} at {}", spec.portals.join(", ")))));
    rows.extend((!spec.monitors.is_empty()).then(|| ("Monitors", spec.monitors.join(", "))));
    rows.extend(spec.ceph_user.as_ref().map(|user| ("User", format!("client.{user}"))));
    rows.extend((!status.health.is_empty()).then(|| ("Health", single_line(&status.health))));
    rows.extend(spec.region.clone().map(|region| ("Region", region)));
    rows.extend(spec.secret.clone().map(|secret| ("Secret", secret)));
    rows.extend(spec.key.as_ref().map(|key| ("Encrypted", format!("with the key in secret {key}"))));
    rows.extend(spec.access.clone().map(|access| ("Access", access)));
    if let Some(copy) = &spec.copy {
        rows.push(("Copy of", copy.of.clone()));
        rows.push(("Complete as of", status.copy_complete_at.clone().unwrap_or_else(|| "not yet".into())));
        rows.extend((!status.copy_failure.is_empty()).then(|| ("Last failure", single_line(&status.copy_failure))));
        rows.extend(copy.keep_deleted.map(|span| ("Keeps deleted", span.to_string())));
        rows.extend(copy.bandwidth.map(|limit| ("Bandwidth", format!("{} per second", limit.0))));
    }
    let withheld = || format!("since the restore, until 'berth pool update {} --take-over'", metadata.name);
    rows.extend(status.withheld.then(|| ("Withheld", withheld())));
    rows.extend(status.being_read.then(|| ("Backups", "not all are listed yet".into())));
    rows.push(("Shared", yes_or_no(status.shared).into()));
    rows.extend(["Capacity", "Free", "Booked"].into_iter().zip(space(status.space)));
    rows.extend(spec.overcommit_percent.map(|percent| ("Overcommit", format!("{percent}%"))));
    rows.extend(spec.preallocate.map(|_| ("Allocation", "disks get all their space at their first use".into())));
    rows.extend(spec.witness.clone().map(|device| ("Witness", device)));
    rows.push(("Revision", metadata.revision.to_string()));
    let problems: String = status.hosts.iter().filter(|host| !host.ready).map(|host| problem(host) + "\n").collect();
    let schedules: Vec<_> = backup::schedules_of(pool).collect();
    let missing = status.missing_images.iter().map(|(image, reason)| single_line(format!("{image}: {reason}")) + "\n");
    let sections = [
        ("Hosts that can use it", ready_hosts(pool, style)),
        ("Hosts that cannot", problems),
        ("Images that its disks need and that only hosts have", missing.collect()),
        ("LUNs", luns(pool, style)),
        ("Schedules", if schedules.is_empty() { String::new() } else { backup::schedules(&schedules, style) }),
    ];
    let sections = sections.iter().filter(|(_, text)| !text.is_empty());
    sections.fold(fields(&rows), |all, (heading, text)| format!("{all}\n{heading}\n{}", indented(text)))
}

fn ready_hosts(pool: &PoolView, style: Style) -> String {
    if !pool.status.hosts.iter().any(|host| host.ready) {
        return String::new();
    }
    let mut table = Table::new(["HOST", "CAPACITY", "FREE", "BOOKED", "FILE SYSTEM", "CAPABILITIES"]);
    for host in pool.status.hosts.iter().filter(|host| host.ready) {
        let [capacity, free, booked] = space(host.space).map(Cell::plain);
        let file_system = Cell::plain(text_or_dash(&host.file_system));
        let capabilities = Cell::plain(text_or_dash(&host.capabilities.join(", ")));
        table.add_row([Cell::plain(&host.host), capacity, free, booked, file_system, capabilities]);
    }
    table.render(style.colour)
}

fn luns(pool: &PoolView, style: Style) -> String {
    if pool.spec.devices.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["ID", "SIZE", "HOSTS"]);
    for name in &pool.spec.devices {
        let found: Vec<_> =
            pool.status.hosts.iter().flat_map(|host| &host.devices).filter(|lun| lun.name == *name).collect();
        table.add_row([
            Cell::plain(name),
            amount(found.first().map(|lun| lun.size)),
            Cell::plain(found.len().to_string()),
        ]);
    }
    table.render(style.colour)
}

fn amount(amount: Option<ByteAmount>) -> Cell {
    Cell::plain(amount.map_or_else(|| "-".into(), |ByteAmount(bytes)| bytes.to_string()))
}

pub(crate) fn classes(classes: &[StorageClassView], style: Style) -> String {
    let mut table = Table::new(["NAME", "POOL", "DEFAULT", "MAX SIZE", "IOPS", "BANDWIDTH", "IMPLICIT"]);
    for StorageClassView { metadata, spec, status, .. } in classes {
        table.add_row([
            Cell::plain(&metadata.name),
            Cell::plain(&spec.pool),
            Cell::plain(yes_or_no(spec.default == Some(true))),
            amount(spec.max_size),
            Cell::plain(spec.iops_limit.map_or_else(|| "-".into(), |iops| iops.to_string())),
            amount(spec.bandwidth_limit),
            Cell::plain(yes_or_no(status.implicit)),
        ]);
    }
    table.render(style.colour)
}
