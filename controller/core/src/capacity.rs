//! Answers questions about capacity: why a VM is placed where it is, how many more fit, and what the loss of a host
//! would mean.
//!
//! Answers come from the planner and one view of the state; nothing is stored between questions. On a large cluster
//! an answer takes from some tens of milliseconds to seconds, so callers ask on a separate thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::{Host, Liveness, ThreadId};
use berth_model::image::{ImageOnHost, ImageRef, Sha256Digest};
use berth_model::vm::Vm;
use berth_model::{Bytes, Meta, Name, Uid, VmUid};
use berth_planner::PlannerIndex;
use berth_state::Cluster;

pub use berth_planner::migration::forecast as forecast_migration;
pub use berth_planner::{
    Candidate, Explanation, FittingVms, HostCapacity, HostLossImpact, NumaNodeCapacity, Refusal, SpecChange, ThreadUse,
};

use crate::admit::{self, CreateVm};
use crate::error::Error;

/// Evaluates every host for a VM. The VM may be pending, not created yet, or placed; a placed one is treated as if it
/// were not.
pub fn explain_placement(view: &Cluster, vm: &Vm) -> Explanation {
    berth_planner::explain(view, &mut PlannerIndex::new(view), vm)
}

/// Counting stops at this number of VMs.
const MAX_COUNTED_VMS: u64 = 100_000;

/// Counts how many more VMs like the requested one fit. Its name does not matter. If it names no image, every host
/// counts as having it. If none fits, the result includes the reason of each host.
pub fn count_capacity(view: &Arc<Cluster>, request: &CreateVm) -> Result<(FittingVms, Option<Explanation>), Error> {
    let (project, spec) = admit::preview_spec(view, request)?;
    let view =
        if request.image.is_empty() { Arc::new(with_image_everywhere(view, &spec.image)) } else { Arc::clone(view) };
    let name = Name::default_project();
    let meta = Meta {
        labels: request.labels.clone(),
        ..Meta::new(project, name, Uid::from_bits(u128::MAX), view.last_entry_time)
    };
    let vm = Vm::new(meta, spec);
    let mut index = PlannerIndex::new(&view);
    let found = berth_planner::count_fitting_vms(&view, &mut index, &vm, MAX_COUNTED_VMS);
    let explanation = (found.total == 0).then(|| berth_planner::explain(&view, &mut index, &vm));
    Ok((found, explanation))
}

/// An image that no host has, for questions in which the image does not matter.
pub(crate) fn placeholder_image() -> ImageRef {
    ImageRef { name: Name::default_project(), sha256: Sha256Digest([0; 32]), virtual_size: Bytes::gib(1) }
}

fn with_image_everywhere(view: &Cluster, image: &ImageRef) -> Cluster {
    let mut view = view.clone();
    let hosts: Vec<Host> = view.hosts.values().map(|host| Host::clone(host)).collect();
    for mut host in hosts {
        host.images.insert(image.sha256, ImageOnHost::Verified { virtual_size: image.virtual_size });
        view.hosts.insert(host.uid(), Arc::new(host));
    }
    view
}

/// Free, booked and reserved resources of one host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostDetail {
    /// Capacity from the planner.
    pub capacity: HostCapacity,
    /// Why the host accepts no new VMs; none if it accepts them.
    pub closed_reason: Option<String>,
    /// Purpose of each thread that belongs to a VM, and `project/name` of that VM.
    pub threads: BTreeMap<ThreadId, (ThreadRole, String)>,
}

/// What a VM uses a thread for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThreadRole {
    Vcpu,
    /// QEMU's own threads or IOThreads.
    Dedicated,
    /// Nothing: the thread stays idle because the VM uses its siblings.
    Idle,
    /// Unknown: the thread belongs to an orphan, or to an evicted VM that the host has not reported gone.
    Held,
}

/// Capacity of these hosts, in the given order.
pub fn host_details<'a>(view: &Cluster, hosts: impl IntoIterator<Item = &'a Arc<Host>>) -> Vec<HostDetail> {
    let mut index = PlannerIndex::new(view);
    hosts
        .into_iter()
        .filter_map(|host| {
            let capacity = berth_planner::host_capacity(view, &mut index, host.uid())?;
            Some(HostDetail {
                closed_reason: closed_reason(host, &capacity),
                threads: thread_roles(view, &capacity),
                capacity,
            })
        })
        .collect()
}

fn closed_reason(host: &Host, capacity: &HostCapacity) -> Option<String> {
    if host.liveness != Liveness::Alive {
        Some(format!("it is {}: it sends no heartbeats", host.liveness))
    } else if host.spec.cordoned {
        Some("it is cordoned".into())
    } else if host.failed_condition(Host::MEMORY_CONDITION).is_some() {
        Some("its guests need more memory than is booked for them".into())
    } else {
        capacity.overbooked_reason.as_ref().map(|explanation| format!("it is overbooked: {explanation}"))
    }
}

fn thread_roles(view: &Cluster, capacity: &HostCapacity) -> BTreeMap<ThreadId, (ThreadRole, String)> {
    let mut parts = BTreeMap::new();
    for (thread, used) in capacity.nodes.iter().flat_map(|node| &node.threads) {
        if let ThreadUse::Exclusive(vm) = used {
            parts.insert(thread.id, thread_role(view, *vm, thread.id, &capacity.host));
        }
    }
    parts
}

fn thread_role(view: &Cluster, vm: VmUid, thread: ThreadId, host: &Name) -> (ThreadRole, String) {
    let Some(vm) = view.vms.get(&vm) else { return (ThreadRole::Held, String::new()) };
    let label = format!("{}/{}", vm.meta.project, vm.meta.name);
    let host_uid = view.host_by_name(host).map(|host| host.uid());
    let role = match vm.assignment.as_ref().filter(|assignment| Some(assignment.host) == host_uid) {
        Some(assignment) if assignment.resources.vcpus.contains(&thread) => ThreadRole::Vcpu,
        Some(assignment) if assignment.resources.dedicated.contains(thread) => ThreadRole::Dedicated,
        Some(assignment) if assignment.resources.idle.contains(thread) => ThreadRole::Idle,
        Some(_) | None => ThreadRole::Held,
    };
    (role, label)
}

/// The effect of losing each host, in the order of host names.
pub fn simulate_host_losses(view: &Cluster) -> Vec<HostLossImpact> {
    berth_planner::simulate_each_host_loss(view, &mut PlannerIndex::new(view))
}

/// Name in the API of the spec field that a change affects.
pub const fn changed_field(change: &SpecChange) -> &'static str {
    match change {
        SpecChange::Memory { .. } => "memory_bytes",
        SpecChange::Cpus { .. } => "cpus",
        SpecChange::AnyHostLabels => "rules.hosts",
        SpecChange::AnyHostGroup => "rules.host_group",
        SpecChange::WithoutAffinity(_) => "rules.affinity",
        SpecChange::SoftSpread(_) => "rules.spread",
        SpecChange::Tolerate(_) => "rules.tolerations",
        SpecChange::Devices { .. } => "devices",
        SpecChange::Smt { .. } => "tuning.smt",
        SpecChange::SeveralNumaNodes => "tuning.numa",
        SpecChange::SharedEmulator => "tuning.dedicated_emulator",
        SpecChange::Iothreads { .. } => "tuning.dedicated_iothreads",
        SpecChange::Pages { .. } => "tuning.pages",
    }
}

#[cfg(test)]
mod tests;
