//! The duty that has one host at a time change the metadata of each volume group (decision 48).
//!
//! It needs no linearizable read, because a host executes a turn only once, and only in the boot that it names.

use std::collections::BTreeMap;

use berth_model::host::Host;
use berth_model::storage::{
    GroupChange, GroupWork, JobResult, Pool, PoolOnHost, PoolProbe, Task, TaskStatus, Turn, VolumeGroup, Work,
};
use berth_model::{HostUid, Millis, Revision, Uid};
use berth_state::Cluster;
use berth_state::restore::are_disks_withheld;
use berth_state::storage::{GroupCommand, StorageCommand};

use super::duty::{Duty, Step};
use super::request::HostCall;
use crate::ports::CallError;
use crate::storage::limit_text;

const RETRY_DELAY: Millis = Millis(500);
/// So long a change that has failed lets later ones pass.
const REST: Millis = Millis::seconds(15);
/// So long hosts have to find a new LUN.
const LUN_TIMEOUT: Millis = Millis::seconds(300);

/// By pool, while it has changes. Each waits for one event.
#[derive(Default)]
pub(super) struct GroupTurns(BTreeMap<Uid, Writer>);

#[derive(Default)]
struct Writer {
    /// The ID of the task of a turn.
    task: Option<(Revision, Uid)>,
    resting_until: Vec<(GroupChange, Millis)>,
    /// Each leads to another host.
    failures: usize,
    /// The first LUN that a host does not see, and since when.
    missing_lun: Option<(String, Millis)>,
}

pub(super) enum Event {
    Ready,
    Probed(HostUid, Result<Vec<PoolOnHost>, CallError>),
    Answered(Revision, Result<TaskStatus, CallError>),
}

impl Duty for GroupTurns {
    type Event = (Uid, Event);

    fn look(&mut self, step: &mut Step<'_, Self::Event>) {
        for pool in step.view.pools().filter(|pool| !pool.group.changes.is_empty()) {
            self.0.entry(pool.meta.uid).or_insert_with(|| {
                let mut writer = Writer::default();
                writer.advance(pool, step);
                writer
            });
        }
    }

    fn handle(&mut self, (uid, event): Self::Event, step: &mut Step<'_, Self::Event>) {
        let pool = step.view.pools().find(|pool| pool.meta.uid == uid && !pool.group.changes.is_empty());
        let Some((pool, writer)) = pool.zip(self.0.get_mut(&uid)) else { return drop(self.0.remove(&uid)) };
        let command = match event {
            Event::Ready | Event::Answered(_, Ok(TaskStatus::Running(_))) => return writer.advance(pool, step),
            Event::Probed(host, answer) => {
                let is_able = match answer.as_deref() {
                    Ok([PoolOnHost::Ready { .. }]) => true,
                    Ok([PoolOnHost::Unavailable { reason }]) => reason == VolumeGroup::NOT_CREATED,
                    Ok(_) | Err(_) => false,
                };
                writer.failures += usize::from(!is_able);
                writer
                    .next_change(pool, step)
                    .filter(|_| is_able)
                    .map(|change| GroupCommand::BeginTurn { host, change })
            }
            Event::Answered(number, Ok(TaskStatus::Ended(JobResult::Failed { mut message }))) => {
                limit_text(&mut message);
                writer.failures += 1;
                // The volumes of a job must not be created after they were to be retired.
                let change = pool.group.turn.as_ref().map(|turn| turn.change.clone());
                let resting = change.filter(|change| change.job().is_none() && message != VolumeGroup::TURN_IS_OVER);
                writer.resting_until.extend(resting.map(|change| (change, Millis(step.now.0 + REST.0))));
                Some(GroupCommand::EndTurn { number, failure: Some(message) })
            }
            Event::Answered(number, Ok(TaskStatus::Ended(_))) => Some(GroupCommand::EndTurn { number, failure: None }),
            Event::Answered(_, Err(_)) => None,
        };
        match command {
            Some(command) => {
                step.propose(vec![StorageCommand::Group { pool: uid, command }.into()], move |_| (uid, Event::Ready));
            }
            None => step.after(RETRY_DELAY, (uid, Event::Ready)),
        }
    }
}

impl Writer {
    fn advance(&mut self, pool: &Pool, step: &mut Step<'_, (Uid, Event)>) {
        let (view, uid) = (step.view, pool.meta.uid);
        if let Some(Turn { number, host, boot, change }) = pool.group.turn.clone()
            && let Some(host) = view.hosts.get(&host)
        {
            self.task.take_if(|(turn, _)| *turn != number);
            let (_, id) = *self.task.get_or_insert_with(|| (number, step.fresh_uid()));
            let work = GroupWork::Turn { number, change: Some(change), may_create_group: !pool.is_initialised };
            let task = Task::new(id, Work::Group { pool: pool.to_ref(), boot, work });
            return step.run_task(host, task, move |answer| (uid, Event::Answered(number, answer)));
        }
        if let Some(device) = self.overdue_lun(pool, step) {
            let command = StorageCommand::Group { pool: uid, command: GroupCommand::DropLun(device) };
            return step.propose(vec![command.into()], move |_| (uid, Event::Ready));
        }
        let host = self.next_change(pool, step).and_then(|_| choose_host(view, pool, self.failures));
        let Some(host) = host else { return step.after(RETRY_DELAY, (uid, Event::Ready)) };
        // A host that has just died or lost the LUNs would keep its turn until an operator acts.
        let (probe, asked) =
            (PoolProbe { may_initialise: !pool.is_initialised, ..PoolProbe::of(pool.to_ref()) }, host.uid());
        let reply = step.reply(move |answer| (uid, Event::Probed(asked, answer)));
        step.call(host, HostCall::ProbePools(vec![probe], reply));
    }

    fn overdue_lun(&mut self, pool: &Pool, step: &Step<'_, (Uid, Event)>) -> Option<String> {
        let earlier = self.missing_lun.take();
        let waiting = pool.group.changes.iter().find(|change| step.view.host_without_lun(pool, change).is_some())?;
        let GroupChange::AddLun(device) = waiting.clone() else { return None };
        let since = earlier.filter(|(same, _)| *same == device).map_or(step.now, |(_, since)| since);
        if step.now.0 > since.0 + LUN_TIMEOUT.0 {
            return Some(device);
        }
        self.missing_lun = Some((device, since));
        None
    }

    fn next_change(&mut self, pool: &Pool, step: &Step<'_, (Uid, Event)>) -> Option<GroupChange> {
        self.resting_until.retain(|(_, until)| *until > step.now);
        let is_due = |change: &&GroupChange| {
            self.resting_until.iter().all(|(resting, _)| resting != *change)
                && step.view.host_without_lun(pool, change).is_none()
        };
        pool.group.changes.iter().find(is_due).filter(|_| !pool.group.may_have_unknown_turn).cloned()
    }
}

/// A cordoned host comes last, because it may be about to be switched off.
pub(super) fn choose_host<'a>(view: &'a Cluster, pool: &Pool, failures: usize) -> Option<&'a Host> {
    let mut hosts: Vec<&Host> =
        view.hosts.values().map(AsRef::as_ref).filter(|host| view.can_take_turn(pool, host)).collect();
    hosts.sort_by_key(|host| host.spec.cordoned);
    (!are_disks_withheld(view, pool)).then_some(hosts[failures.checked_rem(hosts.len())?])
}
