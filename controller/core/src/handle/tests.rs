//! Tests of [`Control`]: first answers, repeated requests, lagging members and lost answers.

mod private_images;
mod secrets;

use std::time::Duration;

use berth_model::Revision;
use berth_model::testing::{MachineShape, vm_uid};
use berth_model::vm::{RunStrategy, VmPhase};
use berth_state::testing::{World, create_image_command, create_vm_command, delete_vm_command};

use crate::admit::{CreateImage, CreateVm, Target, UpdateVm};
use crate::error::ErrorKind;
use crate::handle::Consistency;
use crate::ports::ConsensusError;
use crate::testing::{
    Member, NextResult, caller_with_request_id, caller_without_request_id, create_vm_request, leadership_as_follower,
    leadership_without_leader, target,
};

#[tokio::test(start_paused = true)]
async fn create_vm_returns_resulting_state() {
    let member = Member::new();
    let before = member.committed_state().revision;
    let answer =
        member.cluster_handle.create_vm(&caller_without_request_id(), &create_vm_request("web")).await.unwrap();
    // The first VM of a project also creates its network.
    assert_eq!(answer.revision, before.next().next());
    let (vm, status) = answer.vm().unwrap();
    assert_eq!((vm.meta.name.as_str(), status.phase), ("web", VmPhase::Pending));
    assert_eq!(vm.meta.revision, answer.revision);
}

#[tokio::test(start_paused = true)]
async fn repeated_request_returns_first_answer() {
    let member = Member::new();
    let first =
        member.cluster_handle.create_vm(&caller_with_request_id(1, 1), &create_vm_request("web")).await.unwrap();
    let (committed, proposed) = (member.committed_state(), member.proposed_command_names().len());
    let again =
        member.cluster_handle.create_vm(&caller_with_request_id(1, 1), &create_vm_request("web")).await.unwrap();
    assert_eq!((again.revision, again.outcome), (first.revision, first.outcome));
    assert_eq!(again.vm().unwrap().0.uid(), first.vm().unwrap().0.uid());
    assert!(member.committed_state() == committed);
    assert_eq!(member.proposed_command_names().len(), proposed, "nothing was proposed");
}

#[tokio::test(start_paused = true)]
async fn reused_request_id_is_rejected() {
    let member = Member::new();
    member.cluster_handle.create_vm(&caller_with_request_id(1, 1), &create_vm_request("web")).await.unwrap();
    let before = member.committed_state().revision;
    let error =
        member.cluster_handle.create_vm(&caller_with_request_id(1, 2), &create_vm_request("other")).await.unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::Conflict, "BE-2005"));
    assert_eq!(member.committed_state().revision, before);
}

#[tokio::test(start_paused = true)]
async fn repeated_request_through_lagging_member_runs_once() {
    let member = Member::new();
    member.start_lagging();
    let creating = member.cluster_handle.clone();
    let first = tokio::spawn(async move {
        creating.create_vm(&caller_with_request_id(1, 1), &create_vm_request("web")).await.unwrap()
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!first.is_finished(), "this member has not applied it yet");
    assert_eq!(member.proposed_command_names(), ["CreateVm"]);
    let before = member.committed_state();
    member.set_leadership(leadership_as_follower(2));
    let again =
        member.cluster_handle.create_vm(&caller_with_request_id(1, 1), &create_vm_request("web")).await.unwrap();
    assert_eq!(first.await.unwrap().revision, again.revision);
    assert!(member.committed_state() == before);
}

#[tokio::test(start_paused = true)]
async fn lagging_leader_rejects_only_after_read_barrier() {
    let member = Member::new();
    member.start_lagging();
    member.commit_through_other_member(create_image_command("fresh", 5));
    let answer = {
        let (control, request) =
            (member.cluster_handle.clone(), CreateVm { image: "fresh".into(), ..create_vm_request("web") });
        tokio::spawn(async move { control.create_vm(&caller_without_request_id(), &request).await })
    };
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(member.read_barrier_count(), 1);
    member.catch_up();
    assert!(answer.await.unwrap().is_ok());
    let error =
        member.cluster_handle.stop_vm(&caller_without_request_id(), &target("nobody"), false).await.unwrap_err();
    assert_eq!(
        (error.code, member.read_barrier_count()),
        ("BE-2002", 2),
        "a rejection costs one read barrier, however busy the cluster is"
    );
}

#[tokio::test(start_paused = true)]
async fn follower_resolves_names_after_read_barrier() {
    let mut world = World::new();
    let old = world.add_vm(1, berth_model::testing::vm_spec(1, berth_model::Bytes::mib(64)));
    let member = Member::of(world);
    member.set_leadership(leadership_as_follower(1));
    member.start_lagging();
    member.commit_through_other_member(delete_vm_command(old));
    let berth_state::Body::CreateVm { project, name, labels, annotations, spec, .. } =
        create_vm_command(1, berth_model::testing::vm_spec(1, berth_model::Bytes::mib(64)))
    else {
        unreachable!()
    };
    member.commit_through_other_member(berth_state::Body::CreateVm {
        uid: vm_uid(50),
        project,
        name,
        labels,
        annotations,
        spec,
    });
    let waiting = {
        let control = member.cluster_handle.clone();
        tokio::spawn(async move { control.stop_vm(&caller_without_request_id(), &target("vm-1"), false).await })
    };
    tokio::time::sleep(Duration::from_millis(10)).await;
    member.catch_up();
    let answer = waiting.await.unwrap().unwrap();
    assert_eq!(answer.vm().unwrap().0.uid(), vm_uid(50));
}

#[tokio::test(start_paused = true)]
async fn answer_waits_for_local_apply_with_timeout() {
    let member = Member::new();
    member.start_lagging();
    let error =
        member.cluster_handle.create_vm(&caller_without_request_id(), &create_vm_request("web")).await.unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::Unavailable, "BE-5004"));
    let revision = member.committed_state().revision;
    assert!(error.message.starts_with(&format!("the change was made at revision {revision}")), "{}", error.message);
    assert!(member.committed_state().vm_by_name(&"default".parse().unwrap(), &"web".parse().unwrap()).is_some());
}

