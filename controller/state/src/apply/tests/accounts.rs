//! Access control: accounts, roles and rights.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::access::{Grant, Right};
use berth_model::network::DnsConfig;
use berth_model::testing::{host_uid, name, network_uid, operator_actor, vm_spec, volume_uid};
use berth_model::vm::{DeviceDemand, NicSpec, RunStrategy, VmSpec};
use berth_model::volume::DiskBus;
use berth_model::{Actor, ActorRole, Bytes, Millis, Name};

use crate::access;
use crate::cluster::Cluster;
use crate::command::{Body, NewNetwork, Precondition};
use crate::history::{self, ObjectKind, Query};
use crate::outcome::Rejection;
use crate::record::every_body;
use crate::testing::{World, create_project_command, create_vm_command, create_volume_command, delete_vm_command};

const ANY_REVISION: Precondition = Precondition { revision: None };

pub(super) fn grant(role: &str, project: Option<&str>) -> Grant {
    Grant { role: name(role), project: project.map(name) }
}

pub(super) fn create_account(object_name: &str, grants: impl IntoIterator<Item = Grant>) -> Body {
    Body::CreateAccount {
        uid: object_name.parse().unwrap(),
        name: name(object_name),
        labels: BTreeMap::new(),
        grants: grants.into_iter().collect(),
    }
}

pub(super) fn grant_role(object_name: &str, grant: Grant) -> Body {
    Body::UpdateAccount {
        name: name(object_name),
        add_grants: [grant].into(),
        remove_grants: BTreeSet::new(),
        expect: ANY_REVISION,
    }
}

fn revoke_role(object_name: &str, grant: Grant) -> Body {
    Body::UpdateAccount {
        name: name(object_name),
        add_grants: BTreeSet::new(),
        remove_grants: [grant].into(),
        expect: ANY_REVISION,
    }
}

pub(super) fn create_role(object_name: &str, rights: &[Right]) -> Body {
    Body::CreateRole {
        uid: object_name.parse().unwrap(),
        name: name(object_name),
        rights: rights.iter().copied().collect(),
    }
}

pub(super) fn operator_bo() -> Actor {
    Actor { name: "bo".into(), ..operator_actor() }
}

/// A cluster with accounts: the operator of the tests may do everything, and bo has these roles.
pub(super) fn world_with_accounts(grants: impl IntoIterator<Item = Grant>) -> World {
    let mut world = World::new();
    world.apply_ok(create_project_command("shop", []));
    world.apply_ok(create_account(&operator_actor().name, [grant("cluster-admin", None)]));
    world.apply_ok(create_account("bo", grants));
    world
}

/// Rejection of a command that bo sends. It must change nothing.
pub(super) fn rejection_for_bo(world: &mut World, body: Body) -> Rejection {
    let (mut before, shown) = (world.cluster.clone(), format!("{body:?}"));
    let refused = world.apply_command(None, operator_bo(), body).result.expect_err(&shown);
    before.last_entry_time = world.cluster.last_entry_time;
    assert!(before == world.cluster, "{shown} was rejected, but changed something");
    refused
}

pub(super) fn is_missing_right(refused: &Rejection, right: Right) -> bool {
    matches!(refused, Rejection::PermissionDenied { actor: denied_actor, right: denied_right, .. } if denied_actor == "operator/bo" && denied_right == right.name())
}

#[test]
fn first_account_must_be_own_admin() {
    let mut world = World::new();
    let ada = operator_actor().name;
    assert!(world.apply_command(None, operator_bo(), create_project_command("early", [])).result.is_ok());
    for locks_out in
        [create_account("bo", [grant("cluster-admin", None)]), create_account(&ada, [grant("admin", None)])]
    {
        assert_eq!(world.apply_rejected(locks_out), Rejection::FirstAccountNotAdmin { name: ada.clone() });
    }
    world.apply_ok(create_account(&ada, [grant("cluster-admin", None)]));
    let refused = rejection_for_bo(&mut world, create_project_command("late", []));
    assert!(is_missing_right(&refused, Right::ProjectCreate), "{refused}");
    assert_eq!(
        world.apply_rejected(revoke_role(&ada, grant("cluster-admin", None))),
        Rejection::LastAdmin { name: ada.clone() }
    );
    let delete = |object_name: &str| Body::DeleteAccount { name: name(object_name), expect: ANY_REVISION };
    assert_eq!(world.apply_rejected(delete(&ada)), Rejection::LastAdmin { name: ada.clone() });
    world.apply_ok(create_account("bo", [grant("cluster-admin", None)]));
    world.apply_ok(delete(&ada));
    assert!(world.apply_command(None, operator_bo(), create_project_command("late", [])).result.is_ok());
}

