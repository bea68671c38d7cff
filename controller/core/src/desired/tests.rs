//! Tests of the desired set of a host.

use std::collections::BTreeMap;

use berth_model::network::DnsConfig;
use berth_model::session::{Absent, DesiredEntry, Report, VmReport};
use berth_model::testing::{MachineShape, host_uid, observed, vm_spec};
use berth_model::vm::{DomainState, VmSpec};
use berth_model::{Bytes, Incarnation, Stamp};
use berth_state::testing::{World, delete_vm_command, report_host_command};
use berth_state::{Body, LabelChanges, Precondition};

use super::{ChangedVms, DesiredSetDelta, SentSet, affected_hosts};
use crate::ports::Seal;
use crate::testing::ReversingSeal;

fn with_user_data(uid: berth_model::VmUid, key: &str) -> VmSpec {
    let mut sealed = ReversingSeal.seal(b"#cloud-config", uid.0.as_str().as_bytes()).unwrap();
    sealed.key_id = key.into();
    VmSpec { user_data: Some(sealed.into()), ..vm_spec(1, Bytes::mib(64)) }
}

#[test]
fn desired_set_contains_only_vms_of_the_host() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let other = world.add_host(2, MachineShape::with_cores(8).inventory());
    let remaining = world.add_vm(1, with_user_data(berth_model::testing::vm_uid(1), "k1"));
    let deleted = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    let elsewhere = world.add_vm(3, vm_spec(1, Bytes::mib(64)));
    world.add_vm(4, vm_spec(1, Bytes::mib(64)));
    let (remaining_epoch, deleted_epoch) = (world.assign(remaining, host, [0], 0), world.assign(deleted, host, [1], 0));
    world.assign(elsewhere, other, [0], 0);
    world.apply_ok(delete_vm_command(deleted));

    let DesiredSetDelta { entries, removed: forgotten, unreadable: unopened } =
        SentSet::default().update(&world.cluster, host, &ChangedVms::All, &ReversingSeal);
    assert!(unopened.is_empty() && forgotten.is_empty());
    let entries: BTreeMap<_, _> = entries.into_iter().map(|entry| (entry.vm(), entry)).collect();
    assert_eq!(entries.keys().copied().collect::<Vec<_>>(), [remaining, deleted]);
    let stamp = |epoch| Stamp { incarnation: Incarnation(0), epoch };
    let DesiredEntry::Present(present) = &entries[&remaining] else { panic!("{:?}", entries[&remaining]) };
    assert_eq!((present.host, present.desired.stamp), (host, stamp(remaining_epoch)));
    assert_eq!(present.seed_data.user_data.as_ref().unwrap().0, b"#cloud-config");
    let absent = Absent { vm: deleted, stamp: stamp(deleted_epoch), with_disk: true };
    assert_eq!(entries[&deleted], DesiredEntry::Absent(absent));
}

#[test]
fn report_of_a_host_does_not_affect_its_desired_set() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let mut since = world.changes.len();
    let mut affected_now = |world: &World| {
        let hosts: Vec<_> =
            world.changes[since..].iter().flat_map(|change| affected_hosts(&world.cluster, change)).collect();
        since = world.changes.len();
        hosts
    };
    let epoch = world.assign(vm, host, [0], 0);
    assert_eq!(affected_now(&world), [(host, ChangedVms::Some([vm].into()))]);
    let report = VmReport::Seen(observed(epoch, DomainState::Running));
    world.apply_ok(report_host_command(1, Report { number: 2, vms: vec![(vm, report)], ..Report::default() }));
    assert!(affected_now(&world).is_empty(), "the host itself reported the change");
    world.apply_ok(delete_vm_command(vm));
    assert_eq!(affected_now(&world), [(host, ChangedVms::Some([vm].into()))]);
    let stamp = Stamp { incarnation: Incarnation(0), epoch };
    world.apply_ok(report_host_command(
        1,
        Report { number: 3, vms: vec![(vm, VmReport::Gone(stamp))], ..Report::default() },
    ));
    assert_eq!(affected_now(&world), [(host, ChangedVms::Some([vm].into()))], "the VM leaves the set");
}

#[test]
fn new_dns_settings_reach_the_vms_of_the_network() {
    let mut world = World::with_address_pool();
    let (connected, host) = (world.run_app(1, "web", 1), host_uid(1));
    let without_nic = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    world.assign(without_nic, host, [9], 0);
    let network = world.current_vm(connected).nics[0].network;
    let dns = DnsConfig { upstreams: vec![[192, 0, 2, 53].into()], search: Vec::new() };
    let (labels, expect) = (LabelChanges::default(), Precondition::default());
    world.apply_ok(Body::UpdateNetwork { network, labels, dns: Some(dns.clone()), expect });

    let changed = ChangedVms::Some([connected].into());
    assert_eq!(affected_hosts(&world.cluster, world.changes.last().unwrap()), [(host, changed.clone())]);
    let delta = SentSet::default().update(&world.cluster, host, &changed, &ReversingSeal);
    let [DesiredEntry::Present(present)] = &delta.entries[..] else { panic!("{delta:?}") };
    assert_eq!(present.desired.placed.nics[0].network.spec.dns, dns);
}
