//! Projects and their quotas.

use std::collections::BTreeMap;

use berth_model::project::QuotaResource;
use berth_model::testing::{name, network_uid, vm_spec, volume_uid};
use berth_model::vm::{NicSpec, VmSpec};
use berth_model::{Bytes, Meta, Name};

use crate::command::{Body, LabelChanges, NewNetwork, Precondition};
use crate::outcome::Rejection;
use crate::testing::{World, create_project_command, create_vm_command, create_volume_command, delete_vm_command};

const ANY_REVISION: Precondition = Precondition { revision: None };

fn set_quota(quota: impl IntoIterator<Item = (QuotaResource, Option<u64>)>) -> Body {
    Body::UpdateProject {
        name: Name::default_project(),
        quota: quota.into_iter().collect(),
        labels: LabelChanges::default(),
        expect: ANY_REVISION,
    }
}

fn small_vm_spec() -> VmSpec {
    VmSpec { disk_size: Bytes::gib(1), ..vm_spec(1, Bytes::mib(64)) }
}

fn create_network() -> Body {
    let network = NewNetwork {
        uid: network_uid(1),
        project: Name::default_project(),
        name: name("lan"),
        labels: BTreeMap::new(),
        v4: None,
        v6: None,
        dns: berth_model::network::DnsConfig::default(),
        mtu: None,
        transport: berth_model::network::Transport::Overlay,
    };
    Body::CreateNetwork { network: Box::new(network) }
}

#[test]
fn requests_beyond_quota_are_rejected() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    world.apply_ok(create_volume_command(1, Bytes::gib(1)));
    let usage = world.cluster.usage(&Name::default_project());
    assert_eq!((usage.amount_of(QuotaResource::Vms), usage.amount_of(QuotaResource::Storage)), (1, Bytes::gib(2).0));

    // The quotas are exactly what is in use, so each of these commands exceeds one.
    world.apply_ok(set_quota(QuotaResource::ALL.map(|resource| (resource, Some(usage.amount_of(resource))))));
    let spec = |change: fn(&mut VmSpec)| {
        let mut spec = small_vm_spec();
        change(&mut spec);
        Body::SetSpec { vm, spec: Box::new(spec), expect: ANY_REVISION }
    };
    let grow =
        Body::UpdateVolume { volume: volume_uid(1), size: Some(Bytes::gib(2)), limits: None, expect: ANY_REVISION };
    for (too_much, expected) in [
        (create_vm_command(2, small_vm_spec()), QuotaResource::Vms),
        (spec(|spec| spec.cpus = 2), QuotaResource::Cpus),
        (spec(|spec| spec.memory = Bytes::mib(128)), QuotaResource::Memory),
        (spec(|spec| spec.disk_size = Bytes::gib(2)), QuotaResource::Storage),
        (Body::AttachNic { vm, nic: NicSpec::in_default_network(), expect: ANY_REVISION }, QuotaResource::Nics),
        (create_volume_command(2, Bytes::mib(1)), QuotaResource::Volumes),
        (grow, QuotaResource::Storage),
        (create_network(), QuotaResource::Networks),
    ] {
        let refused = world.apply_rejected(too_much);
        assert!(
            matches!(refused, Rejection::QuotaExceeded { quantity: resource, .. } if resource == expected),
            "{expected}: {refused}"
        );
    }

    // Everything that needs no more than before succeeds.
    world.apply_ok(Body::DeleteVolume { volume: volume_uid(1), expect: ANY_REVISION });
    world.apply_ok(create_volume_command(2, Bytes::mib(1)));
    world.apply_ok(delete_vm_command(vm));
    world.apply_ok(create_vm_command(2, small_vm_spec()));
    world.apply_ok(set_quota([(QuotaResource::Vms, None)]));
    let message = world.apply_rejected(create_vm_command(3, small_vm_spec())).to_string();
    assert_eq!(message, "project \"default\" has a quota of 1 for cpus; it uses 1, and this takes 1 more");
}

#[test]
fn empty_project_is_deleted_with_its_networks() {
    let mut world = World::new();
    let missing = Rejection::ProjectNotFound { name: name("shop") };
    let delete = |object_name: &str| Body::DeleteProject { name: name(object_name), expect: ANY_REVISION };
    let create = |number| {
        let Body::CreateVm { uid, name: object_name, labels, annotations, spec, .. } =
            create_vm_command(number, VmSpec { nics: vec![NicSpec::in_default_network()], ..small_vm_spec() })
        else {
            unreachable!()
        };
        Body::CreateVm { uid, project: name("shop"), name: object_name, labels, annotations, spec }
    };
    assert_eq!(world.apply_rejected(create(1)), missing);
    assert_eq!(world.apply_rejected(delete("shop")), missing);
    world.apply_ok(create_project_command("shop", []));
    let taken = Rejection::NameTaken { kind: "project".into(), name: "shop".into() };
    assert_eq!(world.apply_rejected(create_project_command("shop", [])), taken);
    world.apply_ok(create(1));
    let in_use = Rejection::ProjectInUse { name: name("shop"), contents: "vms: 1".into() };
    assert_eq!(world.apply_rejected(delete("shop")), in_use);
    let vm = world.cluster.vm_by_name(&name("shop"), &name("vm-1")).unwrap().uid();
    world.apply_ok(delete_vm_command(vm));
    assert_eq!(world.cluster.networks.len(), 1);
    world.apply_ok(delete("shop"));
    assert!(world.cluster.networks.is_empty());
    let built_in = Rejection::BuiltIn { kind: "project".into(), name: "default".into() };
    assert_eq!(world.apply_rejected(delete("default")), built_in);
}

fn change_labels(set: BTreeMap<String, String>, remove: &[&str]) -> Body {
    let labels = LabelChanges { set, remove: remove.iter().map(|&key| key.into()).collect() };
    Body::UpdateProject { name: Name::default_project(), quota: BTreeMap::new(), labels, expect: ANY_REVISION }
}

#[test]
fn labels_of_a_project_change_from_version_3_on() {
    let mut world = World::with_version(2);
    let set = change_labels([("team".into(), "ops".into()), ("tier".into(), "1".into())].into(), &[]);
    assert!(matches!(world.apply_rejected(set.clone()), Rejection::NeedsClusterVersion { required_version: 3, .. }));
    world.apply_ok(set_quota([(QuotaResource::Vms, Some(3))]));
    let before = world.cluster.projects[&Name::default_project()].clone();

    world.apply_ok(Body::RaiseClusterVersion { version: 3 });
    let revision = world.apply_ok(set.clone());
    assert_eq!(world.apply_ok(set), revision, "the same labels are no change");
    world.apply_ok(change_labels(BTreeMap::new(), &["tier", "absent"]));
    let after = &world.cluster.projects[&Name::default_project()];
    assert_eq!(after.meta.labels, [("team".into(), "ops".into())].into());
    assert_eq!((&after.quota, after.meta.generation), (&before.quota, before.meta.generation));
}

#[test]
fn too_many_labels_of_a_project_are_rejected() {
    let labels = (0..=Meta::MAX_LABELS).map(|number| (format!("key{number}"), String::new())).collect();
    assert!(matches!(World::new().apply_rejected(change_labels(labels, &[])), Rejection::TooManyLabels { .. }));
}
