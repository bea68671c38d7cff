//! A small cluster for tests. All invariants are checked after each command.

pub mod ceph;
pub mod drain;
pub mod failover;
pub mod migration;
pub mod network;
pub mod storage;

use std::collections::BTreeMap;

use berth_model::host::{Inventory, Liveness};
use berth_model::image::ImageSpec;
use berth_model::project::QuotaResource;
use berth_model::session::{Report, VmReport};
use berth_model::testing::{
    self, NOW, cluster_id, digest, full_report, host_uid, image_uid, name, operator_actor, vm_uid, volume_uid,
};
use berth_model::vm::{Assignment, DomainState, Observed, Resources, Vm, VmSpec};
use berth_model::{Actor, ActorRole, BootId, Bytes, Epoch, HostUid, Name, RequestId, Revision, Timestamp, VmUid};

use crate::access;
use crate::apply::apply;
use crate::cluster::Cluster;
use crate::command::{Batch, Body, Command, HostFacts, Precondition};
use crate::invariants::check_invariants;
use crate::outcome::{Change, CommandAnswer, Outcome, Rejection};

/// Actor for a command: an operator, unless only controllers send it.
pub fn actor_for(cluster: &Cluster, body: &Body) -> Actor {
    let operator = operator_actor();
    match access::authorise_command(cluster, &operator, body) {
        Err(Rejection::InternalCommand { .. }) => Actor { role: ActorRole::Controller, name: "leader".into() },
        Ok(()) | Err(_) => operator,
    }
}

/// A cluster, its clock, and everything that has changed.
#[derive(Clone, Debug)]
pub struct World {
    pub cluster: Cluster,
    /// Clock of the proposer.
    pub now: Timestamp,
    pub changes: Vec<Change>,
}

impl Default for World {
    fn default() -> Self {
        Self::new()
    }
}

impl World {
    /// A cluster before its bootstrap.
    pub fn empty() -> Self {
        Self { cluster: Cluster::default(), now: NOW, changes: Vec::new() }
    }

    /// A new cluster with the image of `berth_model::testing::image_ref`.
    pub fn new() -> Self {
        Self::with_version(Cluster::NEWEST_VERSION)
    }

    /// The same with this cluster version.
    pub fn with_version(version: u32) -> Self {
        let mut world = Self::empty();
        world.apply_ok(Body::Bootstrap { cluster: cluster_id(), version });
        world.apply_ok(create_image_command("tiny", 1));
        world
    }

    /// Lets time pass with right clocks.
    pub fn pass_time(&mut self, span: berth_model::Millis) {
        self.now = self.now.plus(span);
        if self.cluster.checks_time() {
            (self.cluster.time.checked_at, self.cluster.time.confirmed_at) = (self.now, self.now);
        }
    }

    /// Applies a command, as part of a request if there is one.
    pub fn apply_command(&mut self, request: Option<(RequestId, [u8; 32])>, actor: Actor, body: Body) -> CommandAnswer {
        let batch = Batch { proposed_at: self.now, commands: vec![Command { request, actor, body }] };
        let (mut answers, changes) = apply(&mut self.cluster, &batch);
        self.changes.extend(changes);
        let broken = crate::table::uncounted(|| check_invariants(&self.cluster));
        assert!(broken.is_empty(), "after {batch:?}: {broken:?}");
        answers.pop().expect("one command has one answer")
    }

    pub fn apply(&mut self, body: Body) -> Result<Outcome, Rejection> {
        let actor = actor_for(&self.cluster, &body);
        self.apply_command(None, actor, body).result
    }

    /// Applies a command that must succeed, and returns the revision after it.
    pub fn apply_ok(&mut self, body: Body) -> Revision {
        let shown = format!("{body:?}");
        if let Err(rejection) = self.apply(body) {
            panic!("{shown} was rejected: {rejection}");
        }
        self.cluster.revision
    }

    /// Applies a command that must be rejected and change nothing.
    pub fn apply_rejected(&mut self, body: Body) -> Rejection {
        let (mut before, shown) = (self.cluster.clone(), format!("{body:?}"));
        let refused = self.apply(body).expect_err(&shown);
        before.last_entry_time = self.cluster.last_entry_time;
        assert!(before == self.cluster, "{shown} was rejected, but changed something");
        refused
    }

    /// Adds host number `number`.
    pub fn add_host(&mut self, number: u32, inventory: Inventory) -> HostUid {
        self.apply_ok(report_host_command(number, full_report(inventory)));
        host_uid(u128::from(number))
    }

    /// Creates VM number `number`.
    pub fn add_vm(&mut self, number: u32, spec: VmSpec) -> VmUid {
        self.apply_ok(create_vm_command(number, spec));
        vm_uid(u128::from(number))
    }

    /// Assigns these threads, and memory on this node, to a VM. Returns the epoch.
    pub fn assign(&mut self, vm: VmUid, host: HostUid, vcpus: impl IntoIterator<Item = u32>, node: u32) -> Epoch {
        let resources = self.resources_on_host(vm, host, vcpus, node);
        Epoch(self.apply_ok(self.assign_command(vm, host, resources)).0)
    }

    /// Resources that [`World::assign`] assigns.
    pub fn resources_on_host(
        &self,
        vm: VmUid,
        host: HostUid,
        vcpus: impl IntoIterator<Item = u32>,
        node: u32,
    ) -> Resources {
        testing::resources(&self.cluster.hosts[&host].inventory, &self.cluster.vms[&vm].spec, vcpus, node)
    }

