//! Admission of requests about Ceph, and its keys.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_model::ceph::{Ceph, CephDisk, CephSpec, FailureDomain};
use berth_model::{Bytes, HostUid, Uid};
use berth_state::ceph::CephCommand;
use berth_state::{Body, Cluster, Precondition, Rejection};
use ipnet::IpNet;

use super::fields::parse_name;
use super::{CreateSecret, HostTarget, Target, create_secret, find_host};
use crate::error::{Error, ErrorKind};
use crate::ports::Seal;

/// Ceph's own default of 4 GiB, and the quarter by which a daemon may exceed it.
const DEFAULT_DISK_MEMORY: Bytes = Bytes::gib(5);
const MIN_DISK_MEMORY: Bytes = Bytes::mib(1280);
const MAX_DISK_MEMORY: Bytes = Bytes::gib(64);
const MAX_DEVICE_BYTES: usize = 255;

/// A request about Ceph; not validated. Empty texts mean the defaults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CephRequest {
    Init {
        hosts: Vec<String>,
        pool: String,
        failure_domain: String,
        network: String,
        replication_network: String,
        disk_memory: Option<Bytes>,
    },
    AddMonitor {
        host: String,
    },
    AddDisk {
        host: String,
        device: String,
        erase: String,
    },
    RemoveDisk {
        host: String,
        disk: String,
    },
}

fn invalid(message: impl Into<String>) -> Error {
    Error::invalid("BE-1150", message.into())
}

/// The commands for a request, which must be applied together.
pub(crate) fn change_ceph(
    view: &Cluster,
    target: &Target,
    request: &CephRequest,
    random: &dyn Fn() -> u128,
    seal: &dyn Seal,
) -> Result<Vec<Body>, Error> {
    let (uid, expect) = (Uid::from_bits(random()), precondition(view, target)?);
    let mut bodies = Vec::new();
    let command = match request {
        CephRequest::Init { hosts, pool, failure_domain, network, replication_network, disk_memory } => {
            let spec = parse_spec(pool, failure_domain, [network, replication_network], *disk_memory)?;
            if ![3, 5].contains(&hosts.len()) || hosts.iter().collect::<BTreeSet<_>>().len() < hosts.len() {
                return Err(invalid("hosts: name three or five different hosts for the monitors"));
            }
            let monitors = hosts.iter().map(|host| host_uid(view, host)).collect::<Result<_, _>>()?;
            if view.ceph.is_none() {
                let [monitor, admin, pool] = [random(), random(), random()].map(encode_key);
                for (name, keys) in [(Ceph::ADMIN_SECRET, format!("{monitor}\n{admin}")), (Ceph::POOL_SECRET, pool)] {
                    let secret = CreateSecret { name: name.into(), data: keys.into(), ..CreateSecret::default() };
                    bodies.push(create_secret(view, &secret, random(), seal)?);
                }
            }
            CephCommand::Init { uid, spec, monitors, expect }
        }
        CephRequest::AddMonitor { host } => CephCommand::AddMonitor { host: host_uid(view, host)?, expect },
        CephRequest::AddDisk { host, device, erase } => {
            check_device(device)?;
            let may_erase = !erase.is_empty();
            if may_erase && erase != device {
                return Err(invalid(format!("erase: must name the same disk again, {device}")));
            }
            let uses_two_networks = view.ceph.as_ref().is_some_and(|ceph| ceph.spec.replication_network.is_some());
            let owner = host_uid(view, host)?;
            if uses_two_networks && view.hosts.get(&owner).is_some_and(|host| !host.inventory.has_release_0_4()) {
                return Err(invalid(format!("host: {host} needs a newer release for the replication network")));
            }
            CephCommand::AddDisk { uid, host: owner, device: device.clone(), may_erase, expect }
        }
        CephRequest::RemoveDisk { host, disk } => CephCommand::RemoveDisk { uid: find_disk(view, host, disk)?, expect },
    };
    bodies.push(command.into());
    Ok(bodies)
}

fn precondition(view: &Cluster, target: &Target) -> Result<Precondition, Error> {
    let is_expected = view.ceph.as_ref().is_some_and(|ceph| ceph.meta.uid.as_str() == target.expected_uid);
    if !target.expected_uid.is_empty() && !is_expected {
        return Err(Error::new(ErrorKind::Conflict, "BE-2003", "Ceph has another uid than requested"));
    }
    Ok(target.precondition())
}

fn host_uid(view: &Cluster, name: &str) -> Result<HostUid, Error> {
    Ok(find_host(view, &HostTarget { name: name.into(), ..HostTarget::default() })?.uid())
}

fn parse_spec(
    pool: &str,
    domain: &str,
    [network, replication]: [&str; 2],
    disk_memory: Option<Bytes>,
) -> Result<CephSpec, Error> {
    let domain = if domain.is_empty() { "host" } else { domain };
    let failure_domain = FailureDomain::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(domain));
    let (network, replication_network) =
        (parse_subnet("network", network)?, parse_subnet("replication_network", replication)?);
    let disk_memory = disk_memory.unwrap_or(DEFAULT_DISK_MEMORY);
    if !(MIN_DISK_MEMORY..=MAX_DISK_MEMORY).contains(&disk_memory) {
        return Err(invalid(format!("disk_memory: {disk_memory} is not from {MIN_DISK_MEMORY} to {MAX_DISK_MEMORY}")));
    }
    Ok(CephSpec {
        pool: parse_name("pool", if pool.is_empty() { "ceph" } else { pool })?,
        failure_domain: failure_domain.ok_or_else(|| invalid("failure_domain: must be host, rack or zone"))?,
        network,
        replication_network,
        disk_memory,
    })
}

fn parse_subnet(field: &str, text: &str) -> Result<Option<IpNet>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    let subnet: IpNet = text.parse().map_err(|_| invalid(format!("{field}: must be a subnet, such as 10.0.1.0/24")))?;
    Ok(Some(subnet.trunc()))
}

fn check_device(device: &str) -> Result<(), Error> {
    let is_plain = device.len() <= MAX_DEVICE_BYTES && device.bytes().all(|byte| byte.is_ascii_graphic());
    let is_name = |part: &str| !["", ".", ".."].contains(&part);
    if is_plain && device.strip_prefix("/dev/").is_some_and(|rest| rest.split('/').all(is_name)) {
        return Ok(());
    }
    Err(invalid("device: must be the path of a disk, such as /dev/sdb or one in /dev/disk/by-id"))
}

fn find_disk(view: &Cluster, host: &str, name: &str) -> Result<Uid, Error> {
    let (owner, osd) = (host_uid(view, host)?, name.strip_prefix("osd.").and_then(|number| number.parse::<u32>().ok()));
    if osd.is_none() {
        check_device(name).map_err(|_| invalid("disk: must be a path such as /dev/sdb, or a name such as osd.3"))?;
    }
    let is_named = |disk: &&CephDisk| disk.host == owner && (disk.device == name || osd.is_some() && disk.osd == osd);
    let disk = view.ceph.iter().flat_map(|ceph| &ceph.disks).find(is_named).ok_or_else(|| {
        Error::from(Rejection::NotFound { kind: "disk of Ceph".into(), name: format!("{host}:{name}") })
            .hint("'berth ceph status' shows the disks")
    })?;
    Ok(disk.uid)
}

/// The form of `ceph-authtool --gen-print-key`: the type AES, a time of creation that nothing reads, the length and the key.
fn encode_key(random: u128) -> String {
    STANDARD.encode([&1_u16.to_le_bytes()[..], &[0; 8], &16_u16.to_le_bytes(), &random.to_le_bytes()].concat())
}
