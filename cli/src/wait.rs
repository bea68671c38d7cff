//! Waits until a VM is in the requested state, by watching it. However the wait ends, the VM is not affected.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::vm_service_client::VmServiceClient;
use berth_proto::v1::watch_vms_event::Event;
use berth_view::VmView;
use tokio::time::Instant;

use crate::client::{AttemptError, Client, MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::printer::Printer;
use crate::progress::Progress;

/// The state that is waited for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Goal {
    Running,
    /// Shut down, or never started.
    Stopped,
    /// This many restarts were executed, and the VM runs.
    Restarted(u64),
    /// This many resets were executed, and the VM runs.
    Reset(u64),
    Paused,
    /// It has a host, and that host has reported it.
    Placed,
    /// The host has received this many changes of devices, and the VM has exactly the requested devices.
    DevicesUpdated(u64),
    Deleted,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum GoalState {
    Reached,
    NotYet(String),
    /// It can no longer be reached.
    Unreachable(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) project: String,
    pub(crate) name: String,
    /// UID, because another VM may get the same name.
    pub(crate) uid: String,
    /// Revision of the change that is waited for; older states of the VM are ignored.
    pub(crate) revision: u64,
}

/// Waits, and returns the last state of the VM; `None` if it was deleted.
pub(crate) async fn wait(
    client: &mut Client,
    printer: &mut Printer,
    target: &Target,
    goal: Goal,
    timeout: Duration,
) -> Result<Option<VmView>, Failure> {
    let mut progress = Progress::new(printer);
    let mut last = None;
    let watching = watch(client, &mut progress, target, goal, &mut last);
    tokio::select! {
        outcome = tokio::time::timeout(timeout, watching) => match outcome {
            Ok(Ok(())) => {
                drop(progress);
                Ok(last)
            }
            Ok(Err(failure)) => Err(failure),
            Err(_) => Err(timeout_failure(target, goal, last.as_ref(), progress.last_message(), timeout)),
        },
        _ = tokio::signal::ctrl_c() => Err(interrupted_failure(target, goal)),
    }
}

async fn watch(
    client: &mut Client,
    progress: &mut Progress<'_>,
    target: &Target,
    goal: Goal,
    last: &mut Option<VmView>,
) -> Result<(), Failure> {
    loop {
        let request = v1::WatchVmsRequest {
            project: target.project.clone(),
            name: target.name.clone(),
            consistency: v1::Consistency::Linearizable.into(),
            ..v1::WatchVmsRequest::default()
        };
        let mut stream = client
            .call(&RequestKind::Read, request, |channel, request| async move {
                VmServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES).watch_vms(request).await
            })
            .await?;
        let started = Instant::now();
        let mut listed = false;
        loop {
            match stream.message().await {
                Ok(Some(event)) => {
                    if let Some(state) = goal_state_of_event(target, goal, event, &mut listed, last) {
                        match state {
                            GoalState::Reached => return Ok(()),
                            GoalState::NotYet(text) => progress.update(text),
                            GoalState::Unreachable(reason) => return Err(Failure::failed(reason).code("BE-2002")),
                        }
                    }
                }
                Ok(None) => break,
                Err(status) => {
                    let error = AttemptError::from_status(&status);
                    progress.update(format!(
                        "{} ended the watch ({}); trying another controller",
                        client.current_address(),
                        error.summary()
                    ));
                    break;
                }
            }
        }
        client.use_next_controller();
        // Otherwise a controller that ends every watch at once would be asked in a tight loop.
        tokio::time::sleep_until(started + Duration::from_millis(500)).await;
    }
}

/// Evaluates an event; `None` if it is about something else.
fn goal_state_of_event(
    target: &Target,
    goal: Goal,
    event: v1::WatchVmsEvent,
    listed: &mut bool,
    last: &mut Option<VmView>,
) -> Option<GoalState> {
    let v1::WatchVmsEvent { revision, event } = event;
    match event? {
        Event::Added(vm) | Event::Modified(vm) => {
            let vm = VmView::from(vm);
            if vm.metadata.uid != target.uid || vm.metadata.revision < target.revision {
                return None;
            }
            let state = goal_state(goal, &vm);
            *listed = true;
            *last = Some(vm);
            Some(state)
        }
        Event::Deleted(vm) => {
            (VmView::from(vm).metadata.uid == target.uid).then(|| goal_state_when_deleted(target, goal, last))
        }
        Event::Bookmark(v1::Bookmark { initial_list_done }) => {
            (initial_list_done && !*listed && revision >= target.revision)
                .then(|| goal_state_when_deleted(target, goal, last))
        }
    }
}

fn goal_state_when_deleted(target: &Target, goal: Goal, last: &mut Option<VmView>) -> GoalState {
    *last = None;
    match goal {
        Goal::Deleted => GoalState::Reached,
        Goal::Running
        | Goal::Stopped
        | Goal::Restarted(_)
        | Goal::Reset(_)
        | Goal::Paused
        | Goal::Placed
        | Goal::DevicesUpdated(_) => {
            GoalState::Unreachable(format!("VM {}/{} was deleted during the wait", target.project, target.name))
        }
    }
}

