//! What makes this host a member of Ceph: its checks, its configuration, and its monitor and manager.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use berth_model::ceph::Ceph;
use berth_proto::v1;
use ipnet::IpNet;

use super::system::{AS_CEPH, DATA_DIR, ceph, create_daemon_dir, give_to_ceph, remove, run, start_once, write};

const CONFIG: &str = "/etc/ceph/ceph.conf";
const ADMIN_KEYRING: &str = "/etc/ceph/ceph.client.admin.keyring";
/// The CPU threads that systemd was last told to allow.
const ALLOWED_THREADS: &str = "/etc/ceph/berth-threads";
/// For `bcrypt.py`, which gives the reason.
const MANAGER_MODULES: &str = "/etc/ceph/berth-python";
/// Each with its package.
const PROGRAMS: [(&str, &str); 5] = [
    ("/usr/bin/ceph", "ceph-common"),
    ("/usr/bin/ceph-mon", "ceph-mon"),
    ("/usr/bin/ceph-mgr", "ceph-mgr"),
    ("/usr/bin/ceph-osd", "ceph-osd"),
    ("/usr/sbin/sfdisk", "fdisk"),
];

pub(super) fn is_configured(order: &v1::HostCephOrder) -> bool {
    fs::read_to_string(CONFIG).is_ok_and(|config| config.contains(&order.fsid))
}

fn daemon_dir() -> Option<String> {
    let mut entries =
        ["mon", "mgr", "osd"].into_iter().flat_map(|kind| fs::read_dir(format!("{DATA_DIR}/{kind}"))).flatten();
    entries.find_map(|entry| Some(entry.ok()?.path().display().to_string()))
}

/// Removes the configuration and the key, unless a daemon is left. Returns whether it did.
pub(super) fn leave_if_unused() -> Result<bool> {
    if daemon_dir().is_some() {
        return Ok(false);
    }
    [ADMIN_KEYRING, ALLOWED_THREADS, CONFIG].into_iter().try_for_each(remove)?;
    Ok(true)
}

/// Returns the address for Ceph, and changes nothing.
pub(super) fn check(order: &v1::HostCephOrder, member: &v1::CephMember) -> Result<IpAddr> {
    let missing: Vec<_> =
        PROGRAMS.iter().filter(|(path, _)| !Path::new(path).exists()).map(|(_, package)| *package).collect();
    ensure!(missing.is_empty(), "packages are missing: run 'apt install {}' there", missing.join(" "));
    if !is_configured(order) {
        let file = [CONFIG, ADMIN_KEYRING].into_iter().find(|path| Path::new(path).exists());
        if let Some(path) = file.map(str::to_owned).or_else(daemon_dir) {
            anyhow::bail!("{path} belongs to another Ceph cluster: move it away if that is no longer used");
        }
    }
    let own = own_addresses()?;
    if member.monitor && !member.address.is_empty() {
        let address = member.address.parse()?;
        ensure!(own.contains(&address), "the host no longer has the address of its monitor, {address}");
        return Ok(address);
    }
    let network = order.spec.as_ref().map_or("", |spec| &spec.network);
    if !network.is_empty() {
        let network: IpNet = network.parse()?;
        let found = own.into_iter().find(|address| network.contains(address));
        return found.with_context(|| format!("the host has no address in {network}"));
    }
    let advertised = std::net::ToSocketAddrs::to_socket_addrs(&order.host_address).into_iter().flatten();
    let found = advertised.map(|address| address.ip()).find(|address| own.contains(address));
    found.with_context(|| format!("{} is on none of the host's interfaces: name Ceph's network", order.host_address))
}

