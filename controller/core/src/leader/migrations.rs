//! The duty that books queued migrations, gives up those that cannot go on, and forgets old ones.
//!
//! The queue is served by priority, then by age. A migration that cannot be booked is passed over, so it holds up no
//! other. Deadlines are measured by this leader's own clock, and start again under a new leader.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use berth_model::host::Liveness;
use berth_model::mobility::{Migration, MigrationCause, MigrationState};
use berth_model::{Millis, Uid};
use berth_planner::PlannerIndex;
use berth_planner::migration::{MovePlanner, NoTarget, Outlook, PlannedMove, find_obstacle};
use berth_state::mobility::MigrationCommand;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use super::request::Proposed;
use crate::reconcile::MAX_COMMANDS_PER_PROPOSAL;

/// How often deadlines are checked while there are migrations.
const TICK: Millis = Millis::seconds(1);
/// How long a migration may wait for anything but its turn. Enough for a restart of a host daemon or a short job.
const MAX_BLOCKED: Millis = Millis::seconds(5 * 60);
/// How long a host may take for its step before the copy. Allocating a terabyte of hugepages takes about two minutes.
const MAX_PREPARATION: Millis = Millis::seconds(5 * 60);
/// How long a target may take to fetch images.
const MAX_IMAGE_FETCH: Millis = Millis::seconds(60 * 60);
/// A failed search visits every host. It is repeated after a tick, or after this time for each queued migration, so
/// that the end of a long queue is reached before its start is due again.
const RETRY_DELAY_PER_QUEUED: Millis = Millis(50);
/// Keeps one look short, and with it the rest that follows.
const MAX_FAILED_SEARCHES: usize = 16;
/// The planner's cache is as large as the cluster, and is dropped after this time without migrations.
const KEEP_INDEX_FOR: Millis = Millis::seconds(10 * 60);

#[derive(Default)]
pub(super) struct MigrationQueue {
    index: Option<PlannerIndex>,
    last_active_at: Millis,
    blocked: BTreeMap<Uid, Blocked>,
    /// What each booked migration waits for, and since when.
    preparing: BTreeMap<Uid, (Preparation, Millis)>,
    /// Those of the last look.
    under_way: Vec<Uid>,
    /// What follows from rejected bookings, for the next look.
    unproposed: Vec<MigrationCommand>,
    is_proposing: bool,
    is_tick_set: bool,
}

/// A queued migration that could not be booked.
#[derive(Clone, Copy)]
struct Blocked {
    /// None while it waits only for its turn.
    since: Option<Millis>,
    next_search_at: Millis,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Preparation {
    Images,
    Target,
    Source,
}

pub(super) enum Event {
    Tick,
    /// For each command: its migration, if it is a booking.
    Proposed(Vec<Option<Uid>>, Proposed),
}

impl Duty for MigrationQueue {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now) = (step.view, step.now);
        let has_migrations = view.active_migrations().next().is_some();
        if has_migrations {
            self.last_active_at = now;
        } else if now.0 >= self.last_active_at.0 + KEEP_INDEX_FOR.0 {
            self.index = None;
        }
        if (has_migrations || self.index.is_some()) && !std::mem::replace(&mut self.is_tick_set, true) {
            step.after(TICK, Event::Tick);
        }
        let mut commands = std::mem::take(&mut self.unproposed);
        commands.extend(self.abort_stuck(view, now));
        self.serve_queue(step, &mut commands);
        let migrations = view.forgettable_migrations(view.certain_time());
        if !migrations.is_empty() {
            commands.push(MigrationCommand::Forget { migrations });
        }
        // Notes come last, because a long queue has more of them than a proposal holds.
        commands.sort_by_key(|command| matches!(command, MigrationCommand::NoteWaiting { .. }));
        commands.truncate(MAX_COMMANDS_PER_PROPOSAL);
        if commands.is_empty() {
            return;
        }
        let booking_of = |command: &MigrationCommand| match command {
            MigrationCommand::Book { migration, .. } => Some(*migration),
            _ => None,
        };
        let bookings = commands.iter().map(booking_of).collect();
        self.is_proposing = true;
        step.propose(commands.into_iter().map(Body::from).collect(), |result| Event::Proposed(bookings, result));
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        let Event::Proposed(bookings, result) = event else {
            self.is_tick_set = false;
            return step.look_again();
        };
        self.is_proposing = false;
        // After a success the state has changed, which causes the next look. After a failure, the tick does.
        let answers = result.inspect_err(|error| tracing::warn!("failed to propose steps of migrations: {error}"));
        for (booking, answer) in bookings.into_iter().zip(answers.unwrap_or_default()) {
            let migration = booking.and_then(|uid| step.view.mobility.migrations.get(&uid));
            let queued = migration.filter(|migration| migration.state == MigrationState::Queued);
            // This is normal when a new VM has just taken the same resources.
            if let (Some(migration), Err(rejection)) = (queued, answer.result) {
                let no_target = NoTarget { reason: rejection.to_string(), outlook: Outlook::Later };
                let command = self.pass_over(step.view, migration, no_target, step.now, TICK);
                self.unproposed.extend(command);
            }
        }
    }

    /// A plan from a state without the last one would book the same resources again.
    fn is_busy(&self) -> bool {
        self.is_proposing
    }

    /// A user waits for the booking, and a look at an empty queue costs next to nothing.
    fn pause(&self, _view: &Cluster) -> Millis {
        Millis(5)
    }
}

