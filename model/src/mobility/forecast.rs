//! What a migration or a drain would do, computed from the replicated state before anything is changed.

use super::Evacuation;
use crate::{Bytes, HostUid, Millis, Name, VmUid};

/// Whether one host could take a running VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TargetVerdict {
    pub host: HostUid,
    pub name: Name,
    /// Why not, as a sentence; none if it could.
    pub refusal: Option<String>,
}

/// Whether, where and how fast a VM can migrate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationForecast {
    /// Why it cannot migrate to any host, as a sentence, such as for a PCI device.
    pub obstacle: Option<String>,
    /// The host that the planner would choose.
    pub target: Option<(HostUid, Name)>,
    /// The other hosts, or only the requested one, by name.
    pub hosts: Vec<TargetVerdict>,
    pub memory: Bytes,
    /// Size of the local disks, of which only the used part is copied.
    pub disks: Bytes,
    /// Upper estimate for a guest that changes little memory.
    pub duration: Millis,
}

/// What a drain would do with one VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedEvacuation {
    pub vm: VmUid,
    pub project: Name,
    pub name: Name,
    /// None: it cannot leave.
    pub evacuation: Option<Evacuation>,
    pub target: Option<(HostUid, Name)>,
    /// Why it cannot leave, or not by a live migration, as a sentence; otherwise empty.
    pub reason: String,
    pub duration: Millis,
}

/// What a drain of a host would do.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DrainPlan {
    /// The running VMs, in the order in which they would leave.
    pub vms: Vec<PlannedEvacuation>,
    /// With the cluster's limits on parallel migrations.
    pub duration: Millis,
    /// Sentences, such as that the controllers lose their majority without this machine.
    pub warnings: Vec<String>,
}