    /// Command that assigns these resources to a VM.
    pub fn assign_command(&self, vm: VmUid, host: HostUid, resources: Resources) -> Body {
        Body::Assign { vm, generation: self.cluster.vms[&vm].meta.generation, host, resources }
    }

    pub fn current_vm(&self, vm: VmUid) -> &Vm {
        &self.cluster.vms[&vm]
    }

    pub fn current_assignment(&self, vm: VmUid) -> &Assignment {
        self.current_vm(vm).assignment.as_ref().expect("the VM is placed")
    }

    /// Host number `host` reports this state of a VM, and has received all requests for it.
    pub fn report_vm_state(&mut self, host: u32, vm: VmUid, state: DomainState) {
        let Vm { restart_count, plug_count, .. } = *self.current_vm(vm);
        let observed = testing::observed(self.current_assignment(vm).epoch, state);
        let report = VmReport::Seen(Observed { restart_count, plug_count, ..observed });
        self.apply_ok(report_host_command(host, Report { number: 2, vms: vec![(vm, report)], ..Report::default() }));
    }

    pub fn set_liveness(&mut self, host: HostUid, liveness: Liveness) {
        self.apply_ok(Body::SetLiveness { host, liveness });
    }
}

/// Facts of host number `number`, which is named `h` and its number.
pub fn host_facts(number: u32) -> HostFacts {
    HostFacts {
        uid: host_uid(u128::from(number)),
        name: name(&format!("h{number}")),
        address: format!("10.0.0.{number}:7443"),
        boot_id: BootId("boot-1".into()),
    }
}

/// Report of host number `number`.
pub fn report_host_command(number: u32, report: Report) -> Body {
    Body::ReportHost { facts: host_facts(number), report: Box::new(report) }
}

/// Host number `number` reports one condition, which holds if it has no `failure`, the reason.
pub fn report_condition_command(number: u32, kind: &str, failure: Option<&str>) -> Body {
    let condition = berth_model::Condition {
        kind: kind.into(),
        status: berth_model::ConditionStatus::from_bool(failure.is_none()),
        reason: failure.unwrap_or("Works").into(),
        message: failure.unwrap_or_default().into(),
        since: testing::NOW,
    };
    report_host_command(number, Report { number: 2, conditions: Some(vec![condition]), ..Report::default() })
}

/// Command that creates a project with a quota.
pub fn create_project_command(object_name: &str, quota: impl IntoIterator<Item = (QuotaResource, u64)>) -> Body {
    let quota = quota.into_iter().collect();
    Body::CreateProject {
        uid: object_name.parse().expect("a short name is also a valid UID"),
        name: name(object_name),
        labels: BTreeMap::new(),
        quota,
    }
}

/// Command that creates VM number `number`, named `vm-` and its number.
pub fn create_vm_command(number: u32, spec: VmSpec) -> Body {
    Body::CreateVm {
        uid: vm_uid(u128::from(number)),
        project: Name::default_project(),
        name: name(&format!("vm-{number}")),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        spec: Box::new(spec),
    }
}

/// Command that creates an empty volume, named `data-` and its number.
pub fn create_volume_command(number: u32, size: Bytes) -> Body {
    Body::CreateVolume {
        uid: volume_uid(u128::from(number)),
        project: Name::default_project(),
        name: name(&format!("data-{number}")),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        spec: testing::empty_volume_spec(size),
    }
}

/// Command that creates an image with the digest of this number.
pub fn create_image_command(object_name: &str, number: u8) -> Body {
    Body::CreateImage {
        uid: image_uid(u128::from(number)),
        name: name(object_name),
        labels: BTreeMap::new(),
        spec: ImageSpec { sha256: digest(number), virtual_size: testing::IMAGE_SIZE },
    }
}

/// Command that deletes a VM, whatever its revision.
pub fn delete_vm_command(vm: VmUid) -> Body {
    Body::DeleteVm { vm, expect: Precondition::default() }
}

/// Copy of a state in which one VM is changed, with its bookings, but without a command.
pub fn with_changed_vm(view: &Cluster, vm: VmUid, change: impl FnOnce(&mut Vm)) -> Cluster {
    let mut other = view.clone();
    let before = std::sync::Arc::clone(&other.vms[&vm]);
    let mut after = Vm::clone(&before);
    change(&mut after);
    let after = std::sync::Arc::new(after);
    other.vms.insert(vm, std::sync::Arc::clone(&after));
    other.index_vm(Some(&before), Some(&after));
    other
}

/// Like [`inject_vm`], for a host.
pub fn inject_host(cluster: &mut Cluster, command: &Command, host: berth_model::host::Host) {
    let mut changes = Vec::new();
    cluster.put_host(&mut changes, host);
    crate::history::update_derived_state(cluster, command, cluster.last_entry_time, &changes);
}

/// Stores a VM as no command would, for injected bugs that the checks must find. The history attributes it to
/// `command`.
pub fn inject_vm(cluster: &mut Cluster, command: &Command, build: impl FnOnce(Revision) -> Vm) -> Vec<Change> {
    let mut changes = Vec::new();
    cluster.put_vm(&mut changes, build);
    crate::history::update_derived_state(cluster, command, cluster.last_entry_time, &changes);
    changes
}
