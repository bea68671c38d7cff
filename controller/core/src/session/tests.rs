//! Tests of who gets a session, what is sent, and which reports are accepted.

use berth_model::host::Liveness;

use berth_model::session::{DesiredEntry, Hello, ProtocolRange, Report, ToHost, UserData, VmReport, Welcome};
use berth_model::testing::{MachineShape, cluster_id, vm_spec};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, Incarnation, Millis, Revision, Sealed, Term, VmUid};
use berth_state::testing::{World, delete_vm_command, host_facts, report_host_command};
use berth_state::{Body, Cluster};

use super::{HostSession, LeaderIdentity, SessionRefusal};
use crate::desired::{ChangedVms, affected_hosts};
use crate::liveness::{HEARTBEAT_INTERVAL, START_LEASE};
use crate::ports::Seal;
use crate::testing::{ReversingSeal, hello};

fn leader_identity() -> LeaderIdentity {
    LeaderIdentity { cluster: cluster_id(), incarnation: Incarnation(3), term: Term(7) }
}

fn hello_of_known_host() -> Hello {
    Hello { cluster: Some(cluster_id()), incarnation: Incarnation(3), term: Term(7), ..hello(1) }
}

fn refusal_for_hello(change: impl FnOnce(&mut Hello)) -> SessionRefusal {
    let mut hello = hello_of_known_host();
    change(&mut hello);
    HostSession::accept(leader_identity(), &hello, "h1").unwrap_err()
}

fn session() -> HostSession {
    HostSession::accept(leader_identity(), &hello_of_known_host(), "h1").unwrap().0
}

#[test]
fn host_of_this_or_no_cluster_is_accepted() {
    for hello in [hello_of_known_host(), hello(1)] {
        let (session, welcome) = HostSession::accept(leader_identity(), &hello, "h1").unwrap();
        assert_eq!(session.host(), hello.host);
        let LeaderIdentity { cluster, incarnation, term } = leader_identity();
        let expected =
            Welcome { cluster, incarnation, term, protocol: 2, heartbeat_every: HEARTBEAT_INTERVAL, overrides: None };
        assert_eq!(welcome, ToHost::Welcome(expected));
    }
}

#[test]
fn host_of_other_cluster_or_newer_incarnation_is_rejected() {
    let other = refusal_for_hello(|hello| hello.cluster = Some("prod".parse().unwrap()));
    assert_eq!(
        (other.code(), &other.to_string()[..]),
        ("BE-5007", "host h1 belongs to cluster prod, not to lab; to move it here, give it an empty data directory")
    );
    let restored = refusal_for_hello(|hello| (hello.incarnation, hello.term) = (Incarnation(4), Term(1)));
    assert!(matches!(restored, SessionRefusal::StaleCluster { host_incarnation: Incarnation(4), .. }));
    assert_eq!(restored.code(), "BE-5007");
}

#[test]
fn welcome_overrides_higher_term_of_host() {
    let ahead = Hello { term: Term(8), ..hello_of_known_host() };
    let (_, welcome) = HostSession::accept(leader_identity(), &ahead, "h1").unwrap();
    let ToHost::Welcome(Welcome { term, overrides, .. }) = welcome else { panic!("expected a Welcome") };
    assert_eq!((term, overrides), (Term(7), Some(Term(8))));
}

#[test]
fn host_cannot_claim_identity_of_another() {
    let mut world = World::new();
    let first = world.add_host(1, MachineShape::with_cores(8).inventory());
    assert_eq!(session().check_identity(&world.cluster), Ok(()));
    let as_other = |name: &str, host| {
        let claim = Hello { host, name: name.parse().unwrap(), ..hello_of_known_host() };
        HostSession::accept(leader_identity(), &claim, name).unwrap().0.check_identity(&world.cluster).unwrap_err()
    };
    let impostor = as_other("h2", first);
    assert_eq!(impostor.code(), "BE-4003");
    assert!(impostor.to_string().contains("which belongs to host h1"), "{impostor}");
    let duplicate = as_other("h1", hello(2).host);
    assert_eq!(duplicate.code(), "BE-2001");
    assert!(duplicate.to_string().starts_with(&format!("the name \"h1\" belongs to host {first};")), "{duplicate}");
}

#[test]
fn terms_are_compared_within_an_incarnation_only() {
    let before_the_restore = Hello { incarnation: Incarnation(2), term: Term(900), ..hello_of_known_host() };
    assert!(HostSession::accept(leader_identity(), &before_the_restore, "h1").is_ok());
}

#[test]
fn wrong_name_or_protocol_is_rejected() {
    let renamed = refusal_for_hello(|hello| hello.name = "h2".parse().unwrap());
    assert_eq!(
        (renamed.code(), &renamed.to_string()[..]),
        ("BE-4003", "the host's name is \"h2\", but its certificate is for \"h1\"")
    );
    let newer = refusal_for_hello(|hello| hello.protocol = ProtocolRange { oldest: 3, newest: 4 });
    assert_eq!(
        (newer.code(), &newer.to_string()[..]),
        ("BE-5006", "host h1 supports protocol 3 to 4, this controller 1 to 2; upgrade the older of the two")
    );
}