/// The address for the copies between disks, given the one for everything else.
pub(super) fn replication_address(order: &v1::HostCephOrder, public: IpAddr) -> Result<IpAddr> {
    let Some(spec) = order.spec.as_ref().filter(|spec| !spec.replication_network.is_empty()) else { return Ok(public) };
    let network: IpNet = spec.replication_network.parse()?;
    ensure!(network.addr().is_ipv4() == public.is_ipv4(), "{network} and {public} must have the same IP version");
    let found = own_addresses()?.into_iter().find(|address| network.contains(address));
    found.with_context(|| format!("the host has no address in {network}"))
}

fn own_addresses() -> Result<Vec<IpAddr>> {
    let addresses = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let ipv4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        ipv4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    Ok(addresses.filter(|address| !address.is_loopback()).collect())
}

/// Both protocols of a monitor, at their usual ports.
fn monitor_endpoints(address: &str) -> String {
    let address = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
    format!("[v2:{address}:3300,v1:{address}:6789]")
}

fn config_text(order: &v1::HostCephOrder, member: &v1::CephMember, [address, replication]: [IpAddr; 2]) -> String {
    let spec = order.spec.clone().unwrap_or_default();
    let monitors = order.monitors.values().map(|address| monitor_endpoints(address)).collect::<Vec<_>>().join(" ");
    // Names must be unique among hosts, racks and zones together, and none of Berth's has a dot.
    let domain = match spec.failure_domain.as_str() {
        "host" => String::new(),
        kind => format!(" {kind}={kind}.{}", member.domain),
    };
    // Daemons exceed their targets at times, and a manager needs memory too.
    let (osd_memory, monitor_memory) = (spec.disk_memory_bytes() / 5 * 4, Ceph::MONITOR_MEMORY.0 / 2);
    let (fsid, host, is_ipv4, is_ipv6) = (&order.fsid, &member.host, address.is_ipv4(), address.is_ipv6());
    format!(
        "# Berth rewrites this file. Use `ceph config set` for your own settings.
[global]
fsid = {fsid}
mon_host = {monitors}
auth_cluster_required = cephx
auth_service_required = cephx
ms_bind_ipv4 = {is_ipv4}
ms_bind_ipv6 = {is_ipv6}

[mon]
public_addr = {address}
auth_allow_insecure_global_id_reclaim = false
mgr_initial_modules = iostat
mon_memory_target = {monitor_memory}

[mgr]
public_addr = {address}

[osd]
public_addr = {address}
cluster_addr = {replication}
crush_location = root=default{domain} host={host}
osd_memory_target = {osd_memory}
"
    )
}

fn keyring_entry(entity: &str, key: &[u8], capabilities: &[(&str, &str)]) -> String {
    let lines: Vec<_> = capabilities.iter().map(|(daemon, grant)| format!("\tcaps {daemon} = \"{grant}\"\n")).collect();
    format!("[{entity}]\n\tkey = {}\n{}", String::from_utf8_lossy(key), lines.concat())
}

fn admin_keyring(order: &v1::HostCephOrder) -> String {
    keyring_entry("client.admin", &order.admin_key, &["mon", "mgr", "osd", "mds"].map(|daemon| (daemon, "allow *")))
}

pub(super) fn configure(order: &v1::HostCephOrder, member: &v1::CephMember, addresses: [IpAddr; 2]) -> Result<()> {
    write(CONFIG, &config_text(order, member, addresses), 0o644)?;
    write(ADMIN_KEYRING, &admin_keyring(order), 0o600)?;
    if fs::read_to_string(ALLOWED_THREADS).is_ok_and(|threads| threads == order.allowed_threads) {
        return Ok(());
    }
    // The slices that systemd makes for the instances of each template. This also moves daemons that run.
    for kind in ["mon", "mgr", "osd"] {
        let (slice, setting) =
            (format!(r"system-ceph\x2d{kind}.slice"), format!("AllowedCPUs={}", order.allowed_threads));
        run("systemctl", &["set-property", &slice, &setting])?;
    }
    run("sync", &["--file-system", "/etc/systemd"])?;
    write(ALLOWED_THREADS, &order.allowed_threads, 0o644)
}

