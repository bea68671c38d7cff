//! Tests of searches, summaries and the watch of all kinds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::access::{CLUSTER_ADMIN_ROLE, Grant, Right};
use berth_model::host::Liveness;
use berth_model::testing::{MachineShape, name, vm_spec, vm_uid};
use berth_model::vm::{DomainState, Vm, VmPhase};
use berth_model::{Actor, ActorRole, Bytes, HostUid};
use berth_state::Body;
use berth_state::history::ObjectKind;
use berth_state::testing::{World, create_project_command, create_vm_command, delete_vm_command};
use proptest::prelude::*;

use super::*;
use crate::selector::Selector;
use crate::status;
use crate::testing::Member;

const ALL: Window = Window { is_descending: false, offset: 0, limit: usize::MAX };

fn operator(account: &str) -> Actor {
    Actor { role: ActorRole::Operator, name: account.into() }
}

fn reader(world: &World, account: &str) -> Reader {
    Reader::of(operator(account), Arc::new(world.cluster.clone()))
}

fn create_vm(number: u32, project: &str, vm_name: &str) -> Body {
    Body::CreateVm {
        uid: vm_uid(number.into()),
        project: name(project),
        name: name(vm_name),
        labels: BTreeMap::from([("tier".into(), ["Web", "db", "cache"][number as usize % 3].into())]),
        annotations: BTreeMap::new(),
        spec: Box::new(vm_spec(1 + number % 2, Bytes::mib(128 + 128 * u64::from(number % 3)))),
    }
}

fn create_account(account: &str, role: &str, project: Option<&str>) -> Body {
    let grants = BTreeSet::from([Grant { role: name(role), project: project.map(name) }]);
    Body::CreateAccount { uid: account.parse().unwrap(), name: name(account), labels: BTreeMap::new(), grants }
}

/// `web-1` runs on a host, `db-1` of the project `shop` waits. `ada` has all rights, and `bob` reads `shop`.
fn two_projects() -> (World, HostUid) {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    world.apply_ok(create_project_command("shop", []));
    world.apply_ok(create_vm(3, "default", "web-1"));
    world.apply_ok(create_vm(4, "shop", "db-1"));
    world.assign(vm_uid(3), host, [0, 1], 0);
    world.report_vm_state(1, vm_uid(3), DomainState::Running);
    world.apply_ok(create_account("ada", CLUSTER_ADMIN_ROLE, None));
    world.apply_ok(create_account("bob", "viewer", Some("shop")));
    (world, host)
}

fn text(words: &str) -> VmQuery {
    VmQuery { text: SearchText::parse(words).unwrap(), window: ALL, ..VmQuery::default() }
}

fn names(index: &mut Index, reader: &Reader, query: &VmQuery) -> Vec<String> {
    index.search_vms(reader, query).unwrap().vms.iter().map(|vm| vm.meta.name.to_string()).collect()
}

#[test]
fn search_finds_parts_of_names_hosts_and_labels() {
    let (world, host) = two_projects();
    let (mut index, ada) = (Index::default(), reader(&world, "ada"));
    let host = world.cluster.hosts[&host].meta.name.clone();
    for words in ["EB-1", "tier=web", " default  we ", host.as_str()] {
        assert_eq!(names(&mut index, &ada, &text(words)), ["web-1"], "{words}");
    }
    assert_eq!(names(&mut index, &ada, &text("b-1")), ["db-1", "web-1"]);
    assert_eq!(names(&mut index, &ada, &text("web shop")), [""; 0]);
    assert_eq!(names(&mut index, &ada, &VmQuery { host: Some(host), ..text("") }), ["web-1"]);
    let selector = Some(Selector::parse("tier!=Web").unwrap());
    assert_eq!(names(&mut index, &ada, &VmQuery { selector, ..text("") }), ["db-1"]);
    assert_eq!(SearchText::parse(&"x".repeat(257)).unwrap_err().code, "BE-1009");
}

#[test]
fn counts_of_phases_ignore_the_filter_of_phases() {
    let (world, _) = two_projects();
    let query = VmQuery { phases: vec![VmPhase::Running], ..text("") };
    let found = Index::default().search_vms(&reader(&world, "ada"), &query).unwrap();
    assert_eq!((found.total, found.phases), (1, vec![(VmPhase::Pending, 1), (VmPhase::Running, 1)]));
}

