//! Tests of host updates, dead-host confirmations and host removals.

use berth_model::testing::{MachineShape, host_uid, name};
use berth_state::testing::World;

use super::*;

fn view() -> Cluster {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(2).inventory());
    let groups = Some(BTreeSet::from([name("old"), name("prod")]));
    let patch = Box::new(HostPatch { groups, ..HostPatch::default() });
    world.apply_ok(Body::UpdateHost { host: host_uid(1), patch, expect: Precondition::default() });
    world.cluster
}

fn target_h1() -> HostTarget {
    HostTarget { name: "h1".into(), ..HostTarget::default() }
}

fn taint(key: &str, value: &str) -> Taint {
    Taint { key: key.into(), value: value.into(), effect: TaintEffect::NoSchedule }
}

#[test]
fn host_update_contains_only_requested_changes() {
    let request = UpdateHost {
        set_labels: BTreeMap::from([("gpu".into(), "a100".into())]),
        remove_labels: vec!["tier".into()],
        cordoned: Some(true),
        zone: Some("a".into()),
        rack: Some(String::new()),
        add_groups: vec!["gpu".into()],
        remove_groups: vec!["old".into(), "never-there".into()],
        set_taints: vec![taint("gpu", "")],
        remove_taints: vec![("old".into(), None)],
        cpu_overcommit: Some(250),
        memory_overcommit: None,
    };
    let body = update_host(&view(), &HostTarget { expected_revision: Some(7), ..target_h1() }, &request).unwrap();
    let Body::UpdateHost { host, patch, expect } = body else { panic!("{body:?}") };
    let expected = HostPatch {
        set_labels: request.set_labels,
        remove_labels: request.remove_labels,
        cordoned: Some(true),
        zone: Some(Some(name("a"))),
        rack: Some(None),
        groups: Some(BTreeSet::from([name("gpu"), name("prod")])),
        set_taints: request.set_taints,
        remove_taints: request.remove_taints,
        overcommit: Some(Overcommit { cpu_percent: OvercommitPercent(250), ..Overcommit::default() }),
    };
    assert_eq!((host, *patch, expect), (host_uid(1), expected, Precondition { revision: Some(Revision(7)) }));
    let cordon = UpdateHost { cordoned: Some(false), ..UpdateHost::default() };
    let body = update_host(&view(), &target_h1(), &cordon).unwrap();
    let Body::UpdateHost { patch, .. } = body else { panic!("{body:?}") };
    assert_eq!(*patch, HostPatch { cordoned: Some(false), ..HostPatch::default() });
}

#[test]
fn invalid_host_updates_are_rejected() {
    type Change = fn(&mut UpdateHost);
    let table: [(Change, &str, &str); 13] = [
        (|_| {}, "BE-1012", "the request changes nothing"),
        (
            |request| drop(request.set_labels.insert("a b".into(), String::new())),
            "BE-1013",
            "labels: \"a b\" is not a valid key",
        ),
        (|request| request.remove_labels = vec!["?".into()], "BE-1013", "labels: \"?\" is not a valid key"),
        (
            |request| {
                request.set_labels.insert("a".into(), "b".into());
                request.remove_labels = vec!["a".into()];
            },
            "BE-1013",
            "labels: \"a\" is both set and removed",
        ),
        (
            |request| request.zone = Some("Zone A".into()),
            "BE-1001",
            "zone \"Zone A\" is not a valid name: a name holds only a-z, 0-9 and '-', not 'Z'",
        ),
        (
            |request| (request.add_groups, request.remove_groups) = (vec!["a".into()], vec!["a".into()]),
            "BE-1020",
            "groups: \"a\" is both added and removed",
        ),
        (|request| request.set_taints = vec![taint("a b", "")], "BE-1020", "taints: \"a b\" is not a valid key"),
        (
            |request| request.set_taints = vec![taint("a", "b c")],
            "BE-1020",
            "taints: the value of \"a\" is not a valid label value",
        ),
        (|request| request.set_taints = vec![taint("a", ""), taint("a", "b")], "BE-1020", "taints: \"a\" is set twice"),
        (
            |request| (request.set_taints, request.remove_taints) = (vec![taint("a", "")], vec![("a".into(), None)]),
            "BE-1020",
            "taints: \"a\" is both set and removed",
        ),
        (
            |request| request.set_taints = (0..17).map(|number| taint(&format!("k{number}"), "")).collect(),
            "BE-1020",
            "taints: 17 to set, at most 16 are allowed",
        ),
        (
            |request| request.cpu_overcommit = Some(99),
            "BE-1020",
            "CPU overcommit is 99 %; it must be from 100 % to 2000 %",
        ),
        (
            |request| request.memory_overcommit = Some(u32::MAX),
            "BE-1020",
            "memory overcommit is 4294967295 %; it must be from 100 % to 2000 %",
        ),
    ];
    for (change, code, message) in table {
        let mut request = UpdateHost::default();
        change(&mut request);
        let error = update_host(&view(), &target_h1(), &request).unwrap_err();
        assert_eq!((error.code, &error.message[..]), (code, message));
        assert!(error.hint.is_some(), "{message}");
    }
    let many = (0..10_000).map(|number| (format!("k{number}"), String::new())).collect();
    let error =
        update_host(&view(), &target_h1(), &UpdateHost { set_labels: many, ..UpdateHost::default() }).unwrap_err();
    assert_eq!(error.message, "labels: 10000 are given, at most 64 are allowed");
}

