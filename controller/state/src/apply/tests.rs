//! Tests of each command: its effect, and each reason for a rejection.

mod accounts;
mod authorization;
mod ceph;
mod contested_volumes;
mod credentials;
mod drains;
mod failover;
mod host_admin;
mod hosts;
mod images;
mod invariants;
mod layers;
mod migrations;
mod network_objects;
mod networks;
mod orphans;
mod power;
mod prefixes;
mod projects;
mod reasons;
mod requests;
mod resize;
mod sealing;
mod secrets;
mod site_networks;
mod storage;
mod storage_histories;
mod time;
mod transactions;
mod vms;
mod volume_roles;
mod volumes;
mod web_sessions;

use berth_model::host::Liveness;
use berth_model::image::ImageRef;
use berth_model::testing::{IMAGE_SIZE, MachineShape, cluster_id, digest, host_uid, image_ref, name, vm_spec};
use berth_model::vm::{Guest, VmSpec};
use berth_model::{Bytes, Timestamp};

use crate::apply::apply;
use crate::cluster::Cluster;
use crate::command::{Batch, Body};
use crate::outcome::Rejection;
use crate::testing::{World, create_image_command, create_vm_command};

#[test]
fn bootstrap_runs_only_once() {
    let mut world = World::empty();
    let bootstrap = || Body::Bootstrap { cluster: cluster_id(), version: 1 };
    world.apply_ok(bootstrap());
    let info = world.cluster.info.unwrap();
    assert_eq!((info.id, info.version, info.created_at), (cluster_id(), 1, world.now));
    let types: Vec<_> = world.cluster.instance_types.keys().map(ToString::to_string).collect();
    assert_eq!(types, ["standard-2", "standard-4", "standard-8"]);
    assert_eq!(world.apply_rejected(bootstrap()), Rejection::AlreadyBootstrapped);
}

#[test]
fn commands_before_bootstrap_are_rejected() {
    let mut world = World::empty();
    assert_eq!(world.apply_rejected(create_image_command("tiny", 1)), Rejection::NotBootstrapped);
}

#[test]
fn command_needs_its_cluster_version() {
    let mut world = World::empty();
    world.apply_ok(Body::Bootstrap { cluster: cluster_id(), version: 0 });
    let refused = world.apply_rejected(create_image_command("tiny", 1));
    assert_eq!(
        refused,
        Rejection::NeedsClusterVersion { command: "CreateImage".into(), required_version: 1, current_version: 0 }
    );
}

#[test]
fn cluster_version_is_raised_and_never_lowered() {
    let mut world = World::empty();
    world.apply_ok(Body::Bootstrap { cluster: cluster_id(), version: 1 });
    world.apply_ok(Body::RaiseClusterVersion { version: 2 });
    assert_eq!(world.cluster.info.unwrap().version, 2);
    let raised = world.cluster.digest();
    for to in [0, 1, 2] {
        world.apply_ok(Body::RaiseClusterVersion { version: to });
        assert_eq!((world.cluster.info.unwrap().version, world.cluster.digest()), (2, raised), "to {to}");
    }
}

#[test]
fn duplicate_image_name_is_rejected() {
    let mut world = World::new();
    let refused = world.apply_rejected(create_image_command("tiny", 2));
    assert_eq!(refused, Rejection::NameTaken { kind: "image".into(), name: "tiny".into() });
}