#[test]
fn member_of_a_project_learns_nothing_of_the_rest() {
    let (mut world, host) = two_projects();
    world.set_liveness(host, Liveness::Lost);
    let (mut index, bob) = (Index::default(), reader(&world, "bob"));
    assert_eq!(names(&mut index, &bob, &text("")), ["db-1"]);
    assert_eq!(index.search_vms(&bob, &text("web")).unwrap().phases, []);
    index.search_vms(&bob, &VmQuery { project: Some(name("default")), ..text("") }).unwrap_err();
    index.search_hosts(&bob, &HostQuery::default()).unwrap_err();
    let summary = index.summary(&bob, None).unwrap();
    assert_eq!((summary.phases, summary.hosts, summary.attention), (vec![(VmPhase::Pending, 1)], None, vec![]));
    assert_eq!(index.summary(&bob, Some(&name("default"))).unwrap().phases, []);
    index.summary(&reader(&world, "eve"), None).unwrap_err();

    let Rights { everywhere, projects } = bob.rights().unwrap();
    let [(project, rights)] = &projects[..] else { panic!("{projects:?}") };
    assert_eq!((everywhere, project.as_str()), (vec![], "shop"));
    assert!(
        rights.contains(&Right::VmRead) && !rights.contains(&Right::VmCreate) && !rights.contains(&Right::HostRead)
    );
}

#[test]
fn silent_host_and_its_vms_need_attention() {
    let (mut world, host) = two_projects();
    let mut index = Index::default();
    let summary = index.summary(&reader(&world, "ada"), None).unwrap();
    assert_eq!((summary.attention, summary.hosts.unwrap().bookings.cpu_booked), (vec![], 2000));
    world.set_liveness(host, Liveness::Lost);
    let ada = reader(&world, "ada");
    let summary = index.summary(&ada, None).unwrap();
    let titles: Vec<_> = summary.attention.iter().map(|attention| attention.title.as_str()).collect();
    assert_eq!(titles, ["1 host sends no heartbeats", "1 VM is on a silent host"]);
    assert_eq!(summary.hosts, Some(HostSummary { total: 1, ..HostSummary::default() }));
    assert_eq!(names(&mut index, &ada, &VmQuery { needs_attention: true, ..text("") }), ["web-1"]);
    let query = HostQuery { needs_attention: true, window: ALL, ..HostQuery::default() };
    assert_eq!(index.search_hosts(&ada, &query).unwrap().0[0].vms, 1);
}

#[test]
fn older_reader_does_not_take_the_index_back() {
    let (mut world, _) = two_projects();
    let (mut index, old) = (Index::default(), reader(&world, "ada"));
    world.apply_ok(create_vm(5, "shop", "new"));
    index.advance(&Arc::new(world.cluster.clone()));
    assert_eq!(names(&mut index, &old, &text("new")), ["new"]);
}

#[test]
fn outage_counts_vms_without_another_host() {
    let (mut world, host) = two_projects();
    let domain = FailureDomain { host: Some(world.cluster.hosts[&host].meta.name.to_string()), ..Default::default() };
    let alone = outage(&reader(&world, "ada"), &domain, &[]).unwrap();
    assert_eq!((alone.hosts, alone.vms, alone.protected, alone.stranded), (1, 1, 0, 1));
    assert_eq!(alone.first[0].name.as_str(), "web-1");
    world.add_host(2, MachineShape::with_cores(8).inventory());
    let everywhere = FailureDomain { zone: Some(String::new()), ..Default::default() };
    assert_eq!(outage(&reader(&world, "ada"), &everywhere, &[]).unwrap().hosts, 2);
    assert_eq!(outage(&reader(&world, "ada"), &FailureDomain::default(), &[]).unwrap_err().code, "BE-1007");
    outage(&reader(&world, "bob"), &domain, &[]).unwrap_err();
}

