//! A controller in memory, with some objects in its cluster.

use std::sync::LazyLock;

use berth_control::in_memory::TestController;
use berth_model::Bytes;
use berth_model::host::Orphan;
use berth_model::project::QuotaResource;
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, observed, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{DomainState, NicSpec, VmSpec};
use berth_model::volume::DiskBus;
use berth_state::testing::{World, create_project_command, create_volume_command, report_host_command};
use berth_state::{Body, Cluster, Precondition};

/// A host with two VMs, one of them running with a volume; an orphan; and a project with a quota.
pub(crate) static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| {
    let mut world = World::new();
    let host = world.add_host(
        1,
        MachineShape { numa_nodes: 2, threads_per_core: 2, reserved_cores: 1, ..MachineShape::with_cores(4) }
            .inventory(),
    );
    world.apply_ok(create_volume_command(1, Bytes::gib(1)));
    world.apply_ok(create_volume_command(2, Bytes::gib(2)));
    let spec = VmSpec { nics: vec![NicSpec::in_default_network()], ..vm_spec(2, Bytes::mib(256)) };
    let vm = world.add_vm(1, spec);
    let (volume, expect) = (volume_uid(1), Precondition::default());
    world.apply_ok(Body::AttachDisk { vm, volume, bus: DiskBus::Virtio, read_only: false, serial: None, expect });
    let epoch = world.assign(vm, host, [2, 3], 0);
    world.add_vm(2, vm_spec(1, Bytes::mib(128)));
    let vms = vec![(vm, VmReport::Seen(observed(epoch, DomainState::Running)))];
    let orphans = Some(vec![Orphan::new(vm_uid(9), "default/lost".into(), true)]);
    world.apply_ok(report_host_command(1, Report { number: 2, vms, orphans, ..Report::default() }));
    world.apply_ok(create_project_command("shop", [(QuotaResource::Vms, 2)]));
    world.cluster
});

pub(crate) fn new_controller() -> TestController {
    TestController::new(&CLUSTER, |_, _| {})
}

/// Runs a request to the controller until it ends. Requests here never wait for anything external.
pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().expect("the runtime can be created");
    }
    RUNTIME.with(|runtime| runtime.block_on(future))
}