#[test]
fn project_role_grants_nothing_elsewhere() {
    let mut world = world_with_accounts([grant("admin", Some("shop"))]);
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let refused = rejection_for_bo(&mut world, delete_vm_command(vm));
    assert!(is_missing_right(&refused, Right::VmDelete), "{refused}");
    let host = host_uid(1);
    assert!(is_missing_right(
        &rejection_for_bo(&mut world, Body::ConfirmDead { host, expect: ANY_REVISION }),
        Right::HostConfirmDead
    ));
    let Body::CreateVm { uid, labels, annotations, spec, name, .. } = create_vm_command(2, vm_spec(1, Bytes::mib(64)))
    else {
        unreachable!("it creates a VM")
    };
    let project = "shop".parse().unwrap();
    let own = Body::CreateVm { uid, project, name, labels, annotations, spec };
    world.apply_command(None, operator_bo(), own).result.unwrap();
    world.apply_command(None, operator_bo(), delete_vm_command(uid)).result.unwrap();
}

#[test]
fn callers_cannot_grant_rights_they_lack() {
    let mut world = world_with_accounts([grant("admin", Some("shop"))]);
    world.apply_ok(create_role("reader", &[Right::VmRead, Right::HostRead]));
    world.apply_ok(create_account("cy", []));
    world.apply_command(None, operator_bo(), grant_role("cy", grant("operator", Some("shop")))).result.unwrap();
    world.apply_command(None, operator_bo(), revoke_role("cy", grant("operator", Some("shop")))).result.unwrap();
    // Rights that concern the cluster have no effect in a project, so they need not be held to grant the role there.
    world.apply_command(None, operator_bo(), grant_role("cy", grant("reader", Some("shop")))).result.unwrap();
    for (beyond, right) in [
        (grant_role("cy", grant("viewer", Some("default"))), Right::MemberUpdate),
        (grant_role("cy", grant("viewer", None)), Right::AccountUpdate),
        (grant_role("bo", grant("cluster-admin", None)), Right::AccountUpdate),
        (create_account("di", []), Right::AccountUpdate),
        (create_role("more", &[Right::VmRead]), Right::AccountUpdate),
    ] {
        let refused = rejection_for_bo(&mut world, beyond);
        assert!(is_missing_right(&refused, right), "{refused}");
    }
    // The right to create accounts does not permit creating administrators.
    world.apply_ok(create_role("clerk", &[Right::AccountUpdate, Right::AccountRead]));
    world.apply_ok(grant_role("bo", grant("clerk", None)));
    let refused = rejection_for_bo(&mut world, create_account("di", [grant("cluster-admin", None)]));
    assert!(matches!(refused, Rejection::PermissionDenied { .. }), "{refused}");
    let more =
        Body::UpdateRole { name: name("clerk"), rights: Right::ALL.iter().copied().collect(), expect: ANY_REVISION };
    assert!(matches!(rejection_for_bo(&mut world, more), Rejection::PermissionDenied { .. }));
    for grant in [grant("cluster-admin", None), grant("operator", Some("default"))] {
        let refused = rejection_for_bo(&mut world, grant_role("bo", grant));
        assert!(matches!(refused, Rejection::PermissionDenied { .. }), "{refused}");
    }
    world.apply_command(None, operator_bo(), create_account("di", [grant("clerk", None)])).result.unwrap();
    // The right to change members of a project does not permit making them its administrators.
    world.apply_ok(create_role("host", &[Right::MemberUpdate, Right::VmRead]));
    world.apply_ok(create_account("ed", [grant("host", Some("shop"))]));
    let ed = Actor { name: "ed".into(), ..operator_actor() };
    let refused = world.apply_command(None, ed, grant_role("ed", grant("admin", Some("shop")))).result;
    assert!(matches!(refused, Err(Rejection::PermissionDenied { .. })), "{refused:?}");
    // A right that concerns the cluster has no effect if its role was granted in a project, whichever project is asked
    // for.
    assert!(!world.cluster.is_allowed(&operator_bo(), Right::HostRead, Some(&name("shop"))));
    world.apply_ok(grant_role("bo", grant("reader", Some("shop"))));
    assert!(!world.cluster.is_allowed(&operator_bo(), Right::HostRead, Some(&name("shop"))));
}

