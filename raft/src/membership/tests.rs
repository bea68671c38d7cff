//! Tests of membership changes and their rejections.

use super::*;

/// A cluster with the responsive voters 1 to `size`; member 1 is the leader at index 100.
fn view(size: u64) -> LeaderView {
    let member = |id: u64| MemberState {
        info: MemberInfo {
            name: format!("m{id}"),
            raft_addr: format!("raft-{id}"),
            lineage: 7,
            has_joined: true,
            ..MemberInfo::default()
        },
        replicated_index: Some(100),
        is_responsive: true,
        has_lost_data: false,
    };
    LeaderView {
        leader: 1,
        last_log_index: 100,
        members: (1..=size).map(|id| (id, member(id))).collect(),
        voters: (1..=size).collect(),
        has_committed_entries: true,
        is_membership_committed: true,
        is_joint: false,
    }
}

fn new_member(name: &str) -> NewMember {
    NewMember { name: name.to_owned(), raft_addr: format!("raft-{name}"), ..NewMember::default() }
}

fn with_learner(mut view: LeaderView, name: &str) -> (LeaderView, u64) {
    let (id, address) = view.new_learner(&new_member(name), None);
    view.members.insert(
        id,
        MemberState {
            info: address,
            replicated_index: Some(view.last_log_index),
            is_responsive: true,
            has_lost_data: false,
        },
    );
    (view, id)
}

fn kind(result: Result<ChangeDecision, Refusal>) -> RefusalKind {
    match result {
        Err(refusal) | Ok(ChangeDecision::Wait(refusal)) => refusal.kind,
        Ok(step) => panic!("{step:?}"),
    }
}

fn mark_unresponsive(view: &mut LeaderView, id: u64) {
    view.members.get_mut(&id).unwrap().is_responsive = false;
}

#[test]
fn new_member_gets_unused_id_and_cluster_lineage() {
    let Ok(ChangeDecision::Submit { changes: ChangeMembers::AddNodes(added), member }) =
        decide_change(&view(3), &MembershipChange::Add(new_member("x")))
    else {
        panic!()
    };
    assert_eq!(member.id, 101);
    assert_eq!((added[&101].lineage, added[&101].has_joined), (7, false));
    let mut old = view(3);
    old.last_log_index = 2;
    let Ok(ChangeDecision::Submit { member, .. }) = decide_change(&old, &MembershipChange::Add(new_member("x"))) else {
        panic!()
    };
    assert_eq!(member.id, 4);
}

#[test]
fn add_member_is_idempotent_and_rejects_duplicates() {
    let (view, id) = with_learner(view(3), "x");
    let Ok(ChangeDecision::Done(member)) = decide_change(&view, &MembershipChange::Add(new_member("x"))) else {
        panic!()
    };
    assert_eq!(member.id, id);
    let moved = NewMember { raft_addr: "elsewhere".to_owned(), ..new_member("x") };
    assert_eq!(kind(decide_change(&view, &MembershipChange::Add(moved))), RefusalKind::NameTaken);
    let double = NewMember { raft_addr: "raft-2".to_owned(), ..new_member("y") };
    assert_eq!(kind(decide_change(&view, &MembershipChange::Add(double))), RefusalKind::AddressTaken);
    assert_eq!(kind(decide_change(&view, &MembershipChange::Add(new_member("")))), RefusalKind::Invalid);
}

#[test]
fn uncommitted_change_is_not_reported_as_done() {
    let (mut view, id) = with_learner(view(3), "x");
    let moved = Member { raft_addr: "raft-2".to_owned(), ..view.members[&2].info.to_member(2) };
    let replaced = MembershipChange::Replace { dead: 99, new_member: new_member("x") };
    let asked_again = [
        MembershipChange::Add(new_member("x")),
        replaced,
        MembershipChange::Promote(2),
        MembershipChange::Update(moved),
    ];
    for change in &asked_again {
        assert!(matches!(decide_change(&view, change), Ok(ChangeDecision::Done(_))), "{change:?}");
    }
    view.is_membership_committed = false;
    for change in &asked_again {
        assert_eq!(kind(decide_change(&view, change)), RefusalKind::ChangeInProgress, "{change:?}");
    }
    // If the removal is lost, the member remains.
    view.members.remove(&id);
    assert_eq!(
        kind(decide_change(&view, &MembershipChange::Remove { id, force: false })),
        RefusalKind::ChangeInProgress
    );
    view.is_membership_committed = true;
    assert_eq!(kind(decide_change(&view, &MembershipChange::Remove { id, force: false })), RefusalKind::UnknownMember);
}