#[tokio::test(start_paused = true)]
async fn lost_answer_is_unknown_until_retried() {
    let member = Member::new();
    member.set_next_result(NextResult::AnswerLost);
    let error =
        member.cluster_handle.create_vm(&caller_with_request_id(1, 1), &create_vm_request("web")).await.unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::Unknown, "BE-5002"));
    let advice = "repeat with the same request ID: it is never executed twice";
    assert_eq!(error.hint.as_deref(), Some(advice));
    let before = member.committed_state().revision;
    let answer =
        member.cluster_handle.create_vm(&caller_with_request_id(1, 1), &create_vm_request("web")).await.unwrap();
    assert_eq!((answer.revision, member.committed_state().revision), (before, before));
}

#[tokio::test(start_paused = true)]
async fn draft_gets_its_result_after_a_lost_answer() {
    let member = Member::new();
    let mut draft = member.cluster_handle.draft(&member.cluster_handle.applied_state());
    let vm = create_vm_command(1, berth_model::testing::vm_spec(1, berth_model::Bytes::mib(64)));
    draft.push(&caller_without_request_id().actor, vm).unwrap();
    member.set_next_result(NextResult::AnswerLost);
    let view = member.cluster_handle.commit(&mut draft).await.unwrap();
    assert!(view.is_some_and(|view| view.vms.contains_key(&vm_uid(1))), "a second execution would be rejected");
}

#[tokio::test(start_paused = true)]
async fn consensus_errors_are_returned() {
    let member = Member::new();
    let table = [
        (ConsensusError::NoLeader, "BE-5001"),
        (ConsensusError::Stopped("the disk failed".into()), "BE-5003"),
        (ConsensusError::TooLarge { bytes: 2, limit: 1 }, "BE-1009"),
    ];
    for (failure, code) in table {
        member.set_next_result(NextResult::Fails(failure));
        let error = member
            .cluster_handle
            .create_vm(&caller_with_request_id(1, 1), &create_vm_request("web"))
            .await
            .unwrap_err();
        assert_eq!(error.code, code);
    }
    assert!(member.committed_state().vms.is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_stale_reads_work_without_leader() {
    let member = Member::new();
    member.set_leadership(leadership_without_leader(1));
    assert!(member.cluster_handle.view(Consistency::Stale).await.is_ok());
    let read = member.cluster_handle.view(Consistency::Linearizable).await.unwrap_err();
    let write =
        member.cluster_handle.create_vm(&caller_without_request_id(), &create_vm_request("web")).await.unwrap_err();
    assert_eq!((read.code, write.code), ("BE-5001", "BE-5001"));
    assert_eq!(write.message, "the cluster has no leader at present; nothing was changed");
}

#[tokio::test(start_paused = true)]
async fn requests_before_bootstrap_are_unavailable() {
    let member = Member::of(World::empty());
    let error =
        member.cluster_handle.create_vm(&caller_without_request_id(), &create_vm_request("web")).await.unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::Unavailable, "BE-5001"));
    assert!(member.proposed_command_names().is_empty());
}

