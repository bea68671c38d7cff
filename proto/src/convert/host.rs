//! Conversions of hosts to the API.

use berth_model::failover::HostFailover;
use berth_model::host::{Eviction, Host, HostSpec, Overcommit, OvercommitPercent, ThreadSet};
use berth_model::{BootId, Condition, Name, Stamp};

use super::each_to_wire;
use crate::v1;

/// Converts a host. The caller computes what is booked on it (see [`super::host_use`]) and its conditions: those that
/// the host reported and those that follow from the state.
pub fn host_to_wire(host: &Host, conditions: &[Condition], used: v1::HostUse) -> v1::Host {
    let Host {
        meta,
        spec: HostSpec { cordoned, cordoned_by: _, zone, rack, groups, taints, overcommit },
        address,
        boot: BootId(boot),
        liveness,
        liveness_since,
        inventory,
        conditions: _,
        images,
        orphans,
        evictions,
        // Shown as the reason why VMs wait.
        awaiting_report_since: _,
        failover,
    } = host;
    v1::Host {
        meta: Some(meta.into()),
        cordoned: *cordoned,
        address: address.clone(),
        boot: boot.clone(),
        liveness: v1::Liveness::from(*liveness).into(),
        liveness_since_ms: liveness_since.as_millis(),
        inventory: Some(inventory.into()),
        conditions: each_to_wire(conditions),
        images: images.iter().map(|(digest, found)| (digest.to_string(), found.into())).collect(),
        orphans: each_to_wire(orphans),
        r#use: Some(used),
        holdings: Vec::new(),
        zone: zone.as_ref().map_or_default(Name::to_string),
        rack: rack.as_ref().map_or_default(Name::to_string),
        groups: groups.iter().map(Name::to_string).collect(),
        taints: taints.iter().map(v1::Taint::from).collect(),
        overcommit: Some(overcommit.into()),
        evictions: each_to_wire(evictions),
        failover: (*failover != HostFailover::default()).then(|| failover.into()),
    }
}

impl From<&Overcommit> for v1::Overcommit {
    fn from(overcommit: &Overcommit) -> Self {
        let Overcommit {
            cpu_percent: OvercommitPercent(cpu_percent),
            memory_percent: OvercommitPercent(memory_percent),
        } = *overcommit;
        Self { cpu_percent, memory_percent }
    }
}

impl From<&Eviction> for v1::Eviction {
    /// Without the VM's name, which the caller must add from the state.
    fn from(eviction: &Eviction) -> Self {
        let Eviction { vm, stamp: Stamp { incarnation, epoch }, resources, volumes, with_disk, has_ended: _ } =
            eviction;
        Self {
            vm: vm.to_string(),
            called: String::new(),
            incarnation: incarnation.0,
            epoch: epoch.0,
            threads: resources.exclusive_threads().collect::<ThreadSet>().to_string(),
            with_disk: *with_disk,
            volumes: volumes.iter().map(ToString::to_string).collect(),
        }
    }
}
