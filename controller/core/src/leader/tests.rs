//! Tests of the leader's loop with a clock that the tests control.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use berth_model::ceph::{CephOrder, CephReport};
use berth_model::failover::{BmcReading, PowerAction, WitnessCall};
use berth_model::host::{Host, Liveness};
use berth_model::session::{ToController, ToHost};
use berth_model::storage::{
    BackupAnswer, BackupCall, BackupCheck, DiskListing, DiskSearch, ImageImport, ImageSource, JobResult, Peer,
    PoolOnHost, PoolProbe, Progress, Task, TaskStatus,
};
use berth_model::testing::{MachineShape, cluster_id, host_uid, vm_spec, vm_uid, volume_uid};
use berth_model::{Bytes, HostUid, Millis, Uid};
use berth_state::storage::{SnapshotSource, StorageCommand, VolumeContent};
use berth_state::testing::storage::{create_snapshot, create_volume_in, new_object};
use berth_state::testing::{World, create_vm_command};

use super::streams::tests::TestLink;
use crate::in_memory::SilentHosts;
use crate::leader::{self, AnyDuty, Duty, Step};
use crate::liveness::{LOST_AFTER, SUSPECT_AFTER};
use crate::ports::{BmcAccess, CallError, ConsensusError, CpuUse, Hosts, Readable};
use crate::testing::{FakeHost, Member, NextResult, first_report, leadership_as_follower, leadership_as_leader};

fn run_leader(member: &Member) -> tokio::task::JoinHandle<()> {
    run_leader_with(member, Vec::new)
}

/// Runs all duties and some more. No host answers their calls, which must not delay anything else.
fn run_leader_with(
    member: &Member,
    mut more: impl FnMut() -> Vec<AnyDuty> + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    let duties = move |now| leader::duties(cluster_id(), Vec::new(), TestLink, now).into_iter().chain(more()).collect();
    tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(SilentHosts), duties))
}

/// A duty that calls a function at each look, and another when the reply to its first request is sent.
struct Hooks {
    on_look: Box<dyn FnMut() + Send>,
    on_reply: fn(),
}

impl Duty for Hooks {
    type Event = ();

    fn start(&mut self, step: &mut Step<'_, ()>) {
        let on_reply = self.on_reply;
        step.read(move |_| on_reply());
    }

    fn look(&mut self, _: &mut Step<'_, ()>) {
        (self.on_look)();
    }

    fn handle(&mut self, (): (), _: &mut Step<'_, ()>) {}
}

async fn panic_message(leader: tokio::task::JoinHandle<()>) -> &'static str {
    let ended = tokio::time::timeout(Duration::from_secs(60), leader).await.expect("the loop ends");
    *ended.unwrap_err().into_panic().downcast().unwrap()
}