#[tokio::test(start_paused = true)]
async fn vm_and_image_changes_reach_the_state() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    let control = &member.cluster_handle;
    control.create_vm(&caller_without_request_id(), &create_vm_request("web")).await.unwrap();
    let halted = control.stop_vm(&caller_without_request_id(), &target("web"), false).await.unwrap();
    assert_eq!(halted.vm().unwrap().0.spec.run, RunStrategy::Halted);
    let error = control.restart_vm(&caller_without_request_id(), &target("web"), false).await.unwrap_err();
    assert_eq!((error.code, error.hint.as_deref()), ("BE-2008", Some("start it with 'berth vm start'")));
    let stale = Target { expected_revision: Some(halted.revision.0 - 1), ..target("web") };
    assert_eq!(control.start_vm(&caller_without_request_id(), &stale).await.unwrap_err().code, "BE-2003");
    control.start_vm(&caller_without_request_id(), &target("web")).await.unwrap();
    let restarted = control.restart_vm(&caller_without_request_id(), &target("web"), false).await.unwrap();
    assert_eq!(restarted.vm().unwrap().0.restart_count, 1);
    assert_eq!(control.delete_image(&caller_without_request_id(), "tiny").await.unwrap_err().code, "BE-2009");
    let deleted = control.delete_vm(&caller_without_request_id(), &target("web")).await.unwrap();
    assert!(deleted.vm().is_none());
    control.delete_image(&caller_without_request_id(), "tiny").await.unwrap();
    assert_eq!(control.delete_image(&caller_without_request_id(), "tiny").await.unwrap_err().code, "BE-2002");
    let image = CreateImage {
        name: "tiny".into(),
        sha256: berth_model::testing::digest(1).to_string(),
        virtual_size: 1 << 20,
        ..CreateImage::default()
    };
    let created = control.create_image(&caller_without_request_id(), &image).await.unwrap();
    assert!(created.view.images.contains_key("tiny") && created.vm().is_none());
    assert!(created.revision > Revision(0));
}

/// A member with the VM `web`, which another member has labelled without this member knowing it yet.
async fn member_with_outdated_vm() -> (Member, Revision) {
    let member = Member::new();
    let created =
        member.cluster_handle.create_vm(&caller_without_request_id(), &create_vm_request("web")).await.unwrap();
    member.start_lagging();
    member.commit_through_other_member(berth_state::Body::SetLabels {
        vm: created.vm().unwrap().0.uid(),
        set: [("app".into(), "web".into())].into(),
        remove: Vec::new(),
        expect: berth_state::Precondition::default(),
    });
    (member, created.revision)
}

fn update_of_cpus() -> UpdateVm {
    UpdateVm { fields: vec!["cpus".into()], new_values: CreateVm { cpus: Some(3), ..CreateVm::default() } }
}

#[tokio::test(start_paused = true)]
async fn update_that_meets_another_change_is_made_once() {
    let (member, _) = member_with_outdated_vm().await;
    let (caller, web, update) = (caller_with_request_id(1, 1), target("web"), update_of_cpus());
    let (first, ()) = tokio::join!(member.cluster_handle.update_vm(&caller, &web, &update), async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        member.catch_up();
    });
    let first = first.unwrap();
    let (vm, _) = first.vm().unwrap();
    assert_eq!((vm.spec.cpus, vm.meta.labels.len()), (3, 1));
    let proposed = member.proposed_command_names();
    assert_eq!(proposed.iter().filter(|name| **name == "SetSpec").count(), 2);

    let again = member.cluster_handle.update_vm(&caller, &web, &update).await.unwrap();
    assert_eq!((again.revision, member.proposed_command_names()), (first.revision, proposed));
}

#[tokio::test(start_paused = true)]
async fn update_with_expected_revision_is_not_repeated() {
    let (member, revision) = member_with_outdated_vm().await;
    let web = Target { expected_revision: Some(revision.0), ..target("web") };
    let refusal = member.cluster_handle.update_vm(&caller_with_request_id(1, 1), &web, &update_of_cpus()).await;
    assert_eq!(refusal.unwrap_err().code, "BE-2003");
    assert_eq!(member.proposed_command_names().iter().filter(|name| **name == "SetSpec").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn apply_rejects_what_stale_admission_accepted() {
    let member = Member::new();
    member.start_lagging();
    member.commit_through_other_member(create_vm_command(
        1,
        berth_model::testing::vm_spec(1, berth_model::Bytes::mib(64)),
    ));
    let error =
        member.cluster_handle.create_vm(&caller_without_request_id(), &create_vm_request("vm-1")).await.unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::AlreadyExists, "BE-2001"));
    assert_eq!((member.read_barrier_count(), member.proposed_command_names().len()), (0, 2), "admission accepted it");
}
