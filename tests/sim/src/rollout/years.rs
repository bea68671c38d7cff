//! Years at a small site with backups, monthly updates, and VMs that come and go. State and work must stop growing.
//!
//! The calendar runs several hundred times as fast as the timers, so that a year has few heartbeats.

use std::collections::BTreeMap;

use berth_control::admit::{self, CreatePool, Target};
use berth_model::storage::{BackupSchedule, Retention};
use berth_model::update::{Release, RolloutState};
use berth_model::{Millis, Name};
use berth_state::record::encode_snapshot;
use berth_state::storage::BackupCommand;
use berth_state::table::visits;
use berth_state::testing::storage::daily_schedule;

use super::{Story, create_vm};
use crate::world::{Operation, specs};

const DAY: Millis = BackupSchedule::DAY;
const STEPS_PER_DAY: u64 = 30;
/// The leader looks at the clock and at the schedules this often.
const SECONDS_PER_STEP: u64 = 5;
const DAYS_PER_MONTH: usize = 30;
const HOSTS: usize = 6;
/// The others are replaced, one each day.
const LASTING_VMS: usize = 6;
/// Blocks of the history are dropped whole, and names get longer with their numbers.
const TOLERATED_PERCENT: u64 = 5;

/// Amounts at the end of a month, and the work in it.
pub type Figures = BTreeMap<&'static str, u64>;

/// Returns the figures of each month.
pub fn run(months: usize, seed: u64) -> Vec<Figures> {
    let mut story = Story::new(HOSTS, seed);
    story.schedule_backups();
    (0..months).map(|month| story.pass_month(month)).collect()
}

/// What is higher in a later month than in the thirteenth and all before it.
pub fn find_growth(months: &[Figures]) -> Vec<String> {
    let (first, later) = months.split_at(months.len().min(13));
    let peak = |months: &[Figures], name: &str| months.iter().map(|month| month[name]).max().unwrap_or_default();
    let names = months.first().into_iter().flat_map(Figures::keys);
    let peaks = names.map(|name| (name, peak(first, name), peak(later, name)));
    let grown = peaks.filter(|(_, first, later)| later * 100 > first * (100 + TOLERATED_PERCENT));
    grown.map(|(name, first, later)| format!("{name}: {first} after a year, and {later} later")).collect()
}

impl Story {
    fn schedule_backups(&mut self) {
        let request = CreatePool {
            name: specs::BACKUP_POOL.into(),
            kind: "backup-directory".into(),
            location: "/mnt/vault".into(),
            ..CreatePool::default()
        };
        self.submit(admit::create_pool(self.state(), &request, 2).expect("the request is valid"));
        let schedule = BackupSchedule {
            saves_state: false,
            every: Millis(DAY.0 / 4),
            retention: Retention { daily: 7, weekly: 4, monthly: 6, ..Retention::default() },
            keeps_deleted: Some(Millis(14 * DAY.0)),
            ..daily_schedule()
        };
        let (pool, put) =
            (request.name.parse().expect("the name is valid"), [(Name::default_project(), schedule)].into());
        self.submit(BackupCommand::SetSchedules { pool, put, remove: Vec::new() });
    }

    fn pass_month(&mut self, month: usize) -> Figures {
        let (visits_before, revision_before) = (visits(), self.state().revision);
        for day in 0..DAYS_PER_MONTH {
            self.replace_vm(month * DAYS_PER_MONTH + day);
            for _ in 0..STEPS_PER_DAY {
                self.world.skip_time(Millis(DAY.0 / STEPS_PER_DAY - 1000 * SECONDS_PER_STEP));
                self.run_for(SECONDS_PER_STEP);
            }
        }
        self.update_to(&(month + 2).to_string());
        let (state, now) = (self.state(), self.world.wall_clock_time());
        for vm in state.vms.keys() {
            assert!(
                state.backups_of_vm(*vm).any(|backup| backup.is_good() && now.since(backup.created_at) < DAY),
                "{vm} has no backup at {now}; its last job: {:?}",
                state.storage.jobs.values().filter(|job| job.vm == Some(*vm)).max_by_key(|job| job.meta.revision)
            );
        }
        let mut figures = Figures::from([
            ("visits", visits() - visits_before),
            ("changes", state.revision.0 - revision_before.0),
            ("bytes", encode_snapshot(state).expect("every state can be encoded").len() as u64),
        ]);
        let counts = [
            ("backups", state.storage.snapshots.len()),
            ("jobs", state.storage.jobs.len()),
            ("volumes", state.volumes.len()),
        ];
        figures.extend(counts.map(|(name, count)| (name, count as u64)));
        figures
    }

    fn replace_vm(&mut self, day: usize) {
        let count = self.vm_count;
        self.vm_count -= 1;
        self.delete_vm(&format!("vm-{}", LASTING_VMS + day));
        self.run_until("a VM is gone", |story| story.state().vms.len() < count);
        self.world.submit(create_vm(count + day));
        self.run_until("the new VM runs", |story| story.world.checker.running_vm_count() == count);
        self.vm_count = count;
    }

    /// A VM cannot be deleted during its backup. Then the operator waits and asks again, as BE-2033 says.
    fn delete_vm(&mut self, name: &str) {
        let vm = self.state().vms.values().find(|vm| vm.meta.name.as_str() == name).expect("the VM exists").uid();
        let has_job = |story: &Self| story.state().running_jobs().any(|job| job.vm == Some(vm));
        self.world.submit(Operation::DeleteVm(Target::named("", name)));
        self.run_for(1);
        if self.state().vms.get(&vm).is_some_and(|vm| !vm.meta.is_deleting()) {
            self.run_until("the backup ends", |story| !has_job(story));
            self.world.submit(Operation::DeleteVm(Target::named("", name)));
        }
    }

    fn update_to(&mut self, version: &str) {
        let now = self.world.wall_clock_time();
        let mut index = self.systems.site().index.clone();
        index.releases = vec![Release { version: version.into(), ..index.releases[0].clone() }];
        (index.sequence, index.signed_at, index.expires_at) = (index.sequence + 1, now, now.plus(Millis(60 * DAY.0)));
        self.systems.site().index = index;
        self.configure(None);
        self.run_until("all machines are updated", |story| {
            story.with_version(version) == HOSTS && story.rollout().state == RolloutState::Done
        });
    }
}