#[tokio::test]
async fn watch_merges_changes_and_hides_other_projects() {
    let controller = Member::of(two_projects().0);
    let [mut ada, mut bob] =
        ["ada", "bob"].map(|account| controller.cluster_handle.watch_changes(operator(account), None));
    assert!(ada.take().unwrap().is_everything && bob.take().unwrap().is_everything);
    assert!(ada.take().unwrap().is_empty());

    (10..20)
        .for_each(|number| controller.commit_through_other_member(create_vm(number, "default", &format!("v{number}"))));
    ada.changed().await;
    let changes = ada.take().unwrap();
    assert_eq!((changes.kinds, changes.is_everything), (BTreeSet::from([ObjectKind::Vm]), false));
    assert!(bob.take().unwrap().is_empty());

    controller.commit_through_other_member(create_vm(20, "shop", "v20"));
    assert_eq!(bob.take().unwrap().kinds, BTreeSet::from([ObjectKind::Vm]));
    controller.cluster_handle.watch_changes(operator("eve"), None).take().unwrap_err();
}

/// The answer without an index.
fn by_scan(world: &World, words: &str, order: VmOrder, window: Window) -> (Vec<Arc<Vm>>, usize) {
    let view = &world.cluster;
    let mut vms: Vec<_> = view.vms.values().filter(|vm| vm.meta.name.as_str().contains(words)).cloned().collect();
    vms.sort_by_key(|vm| {
        let host = vm.assignment.is_some();
        let key = match order {
            VmOrder::Name | VmOrder::Project => 0,
            VmOrder::Phase => status::phase_of(view, vm) as u64,
            VmOrder::Host => host.into(),
            VmOrder::Cpus => vm.spec.cpus.into(),
            VmOrder::Memory => vm.spec.memory.0,
            VmOrder::Created => vm.meta.created_at.as_millis(),
        };
        (key, vm.meta.name.clone())
    });
    if window.is_descending {
        vms.reverse();
    }
    let total = vms.len();
    (vms.into_iter().skip(window.offset).take(window.limit).collect(), total)
}

fn assert_agrees_with_scan(index: &mut Index, world: &World, window: Window) {
    let reader = reader(world, "ada");
    for (words, order) in ["", "vm-1", "m-"].into_iter().flat_map(|words| VmOrder::ALL.map(|order| (words, order))) {
        let found = index.search_vms(&reader, &VmQuery { order, window, ..text(words) }).unwrap();
        assert_eq!((found.vms, found.total), by_scan(world, words, order, window), "{words:?} by {order:?}");
    }
}

#[test]
fn index_that_is_sorted_anew_agrees_with_a_scan() {
    let mut world = World::new();
    // Only the index looks at these VMs, so they need not pass through `apply`.
    world.apply_ok(create_vm(1, "default", "vm-1"));
    let template = world.current_vm(vm_uid(1)).clone();
    for number in 2..2100_u32 {
        let mut vm = template.clone();
        (vm.meta.uid, vm.meta.name) = (vm_uid(number.into()).0, name(&format!("vm-{}", number * 7919 % 10_007)));
        vm.spec.cpus = number % 5;
        world.cluster.vms.insert(vm.uid(), Arc::new(vm));
    }
    assert_agrees_with_scan(&mut Index::default(), &world, Window { is_descending: true, offset: 200, limit: 50 });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3))]

    #[test]
    fn index_that_follows_changes_agrees_with_a_scan(
        steps in prop::collection::vec((0..8_u8, 1..80_u32), 40),
        is_descending: bool,
        offset in 0..20_usize,
    ) {
        let (mut world, mut index) = (World::new(), Index::default());
        let host = world.add_host(1, MachineShape::with_cores(8).inventory());
        (1..80).for_each(|number| drop(world.apply(create_vm(number, "default", &format!("vm-{number}")))));
        world.assign(vm_uid(2), host, [0], 0);
        for (action, number) in steps {
            match action {
                0..3 => drop(world.apply(create_vm_command(number + 200, vm_spec(1, Bytes::mib(256))))),
                3..6 => drop(world.apply(delete_vm_command(vm_uid(number.into())))),
                6 => world.set_liveness(host, if number % 2 == 0 { Liveness::Alive } else { Liveness::Lost }),
                _ => assert_agrees_with_scan(&mut index, &world, Window { is_descending, offset, limit: 70 }),
            }
        }
        assert_agrees_with_scan(&mut index, &world, ALL);
    }
}