pub(crate) async fn advance_time(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

fn liveness(member: &Member) -> Liveness {
    member.committed_state().hosts[&host_uid(1)].liveness
}

/// A host that sends a heartbeat every two seconds until its task is aborted.
async fn spawn_live_host(member: &Member) -> tokio::task::JoinHandle<()> {
    let mut host = member.connect(1).await;
    assert!(matches!(host.next_message().await, ToHost::Welcome(_)));
    assert_eq!(host.next_message().await, ToHost::Keeper(None));
    assert!(matches!(host.next_message().await, ToHost::DesiredSet { .. }));
    host.report(first_report()).await;
    tokio::spawn(async move {
        let FakeHost { sender: to, receiver: mut from, task: _task } = host;
        for number in 1.. {
            if to.send(ToController::Heartbeat { number }).await.is_err() {
                return;
            }
            let quiet = tokio::time::sleep(Duration::from_secs(2));
            tokio::pin!(quiet);
            loop {
                tokio::select! {
                    () = &mut quiet => break,
                    message = from.recv() => if matches!(message, None | Some(ToHost::Redirect { .. })) { return },
                }
            }
        }
    })
}

#[tokio::test(start_paused = true)]
async fn first_leader_bootstraps_cluster() {
    let member = Member::of(World::empty());
    let task = run_leader(&member);
    advance_time(1).await;
    assert_eq!(member.committed_state().info.unwrap().id, cluster_id());
    assert_eq!(member.proposed_command_names(), ["Bootstrap"]);
    task.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_bootstrap_is_retried() {
    let member = Member::of(World::empty());
    member.set_next_leader_result(NextResult::Fails(ConsensusError::OutcomeUnknown("no majority".into())));
    run_leader(&member);
    advance_time(3).await;
    assert_eq!(member.proposed_command_names(), ["Bootstrap", "Bootstrap"]);
    assert!(member.committed_state().info.is_some());
}

#[tokio::test(start_paused = true)]
async fn pending_vm_is_placed_once_without_delay() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    let host = spawn_live_host(&member).await;
    run_leader(&member);
    advance_time(5).await;
    member.commit_through_other_member(create_vm_command(1, vm_spec(2, Bytes::mib(128))));
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert!(member.committed_state().vms[&vm_uid(1)].assignment.is_some());
    let proposed = member.proposed_command_names().len();
    advance_time(600).await;
    assert_eq!(member.proposed_command_names().len(), proposed, "{:?}", member.proposed_command_names());
    host.abort();
}

#[tokio::test(start_paused = true)]
async fn pending_vm_is_placed_when_a_host_joins() {
    let member = Member::new();
    run_leader(&member);
    member.commit_through_other_member(create_vm_command(1, vm_spec(2, Bytes::mib(128))));
    advance_time(600).await;
    assert_eq!(member.proposed_command_names(), ["CreateVm", "NoteUnplaced"]);
    let host = spawn_live_host(&member).await;
    advance_time(1).await;
    assert!(member.committed_state().vms[&vm_uid(1)].assignment.is_some(), "{:?}", member.proposed_command_names());
    host.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_plan_is_retried() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    run_leader(&member);
    advance_time(1).await;
    for _ in 0..2 {
        member.set_next_leader_result(NextResult::Fails(ConsensusError::OutcomeUnknown("no majority".into())));
    }
    member.commit_through_other_member(create_vm_command(1, vm_spec(2, Bytes::mib(128))));
    advance_time(5).await;
    assert_eq!(member.proposed_command_names(), ["CreateVm", "Assign", "Assign", "Assign"]);
    assert!(member.committed_state().vms[&vm_uid(1)].assignment.is_some());
}

#[tokio::test(start_paused = true)]
async fn queue_longer_than_one_plan_is_fully_processed() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    for number in 0..450 {
        world.add_vm(number, vm_spec(200, Bytes::mib(64)));
    }
    world.add_vm(999, vm_spec(1, Bytes::mib(64)));
    let member = Member::of(world);
    run_leader(&member);
    tokio::time::sleep(Duration::from_millis(10)).await;
    let committed = member.committed_state();
    assert!(committed.vms[&vm_uid(999)].assignment.is_some(), "blocked by VMs that never fit");
    assert!(committed.waiting_vms().all(|vm| vm.unplaced.is_some()));
    let proposed = member.proposed_command_names().len();
    advance_time(5).await;
    assert_eq!(member.proposed_command_names().len(), proposed);
}

#[tokio::test(start_paused = true)]
async fn silent_host_becomes_suspect_then_lost_then_alive() {
    let member = Member::new();
    run_leader(&member);
    let host = spawn_live_host(&member).await;
    advance_time(30).await;
    assert_eq!(liveness(&member), Liveness::Alive);
    host.abort();
    advance_time(SUSPECT_AFTER.0 / 1000 + 2).await;
    assert_eq!(liveness(&member), Liveness::Suspect);
    advance_time((LOST_AFTER.0 - SUSPECT_AFTER.0) / 1000).await;
    assert_eq!(liveness(&member), Liveness::Lost);
    let host = spawn_live_host(&member).await;
    advance_time(2).await;
    assert_eq!(liveness(&member), Liveness::Alive);
    advance_time(300).await;
    let changes = member.proposed_command_names().into_iter().filter(|name| *name == "SetLiveness").count();
    assert_eq!(changes, 2, "Suspect and Lost; the host's report made it alive");
    host.abort();
}

#[tokio::test(start_paused = true)]
async fn wall_clock_step_does_not_affect_liveness() {
    let member = Member::new();
    run_leader(&member);
    let host = spawn_live_host(&member).await;
    advance_time(10).await;
    for step in [86_400_000, -2 * 86_400_000, 3_600_000] {
        member.clock.shift_wall_clock(step);
        advance_time(20).await;
    }
    assert!(!member.proposed_command_names().contains(&"SetLiveness"), "{:?}", member.proposed_command_names());
    host.abort();
}

#[tokio::test(start_paused = true)]
async fn new_leader_waits_before_marking_hosts_suspect() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    member.set_leadership(leadership_as_follower(1));
    run_leader(&member);
    advance_time(600).await;
    assert!(member.proposed_command_names().is_empty(), "a follower proposes nothing");
    member.set_leadership(leadership_as_leader(2));
    advance_time(6).await;
    assert_eq!(liveness(&member), Liveness::Alive);
    advance_time(4).await;
    assert_eq!(liveness(&member), Liveness::Suspect);
}