fn goal_state(goal: Goal, vm: &VmView) -> GoalState {
    let status = &vm.status;
    let restarts = status.observed.as_ref().map_or(0, |observed| observed.restart_count);
    let reached = match goal {
        Goal::Running => status.phase == "Running",
        Goal::Restarted(count) => status.phase == "Running" && restarts >= count,
        Goal::Reset(count) => {
            status.phase == "Running" && status.observed.as_ref().is_some_and(|observed| observed.reset_count >= count)
        }
        Goal::Paused => status.phase == "Paused",
        Goal::Placed => status.placement.is_some() && status.observed.is_some(),
        Goal::DevicesUpdated(count) => has_requested_devices(vm, count),
        // A VM that waits for a host and is not to run does not run anywhere.
        Goal::Stopped => {
            let rests = matches!(vm.spec.run_strategy.as_str(), "Halted" | "Manual") || status.stopped;
            status.phase == "Stopped" || (status.phase == "Pending" && rests)
        }
        Goal::Deleted => false,
    };
    if reached {
        return GoalState::Reached;
    }
    let on = if status.host.is_empty() { String::new() } else { format!(" on {}", status.host) };
    let reason = if status.message.is_empty() { String::new() } else { format!(": {}", status.message) };
    GoalState::NotYet(format!("{} is {}{on}{reason}", vm.metadata.name, status.phase))
}

/// Whether a VM has exactly the requested volumes and NICs. A stopped VM gets them when it starts.
fn has_requested_devices(vm: &VmView, count: u64) -> bool {
    let Some(observed) = vm.status.observed.as_ref().filter(|_| vm.status.placement.is_some()) else {
        return vm.status.placement.is_none();
    };
    let runs = ["Running", "Paused"].contains(&vm.status.phase.as_str());
    let volumes: Vec<&String> = vm.spec.disks.iter().map(|disk| &disk.volume).collect();
    let macs: Vec<&String> = vm.status.macs.iter().collect();
    let is_there = |requested: &[&String], observed: &[String]| {
        requested.len() == observed.len() && requested.iter().all(|device| observed.contains(device))
    };
    let has_all = is_there(&volumes, &observed.plugged) && is_there(&macs, &observed.plugged_nics);
    observed.plug_count >= count && (has_all || !runs)
}

/// The command that shows a VM.
pub(crate) fn check_command(project: &str, name: &str) -> String {
    if project.is_empty() || project == "default" {
        format!("berth vm show {name}")
    } else {
        format!("berth --project {project} vm show {name}")
    }
}

fn describe_goal(goal: Goal) -> &'static str {
    match goal {
        Goal::Running => "is running",
        Goal::Stopped => "is stopped",
        Goal::Restarted(_) => "has restarted",
        Goal::Reset(_) => "was reset",
        Goal::Paused => "is paused",
        Goal::Placed => "is placed on its new host",
        Goal::DevicesUpdated(_) => "has the requested volumes and NICs",
        Goal::Deleted => "is deleted",
    }
}

fn timeout_failure(target: &Target, goal: Goal, last: Option<&VmView>, message: &str, timeout: Duration) -> Failure {
    let Target { project, name, .. } = target;
    let mut failure = Failure::failed(format!(
        "the request was accepted, but timed out after {} s while waiting until VM {project}/{name} {}",
        timeout.as_secs_f32(),
        describe_goal(goal)
    ));
    if !message.is_empty() {
        failure = failure.note(format!("last state: {message}"));
    }
    if let Some(unplaced) = last.and_then(|vm| vm.status.unplaced.as_ref()) {
        failure = failure.code("BE-3002");
        for refusal in &unplaced.refusals {
            failure = failure.note(format!("{}: {}", refusal.host, refusal.why));
        }
    }
    failure.hint(format!("the cluster continues with the request; see '{}'", check_command(project, name)))
}