impl MigrationQueue {
    /// The hosts watch over a copy themselves, as long as both are alive.
    fn abort_stuck(&mut self, view: &Cluster, now: Millis) -> Vec<MigrationCommand> {
        let earlier = std::mem::take(&mut self.preparing);
        let mut commands = Vec::new();
        for migration in view.migrations_under_way().filter(|one| one.state != MigrationState::Switched) {
            let uid = migration.meta.uid;
            let mut reason = silent_host_reason(view, migration);
            if let Some(awaited) = Preparation::of(view, migration) {
                let since = earlier.get(&uid).filter(|(same, _)| *same == awaited).map_or(now, |(_, since)| *since);
                self.preparing.insert(uid, (awaited, since));
                reason = reason.or_else(|| awaited.timeout_reason(Millis(now.0 - since.0)));
            }
            commands.extend(reason.map(|reason| MigrationCommand::Abort { migration: uid, reason }));
        }
        commands
    }

    fn serve_queue(&mut self, step: &mut Step<'_, Event>, commands: &mut Vec<MigrationCommand>) {
        let (view, now) = (step.view, step.now);
        self.forget_outdated_blocks(view);
        let mut queue: Vec<_> = view.active_migrations().filter(|one| one.state == MigrationState::Queued).collect();
        if queue.is_empty() {
            return;
        }
        queue.sort_by_key(|migration| (Reverse(migration.priority), migration.meta.created_at, migration.meta.uid));
        let retry_delay = TICK.max(Millis(RETRY_DELAY_PER_QUEUED.0 * queue.len() as u64));
        let mut index = self.index.take().unwrap_or_default();
        let mut planner = MovePlanner::within_limits(view, &mut index);
        let mut failed_searches = 0;
        for migration in queue {
            let uid = migration.meta.uid;
            let Some(vm) = view.vms.get(&migration.vm) else { continue };
            let blocked = self.blocked.get(&uid).copied();
            let (no_target, delay) = if let Some(obstacle) = find_obstacle(view, vm) {
                (NoTarget::from(obstacle), Millis(0))
            } else if !planner.may_leave(migration.source) {
                // One that had no target keeps its deadline and its message.
                if blocked.is_some_and(|blocked| blocked.since.is_some()) {
                    continue;
                }
                (NoTarget::limits_reached(), Millis(0))
            } else if blocked.is_some_and(|blocked| now < blocked.next_search_at) {
                continue;
            } else if failed_searches == MAX_FAILED_SEARCHES {
                step.look_again();
                break;
            } else {
                match planner.plan_live(vm, migration.requested_host) {
                    Ok(PlannedMove { host, resources }) => {
                        let file_ids_from = step.fresh_uid();
                        commands.push(MigrationCommand::Book { migration: uid, host, resources, file_ids_from });
                        continue;
                    }
                    Err(no_target) => {
                        failed_searches += 1;
                        (no_target, retry_delay)
                    }
                }
            };
            commands.extend(self.pass_over(view, migration, no_target, now, delay));
        }
        drop(planner);
        self.index = Some(index);
    }

