//! A model of Ceph: it spares a host when all others have been up for long enough.

use berth_control::admit::{self, CreateSecret};
use berth_model::ceph::{Ceph, CephHealth, CephOrder, CephReport, CephSpec, DiskProgress, HealthLevel};
use berth_model::{Bytes, Name, Uid};
use berth_state::ceph::CephCommand;
use berth_state::testing::ceph::ceph_spec;
use berth_state::{Body, Cluster, Precondition};

use crate::tally::EventGroup;
use crate::world::World;
use crate::world::specs::MemberSealingKey;

/// The first hosts have a monitor and a disk each.
const MEMBERS: usize = 3;
/// How long the disk of a host that has booted takes to catch up, in milliseconds.
const RECOVERY_TIME: u64 = 15_000;

impl World {
    /// The next step of the setup, as an operator does it.
    pub(super) fn next_ceph_command(&mut self, state: &Cluster) -> Option<Body> {
        let (random, expect) = (self.side_rng.next_u128(), Precondition::default());
        let (uid, mut hosts) = (Uid::from_bits(random), self.hosts[..MEMBERS].iter().map(|host| host.uid));
        if let Some(ceph) = &state.ceph {
            let host = hosts.find(|host| ceph.disks_of(*host).next().is_none())?;
            return Some(CephCommand::AddDisk { uid, host, device: "/dev/sdb".into(), may_erase: true, expect }.into());
        }
        let is_missing = |name: &&str| state.secrets.values().all(|secret| secret.meta.name.as_str() != *name);
        if let Some(name) = [Ceph::ADMIN_SECRET, Ceph::POOL_SECRET].into_iter().find(is_missing) {
            let secret = CreateSecret { name: name.into(), data: b"key".to_vec(), ..CreateSecret::default() };
            return admit::create_secret(state, &secret, random, &MemberSealingKey { is_present: true }).ok();
        }
        let spec = CephSpec { disk_memory: Bytes::gib(2), ..ceph_spec() };
        Some(CephCommand::Init { uid, spec, monitors: hosts.collect(), expect }.into())
    }

    /// A host other than this one whose copies are not up to date.
    pub(super) fn missing_member_of_ceph(&self, except: &Name) -> Option<&Name> {
        let mut others = self.hosts[..MEMBERS].iter().filter(|host| host.name != *except);
        others.find(|host| !host.is_on || self.now < host.booted_at + RECOVERY_TIME).map(|host| &host.name)
    }

    pub(in crate::world) fn run_ceph_order(&mut self, host: usize, order: &CephOrder) -> CephReport {
        let number = u8::try_from(host).expect("there are few hosts");
        let added = || DiskProgress::Added { osd: number.into(), device: "/dev/sdb".into(), size: Bytes::gib(100) };
        let mut report = CephReport {
            address: Some([10, 0, 0, number + 1].into()),
            disks: order.disks.iter().map(|disk| (disk.uid, added())).collect(),
            ..CephReport::default()
        };
        let Some(work) = &order.cluster_work else { return report };
        let quorum = self.hosts[..MEMBERS].iter().filter(|host| host.is_on).map(|host| host.name.to_string()).collect();
        report.health = Some(CephHealth { level: HealthLevel::Ok, quorum, ..CephHealth::default() });
        report.has_created_pool = work.creates_pool;
        for (drain, name) in &work.drains {
            let objection = self.missing_member_of_ceph(name).map(|other| format!("the copies on {other} are old"));
            self.checker
                .count_event(EventGroup::Other, if objection.is_some() { "Ceph objects" } else { "Ceph consents" });
            report.objections.push((*drain, objection));
        }
        report
    }
}