#[test]
fn first_update_is_full_and_later_ones_are_deltas() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let first = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let second = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    world.assign(first, host, [0], 0);
    let (mut session, mut since) = (session(), 0);
    let mut send_update = |world: &World| {
        let mut all = ChangedVms::default();
        world.changes[since..]
            .iter()
            .flat_map(|change| affected_hosts(&world.cluster, change))
            .for_each(|(_, changed_vms)| all.merge(changed_vms));
        since = world.changes.len();
        session.desired_update(&world.cluster, &all, &ReversingSeal).0
    };
    let ids = |entries: &[DesiredEntry]| entries.iter().map(DesiredEntry::vm).collect::<Vec<VmUid>>();

    let Some(ToHost::DesiredSet { revision, entries }) = send_update(&world) else { panic!("expected the full set") };
    assert_eq!((revision, ids(&entries)), (world.cluster.revision, vec![first]));
    assert_eq!(send_update(&world), None, "nothing has changed");

    world.assign(second, host, [1], 0);
    let Some(ToHost::DesiredDelta { entries, forgotten, .. }) = send_update(&world) else { panic!("expected a delta") };
    assert_eq!((ids(&entries), forgotten), (vec![second], vec![]));

    world.apply_ok(delete_vm_command(first));
    let Some(ToHost::DesiredDelta { entries, .. }) = send_update(&world) else { panic!("expected a delta") };
    assert!(matches!(entries[..], [DesiredEntry::Absent(absent)] if absent.vm == first));

    let stamp = entries[0].stamp();
    let vms = vec![(first, VmReport::Gone(stamp))];
    world.apply_ok(report_host_command(1, Report { number: 2, vms, ..Report::default() }));
    let Some(ToHost::DesiredDelta { revision, entries, forgotten }) = send_update(&world) else {
        panic!("expected a delta")
    };
    assert_eq!((revision, ids(&entries), forgotten), (world.cluster.revision, vec![], vec![first]));
}

/// A state at this revision in which the first host has this liveness, or does not exist.
fn view(revision: u64, liveness: Option<Liveness>) -> Cluster {
    let mut world = World::new();
    if let Some(liveness) = liveness {
        let host = world.add_host(1, MachineShape::with_cores(8).inventory());
        world.set_liveness(host, liveness);
    }
    world.cluster.revision = Revision(revision);
    world.cluster
}

#[test]
fn empty_set_is_sent_and_older_view_is_skipped() {
    let mut session = session();
    let (set, unopened) = session.desired_update(&view(9, None), &ChangedVms::All, &ReversingSeal);
    assert_eq!(set, Some(ToHost::DesiredSet { revision: Revision(9), entries: Vec::new() }));
    assert!(unopened.is_empty());
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(vm, host, [0], 0);
    world.cluster.revision = Revision(8);
    assert_eq!(session.desired_update(&world.cluster, &ChangedVms::All, &ReversingSeal).0, None);
    world.cluster.revision = Revision(10);
    assert!(
        session.desired_update(&world.cluster, &ChangedVms::default(), &ReversingSeal).0.is_some(),
        "changes of the skipped view must not be lost"
    );
}

#[test]
fn vm_with_unreadable_user_data_is_omitted_until_readable() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let uid = berth_model::testing::vm_uid(1);
    let mut data = ReversingSeal.seal(b"#cloud-config", uid.0.as_str().as_bytes()).unwrap();
    data.key_id = "lost-key".into();
    let vm = world.add_vm(1, VmSpec { user_data: Some(data.into()), ..vm_spec(1, Bytes::mib(64)) });
    world.assign(vm, host, [0], 0);
    let mut session = session();
    for _ in 0..2 {
        let (_, left_out) = session.desired_update(&world.cluster, &ChangedVms::All, &ReversingSeal);
        assert_eq!(left_out, [(vm, "no key lost-key for it".to_owned())]);
    }
    let (sent, left_out) = session.desired_update(&world.cluster, &ChangedVms::default(), &AnyKey);
    assert!(left_out.is_empty());
    let Some(ToHost::DesiredDelta { entries, .. }) = sent else { panic!("{sent:?}") };
    assert_eq!(entries.iter().map(DesiredEntry::vm).collect::<Vec<_>>(), [vm]);
    assert_eq!(session.desired_update(&world.cluster, &ChangedVms::default(), &AnyKey).0, None);
    world.apply_ok(delete_vm_command(vm));
    let (sent, left_out) = session.desired_update(&world.cluster, &ChangedVms::All, &ReversingSeal);
    assert!(left_out.is_empty(), "removing a VM needs no user data");
    let Some(ToHost::DesiredDelta { entries, .. }) = sent else { panic!("{sent:?}") };
    assert!(matches!(entries[..], [DesiredEntry::Absent(absent)] if absent.vm == vm));
}

/// A sealing key that is available again.
struct AnyKey;

impl Seal for AnyKey {
    fn seal(&self, secret: &[u8], context: &[u8]) -> Result<Sealed, String> {
        ReversingSeal.seal(secret, context)
    }