#[test]
fn attached_resources_need_their_use_right() {
    let all_but_uses = [Right::VmRead, Right::VmCreate, Right::VmUpdate, Right::VmPower];
    let mut world = world_with_accounts([]);
    world.apply_ok(create_role("starter", &all_but_uses));
    world.apply_ok(grant_role("bo", grant("starter", Some("default"))));
    let plain = VmSpec { nics: Vec::new(), ..vm_spec(1, Bytes::mib(64)) };
    let vm = world.add_vm(1, plain.clone());
    world.apply_ok(create_volume_command(1, Bytes::gib(1)));
    let with_nic = VmSpec { nics: vec![NicSpec::in_default_network()], ..plain.clone() };
    let device = DeviceDemand { kind: "8086:1572".parse().unwrap(), count: 1 };
    let with_device = VmSpec { devices: vec![device], ..plain.clone() };
    let spec = |spec: &VmSpec| Body::SetSpec { vm, spec: Box::new(spec.clone()), expect: ANY_REVISION };
    let disk = Body::AttachDisk {
        vm,
        volume: volume_uid(1),
        bus: DiskBus::Virtio,
        read_only: true,
        serial: None,
        expect: ANY_REVISION,
    };
    for (command, right) in [
        (create_vm_command(2, with_nic.clone()), Right::NetworkUse),
        (spec(&with_nic), Right::NetworkUse),
        (Body::AttachNic { vm, nic: NicSpec::in_default_network(), expect: ANY_REVISION }, Right::NetworkUse),
        (create_vm_command(2, with_device.clone()), Right::DeviceUse),
        (spec(&with_device), Right::DeviceUse),
        (disk, Right::VolumeUse),
    ] {
        let refused = rejection_for_bo(&mut world, command);
        assert!(is_missing_right(&refused, right), "{refused}");
    }
    // Resources that the VM already had need no right.
    world.apply_ok(spec(&with_nic));
    let cpus = VmSpec { cpus: 2, ..with_nic };
    world.apply_command(None, operator_bo(), spec(&cpus)).result.unwrap();
}

#[test]
fn host_may_only_report_about_itself() {
    let mut world = World::new();
    for number in [1, 2] {
        world.add_host(number, berth_model::testing::MachineShape::with_cores(2).inventory());
    }
    let host = |object_name: &str| Actor { role: ActorRole::Host, name: object_name.into() };
    let may = |cluster: &Cluster, actor: &Actor, body: &Body| access::authorise_command(cluster, actor, body).is_ok();
    let (mut own, mut others) = (0, 0);
    // A joining actor sends a token, which determines its identity.
    for body in every_body().into_iter().filter(|body| !matches!(body, Body::Join { .. })) {
        let is_host_command = matches!(body, Body::ReportHost { .. } | Body::NoteHoldings { .. });
        assert_eq!(may(&world.cluster, &host("h1"), &body), is_host_command, "{body:?}");
        assert!(!may(&world.cluster, &host("h2"), &body), "{body:?}");
        assert!(!is_host_command || !may(&world.cluster, &operator_actor(), &body), "{body:?}");
        own += usize::from(is_host_command);
        others += usize::from(!is_host_command);
    }
    assert!(own > 1 && others > 40, "{own} and {others}: the samples say little");
}

#[test]
fn deleted_project_revokes_its_grants() {
    let mut world = world_with_accounts([grant("admin", Some("shop")), grant("viewer", None)]);
    world.apply_ok(Body::DeleteProject { name: name("shop"), expect: ANY_REVISION });
    let grants = |world: &World| world.cluster.accounts[&name("bo")].grants.clone();
    assert_eq!(grants(&world), [grant("viewer", None)].into());
    world.apply_ok(create_project_command("shop", []));
    assert!(
        !world.cluster.is_allowed(&operator_bo(), Right::VmCreate, Some(&name("shop"))),
        "another project of the same name"
    );
    let nowhere = world.apply_rejected(grant_role("bo", grant("viewer", Some("gone"))));
    assert_eq!(nowhere, Rejection::ProjectNotFound { name: name("gone") });
}