#[test]
fn used_image_cannot_be_deleted() {
    let mut world = World::new();
    let delete = || Body::DeleteImage { name: name("tiny") };
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    assert_eq!(world.apply_rejected(delete()), Rejection::ImageInUse { name: name("tiny"), vm: "vm-1".into() });
    world.apply_ok(crate::testing::delete_vm_command(vm));
    world.apply_ok(create_image_command("drivers", 9));
    let media = vec![ImageRef { name: name("drivers"), sha256: digest(9), virtual_size: IMAGE_SIZE }];
    let guest = Guest { media, ..Guest::defaults() };
    world.add_vm(
        2,
        VmSpec { guest, image: ImageRef { name: name("other"), ..image_ref() }, ..vm_spec(1, Bytes::mib(64)) },
    );
    let refused = world.apply_rejected(Body::DeleteImage { name: name("drivers") });
    assert_eq!(refused, Rejection::ImageInUse { name: name("drivers"), vm: "vm-2".into() }, "a CD is in use too");
    world.apply_ok(delete());
    assert_eq!(world.apply_rejected(delete()), Rejection::NotFound { kind: "image".into(), name: "tiny".into() });
}

#[test]
fn entry_time_never_goes_back() {
    let mut world = World::new();
    let early = Timestamp::from_millis(world.now.as_millis() - 5000);
    apply(&mut world.cluster, &Batch { proposed_at: early, commands: Vec::new() });
    assert_eq!(world.cluster.last_entry_time, world.now);
    world.now = early;
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    assert!(world.current_vm(vm).meta.created_at > early);
}

#[test]
fn batch_answers_commands_in_order() {
    let mut world = World::new();
    let before = world.cluster.revision;
    let commands = [
        create_vm_command(1, vm_spec(1, Bytes::mib(64))),
        create_image_command("tiny", 2),
        create_image_command("other", 3),
    ]
    .map(|body| crate::command::Command { request: None, actor: berth_model::testing::operator_actor(), body });
    let (answers, changes) = apply(&mut world.cluster, &Batch { proposed_at: world.now, commands: commands.into() });
    let (one, two) = (before.next(), before.next().next());
    assert_eq!(answers.iter().map(|answer| answer.revision).collect::<Vec<_>>(), [one, one, two]);
    assert!(answers[0].result.is_ok() && answers[1].result.is_err() && answers[2].result.is_ok());
    assert_eq!(changes.iter().map(|change| change.revision).collect::<Vec<_>>(), [one, two]);
}

#[test]
fn liveness_changes_only_when_different() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(2).inventory());
    let before = world.cluster.revision;
    world.set_liveness(host, Liveness::Alive);
    assert_eq!(world.cluster.revision, before);
    world.now = world.now.plus(berth_model::Millis(500));
    world.set_liveness(host, Liveness::Suspect);
    let current = &world.cluster.hosts[&host];
    assert_eq!(
        (current.liveness, current.liveness_since, current.meta.revision),
        (Liveness::Suspect, world.now, before.next())
    );
    let unknown = host_uid(9);
    let refused = world.apply_rejected(Body::SetLiveness { host: unknown, liveness: Liveness::Lost });
    assert_eq!(refused, Rejection::NotFound { kind: "host".into(), name: unknown.to_string() });
}

#[test]
fn vm_list_continues_after_last_name() {
    let mut world = World::new();
    for number in [3, 1, 2] {
        world.add_vm(number, vm_spec(1, Bytes::mib(64)));
    }
    let names = |cluster: &Cluster, project: Option<&str>, after: Option<(&str, &str)>| -> Vec<String> {
        let project = project.map(name);
        let after = after.map(|(project, last)| (name(project), name(last)));
        cluster.vms_by_name(project.as_ref(), after.as_ref()).map(|vm| vm.meta.name.to_string()).collect()
    };
    assert_eq!(names(&world.cluster, None, None), ["vm-1", "vm-2", "vm-3"]);
    assert_eq!(names(&world.cluster, Some("default"), Some(("default", "vm-1"))), ["vm-2", "vm-3"]);
    assert!(names(&world.cluster, Some("other"), None).is_empty());
}

#[test]
fn implausible_count_from_host_is_limited() {
    assert_eq!((super::latest_request_count(5, 7), super::latest_request_count(7, 5)), (7, 7));
    assert!(super::latest_request_count(5, u64::MAX) < 1 << 33);
}