    /// Those that wait for their turn get it as soon as another migration has ended.
    fn forget_outdated_blocks(&mut self, view: &Cluster) {
        let under_way: Vec<Uid> = view.migrations_under_way().map(|migration| migration.meta.uid).collect();
        let has_one_ended = self.under_way.iter().any(|uid| under_way.binary_search(uid).is_err());
        self.under_way = under_way;
        self.blocked.retain(|uid, blocked| {
            let is_queued = view.mobility.migrations.get(uid).is_some_and(|one| one.state == MigrationState::Queued);
            is_queued && !(has_one_ended && blocked.since.is_none())
        });
    }

    /// Gives up a migration that cannot be booked now, or notes what it waits for.
    fn pass_over(
        &mut self,
        view: &Cluster,
        migration: &Migration,
        NoTarget { reason, outlook }: NoTarget,
        now: Millis,
        delay: Millis,
    ) -> Option<MigrationCommand> {
        let (uid, next_search_at) = (migration.meta.uid, Millis(now.0 + delay.0));
        let message = match outlook {
            Outlook::AfterOthers => {
                self.blocked.insert(uid, Blocked { since: None, next_search_at });
                // The same for every limit, or each booking would rewrite the whole queue.
                let limits = view.mobility_spec().limits;
                format!(
                    "it waits for its turn: the limits are {} migrations in the cluster, and {} from or to a host",
                    limits.per_cluster, limits.per_host
                )
            }
            // The leader's own causes search again rather than wait with an outdated plan.
            Outlook::Later if matches!(migration.cause, MigrationCause::Request | MigrationCause::Drain) => {
                let since = self.blocked.get(&uid).and_then(|blocked| blocked.since).unwrap_or(now);
                self.blocked.insert(uid, Blocked { since: Some(since), next_search_at });
                if now.0 - since.0 >= MAX_BLOCKED.0 {
                    let reason = format!("it could not start for {} minutes: {reason}", MAX_BLOCKED.0 / 60_000);
                    return Some(MigrationCommand::Abort { migration: uid, reason });
                }
                reason
            }
            Outlook::Later | Outlook::Never => return Some(MigrationCommand::Abort { migration: uid, reason }),
        };
        (message != migration.message).then_some(MigrationCommand::NoteWaiting { migration: uid, message })
    }
}

impl Preparation {
    /// None once the copy has begun.
    fn of(view: &Cluster, migration: &Migration) -> Option<Self> {
        if migration.state != MigrationState::Booked {
            return (migration.state == MigrationState::Prepared).then_some(Self::Source);
        }
        let (vm, target) = (view.vms.get(&migration.vm)?, view.hosts.get(&migration.target.as_ref()?.host)?);
        let has_images = view.required_images(vm).all(|image| target.images.contains_key(&image.sha256));
        Some(if has_images { Self::Target } else { Self::Images })
    }

    fn timeout_reason(self, waited: Millis) -> Option<String> {
        let (limit, what) = match self {
            Self::Images => (MAX_IMAGE_FETCH, "the target did not get the VM's images"),
            Self::Target => (MAX_PREPARATION, "the target did not get ready"),
            Self::Source => (MAX_PREPARATION, "the source did not begin to send"),
        };
        (waited >= limit).then(|| format!("{what} within {} minutes", limit.0 / 60_000))
    }
}

fn silent_host_reason(view: &Cluster, migration: &Migration) -> Option<String> {
    let target = migration.target.as_ref().map(|target| ("target", target.host));
    [("source", migration.source)].into_iter().chain(target).find_map(|(role, host)| {
        let host = view.hosts.get(&host).filter(|host| host.liveness != Liveness::Alive)?;
        Some(format!("the {role}, host {}, sends no heartbeats", host.meta.name))
    })
}

#[cfg(test)]
mod tests;
