//! The duty that saves the state of the cluster for schedules. Controllers need no way to a pool: a host stores the parts.

use std::collections::BTreeMap;

use berth_model::session::UserData;
use berth_model::storage::{BackupAction, BackupSchedule, Pool, Retention, StatePart};
use berth_model::{HostUid, Millis, Name, Timestamp, Uid};
use berth_state::storage::BackupCommand;

use super::duty::{Duty, Step};
use crate::backups::{StateFile, host_after, schedules};
use crate::ports::CallError;

/// Half of what a host takes in one request.
const PART_BYTES: u64 = 2 << 20;
/// How late a backup may start in a cluster in which nothing changes.
const INTERVAL: Millis = Millis::seconds(5);
const RETRY_DELAY: Millis = Millis::seconds(60);

#[derive(Default)]
pub(super) struct StateBackups {
    /// One at a time, because each keeps an old state in memory.
    upload: Option<Upload>,
    /// By the UID of the pool: the number of failures, and when to try again.
    failures: BTreeMap<Uid, (usize, Millis)>,
    has_timer: bool,
}

struct Upload {
    host: HostUid,
    pool: Pool,
    schedule: Name,
    series: String,
    saved_at: Timestamp,
    file: StateFile,
    sent_parts: u32,
}

pub(super) enum Event {
    Timer,
    Sent(Result<(), CallError>),
    Noted,
}

impl Duty for StateBackups {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        for (pool, name, schedule) in
            schedules(view).filter(|(pool, _, schedule)| schedule.saves_state && !pool.is_withheld())
        {
            if !std::mem::replace(&mut self.has_timer, true) {
                step.after(INTERVAL, Event::Timer);
            }
            let (now, last) = (step.services.wall_clock(), pool.backups.state_saved_at.get(name).copied());
            let (failures, retry_at) = self.failures.get(&pool.meta.uid).copied().unwrap_or_default();
            if step.now < retry_at || !is_due(schedule, last, now) {
                continue;
            }
            let Some(host) = host_after(view, pool, failures) else { continue };
            let cluster = view.info.map_or_default(|info| info.id.to_string());
            match StateFile::new(view.clone(), format!("schedule {name}"), now) {
                Ok(file) => {
                    let (pool, schedule, series) = (pool.clone(), name.clone(), format!("{cluster}-{name}"));
                    return self
                        .advance(Upload { host, pool, schedule, series, saved_at: now, file, sent_parts: 0 }, step);
                }
                Err(error) => self.note_failure(pool, &error, step.now),
            }
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Timer => {
                self.has_timer = false;
                step.look_again();
            }
            Event::Sent(Ok(())) => {
                if let Some(upload) = self.upload.take() {
                    self.advance(upload, step);
                }
            }
            Event::Sent(Err(error)) => {
                if let Some(upload) = self.upload.take() {
                    self.note_failure(&upload.pool, &error, step.now);
                }
            }
            Event::Noted => self.upload = None,
        }
    }

    fn is_busy(&self) -> bool {
        self.upload.is_some()
    }
}

impl StateBackups {
    fn advance(&mut self, mut upload: Upload, step: &mut Step<'_, Event>) {
        match upload.send_next(step) {
            Ok(()) => self.upload = Some(upload),
            Err(error) => self.note_failure(&upload.pool, &error, step.now),
        }
    }

    fn note_failure(&mut self, pool: &Pool, error: &dyn std::fmt::Display, now: Millis) {
        tracing::warn!(pool = %pool.meta.name, "cannot save the state of the cluster: {error}");
        let (failures, retry_at) = self.failures.entry(pool.meta.uid).or_default();
        (*failures, *retry_at) = (*failures + 1, Millis(now.0 + RETRY_DELAY.0));
    }
}

impl Upload {
    fn send_next(&mut self, step: &mut Step<'_, Event>) -> std::io::Result<()> {
        if self.file.has_ended() {
            let note = BackupCommand::NoteStateSaved {
                pool: self.pool.meta.uid,
                schedule: self.schedule.clone(),
                at: self.saved_at,
            };
            step.propose(vec![note.into()], |_| Event::Noted);
            return Ok(());
        }
        let data = self.file.next_part(PART_BYTES)?;
        let schedule = &self.pool.backups.schedules[&self.schedule];
        let keeps_all = Retention::default();
        // An older host would ignore the years.
        let knows_rules = schedule.retention.yearly == 0
            || step.view.hosts.get(&self.host).is_some_and(|host| host.inventory.has_release_0_4());
        let retention = if step.is_time_settled() && knows_rules { schedule.retention } else { keeps_all };
        let part = StatePart {
            series: self.series.clone(),
            saved_at: self.saved_at,
            index: self.sent_parts,
            data: UserData(data),
            retention: self.file.has_ended().then_some(retention),
            time_zone: schedule.time_zone.clone(),
        };
        self.sent_parts += 1;
        step.call_backup_pool(self.host, &self.pool.meta.name, BackupAction::SaveState(part), |answer| {
            Event::Sent(answer.map(drop))
        });
        Ok(())
    }
}

fn is_due(schedule: &BackupSchedule, last: Option<Timestamp>, now: Timestamp) -> bool {
    !last.is_some_and(|last| (schedule.due_at(now)..=now).contains(&last))
}