    fn open(&self, _: &Sealed, _: &[u8]) -> Result<UserData, String> {
        Ok(UserData(b"#cloud-config".to_vec()))
    }
}

#[test]
fn start_lease_requires_desired_set() {
    let mut session = session();
    assert_eq!(session.answer_heartbeat(1), ToHost::HeartbeatAck { number: 1, may_start_for: Millis(0) });
    session.desired_update(&view(1, Some(Liveness::Alive)), &ChangedVms::All, &ReversingSeal);
    assert_eq!(session.answer_heartbeat(2), ToHost::HeartbeatAck { number: 2, may_start_for: START_LEASE });
}

#[test]
fn host_that_is_not_alive_gets_no_start_lease() {
    let mut session = session();
    let none = |number| ToHost::HeartbeatAck { number, may_start_for: Millis(0) };
    for (number, liveness) in [(1, None), (2, Some(Liveness::Suspect)), (3, Some(Liveness::Lost))] {
        session.desired_update(&view(number, liveness), &ChangedVms::All, &ReversingSeal);
        assert_eq!(session.answer_heartbeat(number), none(number), "{liveness:?}");
    }
    session.desired_update(&view(4, Some(Liveness::Alive)), &ChangedVms::All, &ReversingSeal);
    session.desired_update(&view(3, Some(Liveness::Lost)), &ChangedVms::All, &ReversingSeal);
    assert_eq!(
        session.answer_heartbeat(4),
        ToHost::HeartbeatAck { number: 4, may_start_for: START_LEASE },
        "an older view is skipped"
    );
    session.desired_update(&view(5, Some(Liveness::Lost)), &ChangedVms::All, &ReversingSeal);
    assert_eq!(session.answer_heartbeat(5), none(5));
}

#[test]
fn reports_are_accepted_once_and_in_order() {
    let mut session = session();
    let numbered = |number| Report { number, ..Report::default() };
    assert_eq!(session.accept_report(numbered(2)), None, "the first report has number 1");
    let taken = session.accept_report(numbered(1)).unwrap();
    assert_eq!(taken, Body::ReportHost { facts: host_facts(1), report: Box::new(numbered(1)) });
    for wrong in [0, 1, 3, u64::MAX] {
        assert_eq!(session.accept_report(numbered(wrong)), None, "{wrong}");
    }
    assert!(session.accept_report(numbered(2)).is_some());
}

#[test]
fn fenced_host_gets_no_proof_and_must_report_again() {
    use berth_model::failover::{FenceProof, Protection};

    let mut world = World::with_failover();
    let vm = world.add_protected_vm(1, Protection::On, "nfs", 1);
    world.arm(1);
    let mut session = session();
    let order = session.keeper_update(&world.cluster);
    assert!(matches!(order, Some(ToHost::Keeper(Some(order))) if order.vms.contains(&vm)));
    session.desired_update(&world.cluster, &ChangedVms::All, &ReversingSeal);
    assert_eq!(session.keeper_update(&world.cluster), None);
    let heartbeat = berth_model::session::ToController::Heartbeat { number: 4 };
    let proof = |view: &Cluster, confirmed_at| session.proof(&heartbeat, view, confirmed_at, Millis(900));
    assert_eq!(proof(&world.cluster, None), None);
    assert_eq!(
        proof(&world.cluster, Some(Millis(200))),
        Some(ToHost::Proof { heartbeat: 4, confirmed_ago: Millis(700) })
    );
    assert!(!session.needs_full_report(&world.cluster));
    world.begin_fence(1, FenceProof::Lease);
    assert_eq!(proof(&world.cluster, Some(Millis(200))), None);
    assert!(session.needs_full_report(&world.cluster));
}

#[test]
fn host_of_release_0_2_gets_no_keeper_message() {
    let hello = Hello { protocol: ProtocolRange { oldest: 1, newest: 1 }, ..hello_of_known_host() };
    let (mut session, _) = HostSession::accept(leader_identity(), &hello, "h1").unwrap();
    assert_eq!(session.keeper_update(&World::with_failover().cluster), None);
}

#[test]
fn guess_of_a_host_without_a_scan_is_not_stored() {
    use berth_model::session::ToController;
    use berth_model::testing::{observed, vm_uid};
    use berth_model::vm::{DomainState, StopReason};

    let guess = observed(berth_model::Epoch(1), DomainState::Stopped(StopReason::Unknown));
    let (mut session, view) = (session(), World::new().cluster);
    for (number, has_scanned) in [(1, false), (2, true)] {
        let vms = vec![(vm_uid(1), VmReport::Seen(guess.clone()))];
        let report = Box::new(Report { vms, ..crate::testing::scan_report(number, has_scanned) });
        let Ok(super::SessionAction::Propose { bodies, .. }) = session.handle(ToController::Report(report)) else {
            panic!("expected a proposal")
        };
        assert!(matches!(&bodies[..], [Body::ReportHost { report, .. }] if report.vms.is_empty() != has_scanned));
        assert_eq!(session.needs_full_report(&view), has_scanned);
    }
}