#[test]
fn confirm_dead_requires_repeated_name() {
    let body = confirm_dead(&view(), &target_h1(), "h1").unwrap();
    assert_eq!(body, Body::ConfirmDead { host: host_uid(1), expect: Precondition::default() });
    for again in ["", "h2", "H1", "h1 "] {
        assert_eq!(confirm_dead(&view(), &target_h1(), again).unwrap_err().code, "BE-1021", "{again:?}");
    }
}

#[test]
fn find_host_checks_name_and_uid() {
    let unknown = HostTarget { name: "h9".into(), ..HostTarget::default() };
    assert_eq!(remove_host(&view(), &unknown, false).unwrap_err().code, "BE-3003");
    let other = HostTarget { expected_uid: host_uid(2).to_string(), ..target_h1() };
    let error = confirm_dead(&view(), &other, "h1").unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::Conflict, "BE-2003"));
    let body = remove_host(&view(), &target_h1(), true).unwrap();
    assert_eq!(body, Body::RemoveHost { host: host_uid(1), never_returns: true, expect: Precondition::default() });
}

#[test]
fn removal_names_the_last_copies() {
    use berth_model::storage::ImageInPool;
    use berth_model::testing::{MachineShape, vm_spec};
    use berth_state::testing::World;

    let refusal = |world: &World| remove_host(&world.cluster, &target_h1(), false).err().map(|error| error.message);
    let removal =
        |never_returns| Body::RemoveHost { host: host_uid(1), never_returns, expect: Precondition::default() };
    for version in [1, 3, 4] {
        let mut world = World::with_version(version);
        world.add_host(1, MachineShape::with_cores(8).inventory());
        world.add_vm(1, vm_spec(1, berth_model::Bytes::mib(64)));
        world.set_liveness(host_uid(1), Liveness::Lost);
        let message = refusal(&world).unwrap();
        assert!(message.ends_with("the last copy of image tiny (needed by VM vm-1 of project default)"), "{message}");
        assert_eq!(remove_host(&world.cluster, &target_h1(), true).unwrap(), removal(true));
        assert_eq!(world.clone().apply(removal(false)).is_err(), version == 4, "old logs replay as they did");
        world.add_host(2, MachineShape::with_cores(8).inventory());
        assert_eq!(refusal(&world), None);
    }

    let mut world = World::with_pools();
    for host in [1, 2] {
        world.set_liveness(host_uid(host), Liveness::Lost);
    }
    world.apply_ok(Body::RemoveHost { host: host_uid(2), never_returns: false, expect: Precondition::default() });
    assert!(refusal(&world).unwrap().ends_with("the last copy of image tiny"));
    world.note_image_in_nfs(Some(ImageInPool::Stored));
    assert_eq!(refusal(&world), None);

    let mut world = World::with_failover();
    world.add_protected_vm(1, berth_model::failover::Protection::Off, "fast", 1);
    let vm = world.add_vm(2, vm_spec(1, berth_model::Bytes::mib(64)));
    world.assign(vm, host_uid(1), world.free_threads(vm, host_uid(1)), 0);
    world.set_liveness(host_uid(1), Liveness::Lost);
    world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: Precondition::default() });
    let expected = "host \"h1\" cannot be removed: it may still run 2 VMs that were evicted from it; it has the last copy of \
                    volume vm/vm-1 of project default, the former boot disk of VM vm-2 of project default";
    assert_eq!(refusal(&world).unwrap(), expected);
}