#[tokio::test(start_paused = true)]
async fn deposed_leader_stops_proposing() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    run_leader(&member);
    advance_time(1).await;
    member.set_leadership(leadership_as_follower(2));
    advance_time(1).await;
    member.commit_through_other_member(create_vm_command(1, vm_spec(2, Bytes::mib(128))));
    advance_time(100).await;
    assert_eq!(member.proposed_command_names(), ["CreateVm"]);
    member.set_leadership(leadership_as_leader(3));
    advance_time(1).await;
    assert!(member.committed_state().vms[&vm_uid(1)].assignment.is_some());
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_step_ends_the_loop() {
    let member = Member::new();
    let duty = || vec![AnyDuty::new(Hooks { on_look: Box::new(|| panic!("in a step")), on_reply: || () })];
    assert_eq!(panic_message(run_leader_with(&member, duty)).await, "in a step");
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_request_to_the_log_ends_the_loop() {
    let member = Member::new();
    let duty = || vec![AnyDuty::new(Hooks { on_look: Box::new(|| ()), on_reply: || panic!("in a read") })];
    assert_eq!(panic_message(run_leader_with(&member, duty)).await, "in a read");
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_call_to_a_host_ends_the_loop() {
    let member = Member::of(world_with_job());
    let leader = run_leader_with_hosts(&member, |_| panic!("in a call"));
    assert_eq!(panic_message(leader).await, "in a call");
}

/// With the real clock: a paused one stands still while a step runs.
#[tokio::test]
async fn blocked_step_does_not_delay_placement() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    let (entered_sender, mut entered) = tokio::sync::mpsc::channel(1);
    let (release, released) = std::sync::mpsc::channel::<()>();
    let on_look = Box::new(move || {
        entered_sender.try_send(()).ok();
        released.recv().ok();
    });
    let mut duty = Some(AnyDuty::new(Hooks { on_look, on_reply: || () }));
    run_leader_with(&member, move || duty.take().into_iter().collect());
    entered.recv().await.unwrap();
    member.commit_through_other_member(create_vm_command(1, vm_spec(2, Bytes::mib(128))));
    let mut states = member.cluster_handle.state_changes();
    let placed = states.wait_for(|view| view.vms[&vm_uid(1)].assignment.is_some());
    assert!(tokio::time::timeout(Duration::from_secs(60), placed).await.is_ok());
    drop(release);
}

#[tokio::test(start_paused = true)]
async fn useful_move_is_proposed_once() {
    let mut world = World::new();
    let first_host = world.add_host(1, MachineShape::with_cores(8).inventory());
    world.add_host(2, MachineShape::with_cores(8).inventory());
    for number in 1..=2 {
        let vm = world.add_vm(number, vm_spec(3, Bytes::mib(128)));
        world.assign(vm, first_host, (number - 1) * 3..number * 3, 0);
    }
    world.now = world.now.plus(Millis(11 * 60 * 1000));
    world.add_vm(3, vm_spec(1, Bytes::mib(128)));
    let member = Member::of(world);
    let duties = |_| vec![AnyDuty::new(super::rebalance::Rebalance::default())];
    tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(SilentHosts), duties));
    advance_time(1000).await;
    assert_eq!(member.proposed_command_names(), ["NoteProposals"]);
    let moves: Vec<_> =
        member.committed_state().move_proposals.iter().map(|stored| (stored.vm, stored.from, stored.to)).collect();
    assert_eq!(moves, [(vm_uid(1), host_uid(1), host_uid(2))]);
}

type AnswerTask = dyn Fn(&Task) -> Result<TaskStatus, CallError> + Send + Sync;
/// Returns the answer of a host and the seconds that it takes, or nothing if the call fails.
type ProbePool = dyn Fn(HostUid, &PoolProbe) -> Option<(PoolOnHost, u64)> + Send + Sync;

/// Hosts that answer one kind of call by a function, and no other.
pub(crate) enum ScriptedHosts {
    Tasks(Box<AnswerTask>),
    Pools(Box<ProbePool>),
    BackupPool(fn(HostUid) -> Result<BackupAnswer, CallError>),
    CpuUse(Box<dyn Fn(HostUid) -> CpuUse + Send + Sync>),
}

#[async_trait]
impl Hosts for ScriptedHosts {
    async fn run_task(&self, host: &Host, task: &Task) -> Result<TaskStatus, CallError> {
        let Self::Tasks(answer) = self else { return SilentHosts.run_task(host, task).await };
        advance_time(2).await;
        answer(task)
    }

    async fn probe_pools(&self, host: &Host, probes: &[PoolProbe]) -> Result<Vec<PoolOnHost>, CallError> {
        let Self::Pools(answer) = self else { return SilentHosts.probe_pools(host, probes).await };
        let answers: Option<(Vec<_>, Vec<_>)> = probes.iter().map(|probe| answer(host.uid(), probe)).collect();
        let (states, seconds) = answers.ok_or_else(|| CallError::Failed("the connection broke".into()))?;
        advance_time(seconds.into_iter().max().unwrap_or_default()).await;
        Ok(states)
    }

