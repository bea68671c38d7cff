//! Ceph in the replicated state: its commands, and when it lets a drain end.

use std::sync::Arc;

use berth_model::access::Right;
use berth_model::ceph::{Ceph, CephDiskState, CephReport, CephSpec, CephStage};
use berth_model::host::Liveness;
use berth_model::mobility::{Drain, DrainState};
use berth_model::{HostUid, Name, Uid};

use crate::{Body, Change, Cluster, ObjectVersions, Precondition};

/// How a drain's `waits_for` starts if Ceph itself has objected.
pub(crate) const OBJECTION: &str = "Ceph cannot spare the host: ";

/// All need cluster version 3.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CephCommand {
    /// The first one is in a transaction that also creates the secrets.
    Init {
        uid: Uid,
        spec: CephSpec,
        monitors: Vec<HostUid>,
        expect: Precondition,
    },
    AddMonitor {
        host: HostUid,
        expect: Precondition,
    },
    AddDisk {
        uid: Uid,
        host: HostUid,
        device: String,
        may_erase: bool,
        expect: Precondition,
    },
    RemoveDisk {
        uid: Uid,
        expect: Precondition,
    },
    /// A member has answered an order with this spec.
    Note {
        host: HostUid,
        spec: CephSpec,
        report: CephReport,
    },
}

impl From<CephCommand> for Body {
    fn from(command: CephCommand) -> Self {
        Self::Ceph(Box::new(command))
    }
}

impl CephCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Init { .. } => "InitCeph",
            Self::AddMonitor { .. } => "AddCephMonitor",
            Self::AddDisk { .. } => "AddCephDisk",
            Self::RemoveDisk { .. } => "RemoveCephDisk",
            Self::Note { .. } => "NoteCeph",
        }
    }

    /// None: no operator may send it.
    pub(crate) fn required_rights(&self) -> Option<Vec<(Right, Option<Name>)>> {
        (!matches!(self, Self::Note { .. })).then(|| vec![(Right::ClusterUpdate, None)])
    }
}

impl Cluster {
    /// Whether a secret has keys of Ceph, which open the disks of all projects.
    pub fn is_secret_of_ceph(&self, project: &Name, name: &str) -> bool {
        self.ceph.is_some()
            && *project == Name::default_project()
            && [Ceph::ADMIN_SECRET, Ceph::POOL_SECRET].contains(&name)
    }

    /// Whether a drain of this host ends only with Ceph's consent.
    pub fn ceph_depends_on(&self, host: HostUid) -> bool {
        self.ceph.as_ref().is_some_and(|ceph| ceph.stage == CephStage::Complete && ceph.runs_on(host))
    }

    /// Whether Ceph's consent is all that a drain lacks.
    pub fn needs_only_consent_of_ceph(&self, drain: &Drain) -> bool {
        let has_other_wait = !self.ceph_depends_on(drain.host) || self.drain_obstacle(drain.host).is_some();
        drain.state == DrainState::Running
            && !(self.has_claims() && has_other_wait)
            && !drain.waits_for.is_empty()
            && self.absence_unknown_to_ceph(drain.host).is_none()
    }

    /// What a drain without VMs still waits for; empty if it is done.
    pub(crate) fn wait_for_ceph(&self, drain: &Drain) -> String {
        if drain.is_partial || !self.ceph_depends_on(drain.host) {
            return String::new();
        }
        match self.absence_unknown_to_ceph(drain.host) {
            Some(reason) => reason,
            None if drain.waits_for.starts_with(OBJECTION) => drain.waits_for.clone(),
            None => "Ceph has not answered yet whether it can spare the host".into(),
        }
    }

    /// Ceph still counts on a host that may be switched off at any moment, or that has only just failed (invariant: Ceph
    /// spares one host at a time).
    fn absence_unknown_to_ceph(&self, except: HostUid) -> Option<String> {
        let ceph = self.ceph.as_ref()?;
        ceph.members.iter().filter(|member| member.host != except && ceph.runs_on(member.host)).find_map(|member| {
            let (host, name) = (self.hosts.get(&member.host)?, &member.name);
            if self.is_drained(member.host) {
                Some(format!("Ceph spares one host at a time, and {name} is drained until it is uncordoned"))
            } else {
                (host.liveness == Liveness::Suspect)
                    .then(|| format!("Ceph also runs on {name}, whose heartbeats are missing"))
            }
        })
    }

    /// Stores Ceph at the next revision, unless that changes nothing.
    pub(crate) fn put_ceph(&mut self, changes: &mut Vec<Change>, mut ceph: Ceph) {
        if self.ceph.as_deref() == Some(&ceph) {
            return;
        }
        let revision = self.next_revision();
        ceph.meta.revision = revision;
        let after = Arc::new(ceph);
        let before = self.ceph.replace(Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Ceph { before, after: Some(after) } });
    }

    /// A disk that could be erased at the time of a backup may have got other data since.
    pub(crate) fn forbid_erasing_after_restore(&mut self) {
        let disks = self.ceph.iter_mut().flat_map(|ceph| &mut Arc::make_mut(ceph).disks);
        for disk in disks.filter(|disk| disk.state == CephDiskState::Adding) {
            disk.may_erase = false;
        }
    }
}