#[test]
fn used_and_built_in_roles_cannot_be_deleted() {
    let mut world = world_with_accounts([]);
    let delete = |object_name: &str| Body::DeleteRole { name: name(object_name), expect: ANY_REVISION };
    world.apply_ok(create_role("starter", &[Right::VmPower]));
    world.apply_ok(grant_role("bo", grant("starter", None)));
    let in_use = Rejection::RoleInUse { name: name("starter"), account: name("bo") };
    assert_eq!(world.apply_rejected(delete("starter")), in_use);
    let less = Body::UpdateRole { name: name("starter"), rights: [Right::VmRead].into(), expect: ANY_REVISION };
    world.apply_ok(less);
    assert!(
        !world.cluster.is_allowed(&operator_bo(), Right::VmPower, None)
            && world.cluster.is_allowed(&operator_bo(), Right::VmRead, None)
    );
    world.apply_ok(revoke_role("bo", grant("starter", None)));
    world.apply_ok(delete("starter"));
    assert!(matches!(world.apply_rejected(delete("viewer")), Rejection::BuiltIn { .. }));
    assert!(matches!(world.apply_rejected(create_role("viewer", &[Right::VmRead])), Rejection::NameTaken { .. }));
    assert!(matches!(world.apply_rejected(grant_role("bo", grant("starter", None))), Rejection::NotFound { .. }));
}

#[test]
fn changing_run_strategy_needs_power_right() {
    let mut world = world_with_accounts([]);
    world.apply_ok(create_role("shaper", &[Right::VmUpdate]));
    world.apply_ok(grant_role("bo", grant("shaper", Some("default"))));
    let spec = VmSpec { nics: Vec::new(), ..vm_spec(1, Bytes::mib(64)) };
    let vm = world.add_vm(1, spec.clone());
    let change = |spec: VmSpec| Body::SetSpec { vm, spec: Box::new(spec), expect: ANY_REVISION };
    let refused = rejection_for_bo(&mut world, change(VmSpec { run: RunStrategy::Halted, ..spec.clone() }));
    assert!(is_missing_right(&refused, Right::VmPower), "{refused}");
    world.apply_command(None, operator_bo(), change(VmSpec { cpus: 2, ..spec })).result.unwrap();
}

#[test]
fn history_of_earlier_project_is_hidden() {
    let mut world = world_with_accounts([grant("viewer", Some("shop"))]);
    let visible = |world: &World, by: &Actor| {
        let query = Query { visible_to: Some(by), kind: Some(ObjectKind::Network), ..Query::default() };
        history::list_changes(&world.cluster, &query, 100).unwrap().0.len()
    };
    world.apply_ok(create_network("shop"));
    assert_eq!((visible(&world, &operator_bo()), visible(&world, &operator_actor())), (1, 1));
    world.apply_ok(Body::DeleteProject { name: name("shop"), expect: ANY_REVISION });
    world.now = world.now.plus(Millis(1));
    world.apply_ok(create_project_command("shop", []));
    world.apply_ok(grant_role("bo", grant("viewer", Some("shop"))));
    assert_eq!((visible(&world, &operator_bo()), visible(&world, &operator_actor())), (0, 2));
}

fn create_network(project: &str) -> Body {
    let network = NewNetwork {
        uid: network_uid(1),
        project: name(project),
        name: name("lan"),
        labels: BTreeMap::new(),
        v4: None,
        v6: None,
        dns: DnsConfig::default(),
        mtu: None,
        transport: berth_model::network::Transport::Overlay,
    };
    Body::CreateNetwork { network: Box::new(network) }
}

/// The same request succeeds after its caller got the right.
#[test]
fn denial_is_not_remembered() {
    let mut world = world_with_accounts([]);
    let request = Some((berth_model::RequestId::from_parts(world.now, 7), [7; 32]));
    assert!(world.apply_command(request, operator_bo(), create_project_command("later", [])).result.is_err());
    world.apply_ok(grant_role("bo", grant("cluster-admin", None)));
    world.apply_command(request, operator_bo(), create_project_command("later", [])).result.unwrap();
    assert!(world.cluster.projects.contains_key(&"later".parse::<Name>().unwrap()));
}

#[test]
fn later_rights_do_not_count_at_version_1() {
    let mut world = World::empty();
    world.apply_ok(Body::Bootstrap { cluster: berth_model::testing::cluster_id(), version: 1 });
    let viewer = berth_model::access::built_in_role_rights(&name("viewer")).unwrap();
    let rights: Vec<_> = viewer
        .into_iter()
        .filter(|right| !right.is_since_version_2())
        .chain([Right::AccountUpdate, Right::MemberUpdate])
        .collect();
    world.apply_ok(create_role("greeter", &rights));
    world.apply_ok(create_account(&operator_actor().name, [grant("cluster-admin", None)]));
    world.apply_ok(create_account("bo", [grant("greeter", None)]));
    world.apply_command(None, operator_bo(), create_account("cy", [grant("viewer", None)])).result.unwrap();
}