pub(super) fn start_monitor_and_manager(order: &v1::HostCephOrder, name: &str) -> Result<()> {
    create_daemon_dir(&format!("{DATA_DIR}/mon/ceph-{name}"), |dir| create_monitor(order, name, dir))?;
    start_once("mon", name)?;
    create_daemon_dir(&format!("{DATA_DIR}/mgr/ceph-{name}"), |dir| {
        let entity = format!("mgr.{name}");
        let keyring =
            ceph(&["auth", "get-or-create", &entity, "mon", "allow profile mgr", "osd", "allow *", "mds", "allow *"]);
        write(
            &format!("{dir}/keyring"),
            &keyring.context("the monitors do not answer; they use the TCP ports 3300 and 6789")?,
            0o600,
        )
    })?;
    write(&format!("{MANAGER_MODULES}/bcrypt.py"), include_str!("bcrypt.py"), 0o644)?;
    let drop_in = format!("/etc/systemd/system/ceph-mgr@{name}.service.d/berth.conf");
    write(&drop_in, &format!("[Service]\nEnvironment=PYTHONPATH={MANAGER_MODULES}\n"), 0o644)?;
    start_once("mgr", name)
}

fn create_monitor(order: &v1::HostCephOrder, name: &str, dir: &str) -> Result<()> {
    // Beside the monitor's directory, which must be empty.
    let inputs = format!("{DATA_DIR}/berth-monitor");
    let (keyring, map) = (format!("{inputs}/keyring"), format!("{inputs}/map"));
    remove(&inputs)?;
    let in_pool = format!("profile rbd pool={}", Ceph::NAME_IN_CEPH);
    let entries = [
        keyring_entry("mon.", &order.monitor_key, &[("mon", "allow *")]),
        admin_keyring(order),
        keyring_entry(
            &format!("client.{}", Ceph::NAME_IN_CEPH),
            &order.pool_key,
            &[("mon", "profile rbd"), ("osd", &in_pool), ("mgr", &in_pool)],
        ),
    ];
    write(&keyring, &entries.concat(), 0o600)?;
    if order.stage() == v1::CephStage::Forming {
        let endpoints: Vec<_> = order.monitors.values().map(|address| monitor_endpoints(address)).collect();
        let mut arguments = vec!["--create", "--fsid", &order.fsid, &map];
        for (name, endpoints) in order.monitors.keys().zip(&endpoints) {
            arguments.extend(["--addv", name, endpoints]);
        }
        run("monmaptool", &arguments)?;
    } else {
        // This needs a quorum, so monitors that have lost their files can never found a second, empty cluster.
        ceph(&["mon", "getmap", "--out-file", &map])?;
    }
    give_to_ceph(&inputs)?;
    run(
        "ceph-mon",
        &[&["--mkfs", "--id", name, "--mon-data", dir, "--monmap", &map, "--keyring", &keyring][..], &AS_CEPH].concat(),
    )?;
    remove(&inputs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_names_rack_and_ipv6_monitors() {
        let spec =
            v1::CephSpec { failure_domain: "rack".into(), disk_memory_bytes: Some(5 << 30), ..Default::default() };
        let order = v1::HostCephOrder {
            spec: Some(spec),
            monitors: [("h1".into(), "fd00::1".into())].into(),
            ..Default::default()
        };
        let member = v1::CephMember { host: "h1".into(), domain: "r2".into(), ..Default::default() };
        let text = config_text(&order, &member, ["fd00::1", "fd01::1"].map(|address| address.parse().unwrap()));
        for expected in [
            "mon_host = [v2:[fd00::1]:3300,v1:[fd00::1]:6789]",
            "ms_bind_ipv4 = false",
            "cluster_addr = fd01::1",
            "crush_location = root=default rack=rack.r2 host=h1",
            "osd_memory_target = 4294967296",
        ] {
            assert!(text.lines().any(|line| line == expected), "{expected} in\n{text}");
        }
    }
}