#[test]
fn learner_is_promoted_when_responsive_and_caught_up() {
    let (good, id) = with_learner(view(3), "x");
    assert!(matches!(decide_change(&good, &MembershipChange::Promote(id)), Ok(ChangeDecision::Submit { .. })));
    let mut silent = good.clone();
    mark_unresponsive(&mut silent, id);
    assert_eq!(kind(decide_change(&silent, &MembershipChange::Promote(id))), RefusalKind::Silent);
    let mut lagging = good.clone();
    lagging.last_log_index = 5000;
    let Ok(ChangeDecision::Wait(refusal)) = decide_change(&lagging, &MembershipChange::Promote(id)) else { panic!() };
    assert_eq!((refusal.kind, refusal.reason.contains("is 4900 log entries behind")), (RefusalKind::Lagging, true));
    let mut forgetful = good.clone();
    forgetful.members.get_mut(&id).unwrap().has_lost_data = true;
    assert_eq!(kind(decide_change(&forgetful, &MembershipChange::Promote(id))), RefusalKind::HasLostData);
    assert!(matches!(decide_change(&good, &MembershipChange::Promote(2)), Ok(ChangeDecision::Done(_))));
    assert_eq!(kind(decide_change(&good, &MembershipChange::Promote(99))), RefusalKind::UnknownMember);
}

#[test]
fn removal_that_loses_quorum_names_silent_members() {
    let mut view = view(3);
    mark_unresponsive(&mut view, 3);
    let refusal = decide_change(&view, &MembershipChange::Remove { id: 2, force: false }).unwrap_err();
    assert_eq!(refusal.kind, RefusalKind::WouldLoseQuorum);
    assert!(refusal.reason.contains("m3 does not"), "{}", refusal.reason);
    assert!(matches!(
        decide_change(&view, &MembershipChange::Remove { id: 3, force: false }),
        Ok(ChangeDecision::Submit { .. })
    ));
    assert!(matches!(
        decide_change(&view, &MembershipChange::Remove { id: 2, force: true }),
        Ok(ChangeDecision::Submit { .. })
    ));
    // The leader itself: two voters would remain, and one of them is unresponsive.
    assert_eq!(
        kind(decide_change(&view, &MembershipChange::Remove { id: 1, force: false })),
        RefusalKind::WouldLoseQuorum
    );
}

#[test]
fn last_voter_cannot_be_removed() {
    let (view, learner) = with_learner(view(1), "x");
    assert_eq!(kind(decide_change(&view, &MembershipChange::Remove { id: 1, force: true })), RefusalKind::LastVoter);
    assert!(matches!(
        decide_change(&view, &MembershipChange::Remove { id: learner, force: false }),
        Ok(ChangeDecision::Submit { .. })
    ));
}

#[test]
fn promotion_that_loses_quorum_is_rejected() {
    // Two of four voters are unresponsive.
    let (mut view, id) = with_learner(view(4), "x");
    mark_unresponsive(&mut view, 2);
    mark_unresponsive(&mut view, 3);
    // Three of five voters must respond: 1, 4 and the new member do.
    assert!(matches!(decide_change(&view, &MembershipChange::Promote(id)), Ok(ChangeDecision::Submit { .. })));
    mark_unresponsive(&mut view, 4);
    assert_eq!(kind(decide_change(&view, &MembershipChange::Promote(id))), RefusalKind::WouldLoseQuorum);
}

#[test]
fn change_waits_for_previous_change() {
    let (mut view, id) = with_learner(view(3), "x");
    view.is_membership_committed = false;
    assert_eq!(kind(decide_change(&view, &MembershipChange::Promote(id))), RefusalKind::ChangeInProgress);
    view.is_membership_committed = true;
    view.is_joint = true;
    assert_eq!(kind(decide_change(&view, &MembershipChange::Add(new_member("y")))), RefusalKind::ChangeInProgress);
    assert_eq!(next_maintenance(&view), Some(MaintenanceChange::FinishJointChange));
    view.is_membership_committed = false;
    assert_eq!(next_maintenance(&view), None);
}

