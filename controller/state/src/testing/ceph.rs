//! Clusters with Ceph.

use berth_model::ceph::{Ceph, CephHealth, CephReport, CephSpec, DiskProgress, FailureDomain, HealthLevel};
use berth_model::testing::{MachineShape, host_uid, name};
use berth_model::{Bytes, Uid};

use super::World;
use super::storage::new_object;
use crate::ceph::CephCommand;
use crate::{Body, Precondition};

pub fn ceph_spec() -> CephSpec {
    CephSpec {
        pool: name("ceph"),
        failure_domain: FailureDomain::Host,
        network: None,
        replication_network: None,
        disk_memory: Bytes::gib(5),
    }
}

/// With monitors on the hosts 1 to 3.
pub fn init_ceph(spec: CephSpec) -> Body {
    let monitors = (1..=3).map(host_uid).collect();
    CephCommand::Init { uid: new_object("ceph").uid, spec, monitors, expect: Precondition::default() }.into()
}

pub fn disk_uid(osd: u32) -> Uid {
    new_object(&format!("osd-{osd}")).uid
}

pub fn add_disk(host: u32, osd: u32) -> Body {
    let (uid, host, device) = (disk_uid(osd), host_uid(host.into()), format!("/dev/disk{osd}"));
    CephCommand::AddDisk { uid, host, device, may_erase: true, expect: Precondition::default() }.into()
}

pub fn remove_disk(osd: u32) -> Body {
    CephCommand::RemoveDisk { uid: disk_uid(osd), expect: Precondition::default() }.into()
}

/// The report of a host that has passed its checks.
pub fn note(host: u8, report: CephReport) -> Body {
    let report = CephReport { address: Some([10, 0, 0, host].into()), ..report };
    CephCommand::Note { host: host_uid(host.into()), spec: ceph_spec(), report }.into()
}

pub fn note_disk(host: u8, osd: u32, progress: DiskProgress) -> Body {
    note(host, CephReport { disks: vec![(disk_uid(osd), progress)], ..CephReport::default() })
}

pub fn added(osd: u32) -> DiskProgress {
    DiskProgress::Added { osd, device: format!("/dev/disk{osd}"), size: Bytes::gib(100) }
}

impl World {
    /// Four hosts with 16 cores and 12 GiB.
    pub fn with_hosts_for_ceph() -> Self {
        let (mut world, mut inventory) = (Self::new(), MachineShape::with_cores(16).inventory());
        inventory.memory[0].ordinary = Bytes::gib(12);
        for number in 1..=4 {
            world.add_host(number, inventory.clone());
        }
        world
    }

    /// The first three hosts have a monitor, and the disk with their number.
    pub fn with_ceph() -> Self {
        let mut world = Self::with_hosts_for_ceph();
        world.apply_ok(init_ceph(ceph_spec()));
        for host in 1..=3 {
            world.apply_ok(note(host, CephReport::default()));
        }
        let quorum = ["h1", "h2", "h3"].map(String::from).to_vec();
        let health = CephHealth { level: HealthLevel::Ok, quorum, osds_up: vec![1, 2, 3], ..CephHealth::default() };
        world.apply_ok(note(1, CephReport { health: Some(health), ..CephReport::default() }));
        for host in 1..=3_u8 {
            world.apply_ok(add_disk(host.into(), host.into()));
            world.apply_ok(note_disk(host, host.into(), added(host.into())));
        }
        world.apply_ok(note(1, CephReport { has_created_pool: true, ..CephReport::default() }));
        world
    }

    pub fn ceph(&self) -> &Ceph {
        self.cluster.ceph.as_deref().expect("Ceph is set up")
    }
}