    async fn check_backups(&self, host: &Host, check: &BackupCheck) -> Result<BTreeMap<Uid, String>, CallError> {
        SilentHosts.check_backups(host, check).await
    }

    async fn call_backup_pool(&self, host: &Host, call: &BackupCall) -> Result<BackupAnswer, CallError> {
        let Self::BackupPool(answer) = self else { return SilentHosts.call_backup_pool(host, call).await };
        answer(host.uid())
    }

    async fn run_ceph_order(&self, _: &Host, _: &CephOrder) -> Result<CephReport, CallError> {
        std::future::pending().await
    }

    async fn list_disks(&self, host: &Host, search: &DiskSearch) -> Result<DiskListing, CallError> {
        SilentHosts.list_disks(host, search).await
    }

    async fn read_cpu_use(&self, host: &Host) -> Result<CpuUse, CallError> {
        let Self::CpuUse(answer) = self else { return SilentHosts.read_cpu_use(host).await };
        Ok(answer(host.uid()))
    }

    async fn witness(&self, _: &Host, _: &[WitnessCall]) -> Result<Vec<u64>, CallError> {
        std::future::pending().await
    }

    async fn read_bmc(&self, _: &BmcAccess) -> Result<BmcReading, String> {
        std::future::pending().await
    }

    async fn switch_power(&self, _: &BmcAccess, _: PowerAction) -> Result<(), String> {
        std::future::pending().await
    }

    async fn directory_report(&self) {
        SilentHosts.directory_report().await;
    }

    fn permit(&self, _: &Host, _: &Host, _: Readable<'_>) -> Option<Peer> {
        None
    }

    fn close_idle_connections(&self) {}
}

/// Runs only the jobs, so that hosts without heartbeats stay alive.
pub(crate) fn run_leader_with_hosts(
    member: &Member,
    answer: impl Fn(&Task) -> Result<TaskStatus, CallError> + Send + Sync + 'static,
) -> tokio::task::JoinHandle<()> {
    let duties = |_| vec![AnyDuty::new(super::jobs::Jobs::default())];
    tokio::spawn(leader::run(member.cluster_handle.clone(), Arc::new(ScriptedHosts::Tasks(Box::new(answer))), duties))
}

/// The job `first` writes a snapshot.
fn world_with_job() -> World {
    let mut world = World::with_pools();
    world.apply_ok(create_volume_in(1, "nfs", VolumeContent::Spec));
    world.apply_ok(create_snapshot("first", SnapshotSource::Volume(volume_uid(1)), None));
    world
}

#[tokio::test(start_paused = true)]
async fn failed_job_ends_and_its_removal_is_repeated() {
    let member = Member::of(world_with_job());
    let tasks = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&tasks);
    run_leader_with_hosts(&member, move |task| {
        let mut received = received.lock().unwrap();
        received.push(task.id);
        match received.len() {
            1 => Err(CallError::Failed("the connection broke".into())),
            2 => Ok(TaskStatus::Running(Progress::default())),
            3 | 4 => Ok(TaskStatus::Ended(JobResult::Failed { message: "the pool is gone".into() })),
            _ => Ok(TaskStatus::Ended(JobResult::Done)),
        }
    });
    advance_time(60).await;
    let tasks = tasks.lock().unwrap().clone();
    assert_eq!(tasks.len(), 5, "{tasks:?}");
    assert_eq!(tasks[..3], [new_object("first").uid; 3]);
    assert_ne!(tasks[3], tasks[4], "the host remembers the failure under the first ID");
    assert_eq!(member.proposed_command_names(), ["FinishJob", "FinishJob"]);
    assert_eq!(member.committed_state().running_jobs().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn download_of_cancelled_import_is_stopped() {
    let mut world = World::with_pools();
    let request = ImageImport { source: ImageSource::Upload { size: Bytes::mib(1) }, checksum: None, secret: None };
    world.apply_ok(StorageCommand::ImportImage { image: new_object("new"), request, is_refresh: false }.into());
    let member = Member::of(world);
    let cancellations = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&cancellations);
    run_leader_with_hosts(&member, move |task| {
        received.lock().unwrap().push(task.is_cancelled);
        Ok(TaskStatus::Running(Progress::default()))
    });
    advance_time(3).await;
    member.commit_through_other_member(StorageCommand::CancelJob { job: new_object("new").uid }.into());
    advance_time(60).await;
    assert_eq!(*cancellations.lock().unwrap(), [false, false, true]);
}