#[test]
fn replacement_becomes_voter_after_catching_up() {
    let mut before = view(3);
    mark_unresponsive(&mut before, 3);
    let change = MembershipChange::Replace { dead: 3, new_member: new_member("x") };
    let Ok(ChangeDecision::Submit { changes: ChangeMembers::AddNodes(added), member }) =
        decide_change(&before, &change)
    else {
        panic!()
    };
    assert_eq!(added[&member.id].replaces, Some(3));
    let mut during = before.clone();
    let member_info = MemberState {
        info: added[&member.id].clone(),
        replicated_index: None,
        is_responsive: false,
        has_lost_data: false,
    };
    during.members.insert(member.id, member_info);
    assert_eq!(decide_change(&during, &change), Ok(ChangeDecision::Done(member.clone())), "asked twice");
    assert_eq!(next_maintenance(&during), None, "it has not responded yet");
    let member_info = during.members.get_mut(&member.id).unwrap();
    (member_info.is_responsive, member_info.replicated_index, member_info.info.has_joined) = (true, Some(100), true);
    let Some(MaintenanceChange::Replace { changes: ChangeMembers::Batch(changes), .. }) = next_maintenance(&during)
    else {
        panic!()
    };
    assert!(changes.contains(&ChangeMembers::ReplaceAllVoters(BTreeSet::from([1, 2, member.id]))));
    during.last_log_index = 9000;
    assert_eq!(next_maintenance(&during), None, "it lags");
}

#[test]
fn invalid_replacement_is_rejected() {
    let mut view = view(3);
    mark_unresponsive(&mut view, 2);
    mark_unresponsive(&mut view, 3);
    // With the new member, two of three respond.
    let change = MembershipChange::Replace { dead: 3, new_member: new_member("x") };
    assert!(matches!(decide_change(&view, &change), Ok(ChangeDecision::Submit { .. })));
    let same_name = MembershipChange::Replace { dead: 3, new_member: new_member("m3") };
    assert_eq!(kind(decide_change(&view, &same_name)), RefusalKind::NameTaken);
    let unknown = MembershipChange::Replace { dead: 9, new_member: new_member("x") };
    assert_eq!(kind(decide_change(&view, &unknown)), RefusalKind::UnknownMember);
}

#[test]
fn member_is_marked_as_joined_once() {
    let mut view = view(3);
    view.members.get_mut(&2).unwrap().info.has_joined = false;
    let member = view.members.get_mut(&3).unwrap();
    (member.info.has_joined, member.replicated_index) = (false, None);
    let Some(MaintenanceChange::MarkJoined(seated)) = next_maintenance(&view) else { panic!() };
    assert_eq!(seated.keys().collect::<Vec<_>>(), [&2]);
    assert!(seated[&2].has_joined);
    // Every new directory contains the initial membership, so that entry proves nothing.
    view.members.get_mut(&2).unwrap().replicated_index = Some(0);
    assert_eq!(next_maintenance(&view), None);
}

#[test]
fn member_address_changes_but_name_does_not() {
    let view = view(3);
    let moved = Member {
        raft_addr: "elsewhere".to_owned(),
        failure_domain: "rack 2".to_owned(),
        ..view.members[&2].info.to_member(2)
    };
    let Ok(ChangeDecision::Submit { changes: ChangeMembers::SetNodes(set), .. }) =
        decide_change(&view, &MembershipChange::Update(moved.clone()))
    else {
        panic!()
    };
    assert_eq!((set[&2].to_member(2), set[&2].has_joined, set[&2].lineage), (moved.clone(), true, 7));
    let renamed = Member { name: "other".to_owned(), ..moved.clone() };
    assert_eq!(kind(decide_change(&view, &MembershipChange::Update(renamed))), RefusalKind::Invalid);
    let double = Member { raft_addr: "raft-3".to_owned(), ..moved };
    assert_eq!(kind(decide_change(&view, &MembershipChange::Update(double))), RefusalKind::AddressTaken);
}