fn interrupted_failure(target: &Target, goal: Goal) -> Failure {
    let Target { project, name, .. } = target;
    Failure::new(
        ExitStatus::Interrupted,
        format!(
            "interrupted while waiting until VM {project}/{name} {}; the cluster continues with the request",
            describe_goal(goal)
        ),
    )
    .hint(format!("see '{}'", check_command(project, name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use insta::assert_snapshot;

    fn vm(uid: &str, revision: u64, phase: v1::VmPhase, restarts: u64) -> v1::Vm {
        v1::Vm {
            meta: Some(v1::Meta { uid: uid.into(), name: "web-1".into(), revision, ..v1::Meta::default() }),
            status: Some(v1::VmStatus {
                phase: phase.into(),
                host_name: "h1".into(),
                message: "fetching".into(),
                ..v1::VmStatus::default()
            }),
            observed: Some(v1::Observed { restart_count: restarts, ..v1::Observed::default() }),
            ..v1::Vm::default()
        }
    }

    fn target() -> Target {
        Target { project: "default".into(), name: "web-1".into(), uid: "u1".into(), revision: 10 }
    }

    fn goal_states(goal: Goal, events: Vec<(u64, Event)>) -> Vec<Option<GoalState>> {
        let (mut listed, mut last) = (false, None);
        events
            .into_iter()
            .map(|(revision, event)| {
                let event = v1::WatchVmsEvent { revision, event: Some(event) };
                goal_state_of_event(&target(), goal, event, &mut listed, &mut last)
            })
            .collect()
    }

    fn end_of_list() -> Event {
        Event::Bookmark(v1::Bookmark { initial_list_done: true })
    }

    #[test]
    fn state_older_than_change_is_ignored() {
        let observed = goal_states(
            Goal::Running,
            vec![
                (9, Event::Added(vm("u1", 9, v1::VmPhase::Running, 0))),
                (11, Event::Modified(vm("u1", 11, v1::VmPhase::Starting, 0))),
                (12, Event::Modified(vm("u1", 12, v1::VmPhase::Running, 0))),
            ],
        );
        let not_yet = GoalState::NotYet("web-1 is Starting on h1: fetching".into());
        assert_eq!(observed, [None, Some(not_yet), Some(GoalState::Reached)]);
    }

    #[test]
    fn restart_is_done_when_host_reports_it() {
        let observed = goal_states(
            Goal::Restarted(2),
            vec![
                (11, Event::Added(vm("u1", 11, v1::VmPhase::Running, 1))),
                (12, Event::Modified(vm("u1", 12, v1::VmPhase::Running, 2))),
            ],
        );
        assert!(matches!(observed[0], Some(GoalState::NotYet(_))));
        assert_eq!(observed[1], Some(GoalState::Reached));
    }

    #[test]
    fn nic_is_attached_when_host_reports_it() {
        let mac = "52:54:00:80:00:03";
        let state = |plug_count, observed: &[&str]| {
            let mut vm = vm("u1", 11, v1::VmPhase::Running, 0);
            vm.assignment = Some(v1::Assignment::default());
            vm.nics = vec![v1::Nic {
                address: Some(v1::NicAddress { mac: mac.into(), ..v1::NicAddress::default() }),
                ..v1::Nic::default()
            }];
            let plugged_nics = observed.iter().copied().map(str::to_owned).collect();
            vm.observed = Some(v1::Observed { plug_count, plugged_nics, ..v1::Observed::default() });
            goal_state(Goal::DevicesUpdated(2), &VmView::from(vm)) == GoalState::Reached
        };
        assert!(state(2, &[mac]));
        assert!(!state(1, &[mac]) && !state(2, &[]) && !state(2, &[mac, "52:54:00:80:00:04"]));
    }

    #[test]
    fn vm_is_deleted_when_missing_from_list() {
        let other = Event::Added(vm("u2", 12, v1::VmPhase::Running, 0));
        assert_eq!(
            goal_states(Goal::Deleted, vec![(12, other), (12, end_of_list())]),
            [None, Some(GoalState::Reached)]
        );
        assert_eq!(goal_states(Goal::Deleted, vec![(9, end_of_list())]), [None], "the list is older than the deletion");
        let still = Event::Added(vm("u1", 11, v1::VmPhase::Deleting, 0));
        let observed = goal_states(Goal::Deleted, vec![(11, still), (11, end_of_list())]);
        assert!(matches!(observed.as_slice(), [Some(GoalState::NotYet(_)), None]));
        let deleted = Event::Deleted(vm("u1", 12, v1::VmPhase::Deleting, 0));
        assert_eq!(goal_states(Goal::Deleted, vec![(12, deleted.clone())]), [Some(GoalState::Reached)]);
        assert!(matches!(goal_states(Goal::Running, vec![(12, deleted)])[0], Some(GoalState::Unreachable(_))));
    }

    #[test]
    fn ended_wait_says_that_request_continues() {
        let mut waiting = vm("u1", 11, v1::VmPhase::Pending, 0);
        waiting.unplaced = Some(v1::Unplaced {
            refusals: vec![v1::HostRefusal { host: "h1".into(), why: "has 1 free thread, 2 are needed".into() }],
            ..v1::Unplaced::default()
        });
        let waiting = VmView::from(waiting);
        let message = "web-1 is Pending";
        let text =
            timeout_failure(&target(), Goal::Running, Some(&waiting), message, Duration::from_secs(30)).render(false);
        assert_snapshot!(text, @r"
        error[BE-3002]: the request was accepted, but timed out after 30 s while waiting until VM default/web-1 is running
          last state: web-1 is Pending
          h1: has 1 free thread, 2 are needed
        hint: the cluster continues with the request; see 'berth vm show web-1'
        ");
        let failure = interrupted_failure(&target(), Goal::Deleted);
        assert_eq!(failure.status().exit_code(), 130);
        assert_snapshot!(failure.render(false), @r"
        error: interrupted while waiting until VM default/web-1 is deleted; the cluster continues with the request
        hint: see 'berth vm show web-1'
        ");
    }
}
