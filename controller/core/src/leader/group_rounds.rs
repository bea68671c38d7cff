//! The duty that waits for all users of a volume group: before space is reused, and after a restore (decision 48).
//!
//! All unmap the retired volumes, so that no late write follows the erasure. One erases them. All unmap them again, so that
//! no late erasure hits the next disk (invariant: Extents are reused only when nobody maps them). A new leader begins anew.

use std::collections::{BTreeMap, VecDeque};

use berth_model::storage::{GroupWork, JobResult, Pool, Task, TaskStatus, Work};
use berth_model::{HostUid, Millis, Uid};
use berth_state::storage::{GroupCommand, StorageCommand};

use super::duty::{Duty, Step};
use super::group_turns::choose_host;
use super::request::Proposed;
use crate::ports::CallError;
use crate::storage::limit_text;

const RETRY_DELAY: Millis = Millis::seconds(3);
/// A volume is often still open for a moment.
const UNREPORTED_FAILURES: usize = 3;

/// By pool. Each waits for one event.
#[derive(Default)]
pub(super) struct GroupRounds(BTreeMap<Uid, Round>);

struct Round {
    work: GroupWork,
    /// Those that have not done it yet. They are asked one after the other.
    hosts: VecDeque<HostUid>,
    /// Of the first of them.
    task: Option<Uid>,
    failures: usize,
}

pub(super) enum Event {
    Ready,
    Pause,
    Answered(Result<TaskStatus, CallError>),
    Ended,
}

impl Duty for GroupRounds {
    type Event = (Uid, Event);

    fn look(&mut self, step: &mut Step<'_, Self::Event>) {
        for pool in step.view.pools() {
            let work = match pool.group.retired_in {
                _ if pool.group.may_have_unknown_turn => {
                    GroupWork::Turn { number: step.view.revision, change: None, may_create_group: false }
                }
                Some(up_to) => GroupWork::Unmap { up_to, are_erased: false },
                None => continue,
            };
            self.0.entry(pool.meta.uid).or_insert_with(|| {
                let mut round = Round::of_users(pool, work);
                round.advance(pool, step);
                round
            });
        }
    }

    fn handle(&mut self, (uid, event): Self::Event, step: &mut Step<'_, Self::Event>) {
        let pool = step.view.pools().find(|pool| pool.meta.uid == uid);
        match (pool.zip(self.0.get_mut(&uid)), event) {
            (None, _) | (_, Event::Ended) => {
                self.0.remove(&uid);
                step.look_again();
            }
            (_, Event::Pause | Event::Answered(Err(_))) => step.after(RETRY_DELAY, (uid, Event::Ready)),
            (Some((pool, round)), Event::Ready | Event::Answered(Ok(TaskStatus::Running(_)))) => {
                round.advance(pool, step);
            }
            (Some((pool, round)), Event::Answered(Ok(TaskStatus::Ended(JobResult::Failed { message })))) => {
                round.note_failure(pool, &message, step);
            }
            (Some((pool, round)), Event::Answered(Ok(TaskStatus::Ended(_)))) => {
                if let GroupWork::Erase { up_to } = round.work {
                    *round = Round::of_users(pool, GroupWork::Unmap { up_to, are_erased: true });
                } else {
                    round.next_host();
                }
                round.advance(pool, step);
            }
        }
    }
}

impl Round {
    fn of_users(pool: &Pool, work: GroupWork) -> Self {
        Self { work, hosts: pool.group.users.iter().copied().collect(), task: None, failures: 0 }
    }

    fn next_host(&mut self) {
        self.hosts.pop_front();
        self.task = None;
    }

    fn advance(&mut self, pool: &Pool, step: &mut Step<'_, (Uid, Event)>) {
        let (view, uid) = (step.view, pool.meta.uid);
        while self.hosts.front().is_some_and(|host| !pool.group.users.contains(host)) {
            self.next_host();
        }
        match self.work {
            _ if !self.hosts.is_empty() => {}
            GroupWork::Unmap { up_to, are_erased: false } | GroupWork::Erase { up_to } => {
                self.work = GroupWork::Erase { up_to };
                self.hosts.extend(choose_host(view, pool, self.failures).map(berth_model::host::Host::uid));
            }
            GroupWork::Unmap { up_to, are_erased: true } => {
                return propose(uid, GroupCommand::NoteErased(up_to), Event::Ended, step);
            }
            GroupWork::Turn { .. } => return propose(uid, GroupCommand::EndUnknownTurn, Event::Ended, step),
        }
        // A host that is new or has rebooted would erase the volumes of the last round again, while their extents are freed.
        let must_wait = matches!(self.work, GroupWork::Erase { .. }) && pool.group.has_removal();
        let host = self.hosts.front().and_then(|host| view.hosts.get(host));
        let Some(host) = host.filter(|host| view.runs_tasks(host) && !must_wait) else {
            return step.after(RETRY_DELAY, (uid, Event::Ready));
        };
        let work = Work::Group { pool: pool.to_ref(), boot: host.boot.clone(), work: self.work.clone() };
        let task = Task::new(*self.task.get_or_insert_with(|| step.fresh_uid()), work);
        step.run_task(host, task, move |answer| (uid, Event::Answered(answer)));
    }

    fn note_failure(&mut self, pool: &Pool, cause: &str, step: &mut Step<'_, (Uid, Event)>) {
        let host =
            self.hosts.front().and_then(|host| step.view.hosts.get(host)).map_or("", |host| host.meta.name.as_str());
        let mut message = format!("host {host} cannot release deleted disks: {cause}");
        limit_text(&mut message);
        (self.task, self.failures) = (None, self.failures + 1);
        if let GroupWork::Erase { .. } = self.work {
            self.hosts.clear();
        }
        if self.failures > UNREPORTED_FAILURES && pool.group.failure.is_empty() {
            propose(pool.meta.uid, GroupCommand::NoteFailure(message), Event::Pause, step);
        } else {
            step.after(RETRY_DELAY, (pool.meta.uid, Event::Ready));
        }
    }
}

fn propose(pool: Uid, command: GroupCommand, next: Event, step: &mut Step<'_, (Uid, Event)>) {
    // A command without an answer may still be committed. So the round stays and repeats it, and no other begins before that.
    let to_event = move |answer: Proposed| (pool, if answer.is_ok() { next } else { Event::Pause });
    step.propose(vec![StorageCommand::Group { pool, command }.into()], to_event);
}

#[cfg(test)]
mod tests;
