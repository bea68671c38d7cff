//! Pools that follow another one.

use std::sync::atomic::{AtomicU32, Ordering};

use berth_model::session::UserData;
use berth_model::storage::{Retention, StatePart};
use berth_model::{Millis, TimeZone, Timestamp};

use super::pools::{description, encrypted};
use super::*;

fn follow(copy: &Repository, source: &Repository, now: Option<u64>) -> Result<(), BackupError> {
    copy.follow(source, now.map(Timestamp::from_millis), Millis(100), CONTROL)
}

fn names(repository: &Repository) -> Vec<String> {
    repository.list(None).unwrap().0.iter().map(|(id, _)| id.backup.to_string()).collect()
}

fn add_backup(repository: &Repository, name: &str, writes: &[&str]) -> Disk {
    let disk = Disk::new("4M", writes);
    disk.backup(repository, name, None);
    repository.write_description(&description(name)).unwrap();
    disk
}

#[test]
fn copy_has_only_whole_backups_wherever_a_pass_ends() {
    let ((_source_dir, source), (_copy_dir, copy)) = (encrypted(), encrypted());
    let disk = add_backup(&source, "a", &["-P 1 0 1M", "-P 2 1M 1M", "-P 3 3M 4k"]);
    disk.backup(&source, "unfinished", None);
    for (time, index) in [(1, 0), (1, 1), (2, 0)] {
        let (saved_at, data, retention) =
            (Timestamp::from_millis(time), UserData(vec![7]), (index == 1).then(Retention::default));
        source
            .save_state(&StatePart { series: "s".into(), saved_at, index, data, retention, time_zone: TimeZone::UTC })
            .unwrap();
    }
    for last_step in 0.. {
        let (steps, cancel) = (AtomicU32::new(0), AtomicBool::new(false));
        let progress = |_, _| cancel.store(steps.fetch_add(1, Ordering::SeqCst) >= last_step, Ordering::SeqCst);
        let result = copy.follow(&source, None, Millis(0), Control { cancel: &cancel, progress: &progress });
        names(&copy).iter().try_for_each(|name| copy.verify(id(name), CONTROL)).unwrap();
        copy.states().unwrap().iter().try_for_each(|state| copy.extract_state(state, Vec::new())).unwrap();
        if result.is_ok() {
            break;
        }
        assert_fails(result, "cancelled");
    }
    assert_eq!((names(&copy), copy.states().unwrap()), (vec!["a".into()], source.states().unwrap()));
    assert_eq!(copy.read(&[id("a")], true).unwrap()[0].description, Some(description("a")));
    disk.assert_equals(&copy, "a");
}

#[test]
fn deletion_follows_late_and_only_with_a_clock() {
    let ((source_dir, source), (copy_dir, copy)) = (directory(), directory());
    add_backup(&source, "a", &["-P 1 0 1M", "-P 2 1M 1M"]);
    let disk = add_backup(&source, "b", &["-P 1 0 1M"]);
    follow(&copy, &source, Some(0)).unwrap();
    source.delete(id("a"), &RUNNING).unwrap();
    for now in [Some(1000), Some(1099), None] {
        follow(&copy, &source, now).unwrap();
        assert_eq!(names(&copy), ["a", "b"]);
    }
    follow(&copy, &source, Some(1100)).unwrap();
    assert_eq!((names(&copy).len(), chunk_files(&copy_dir).len()), (1, 1));

    drop(source_dir);
    assert_fails(follow(&copy, &source, Some(9000)), "check that it is mounted");
    disk.assert_equals(&copy, "b");
}

#[test]
fn damage_is_not_copied_and_holds_nothing_else_up() {
    let ((source_dir, source), (_copy_dir, copy)) = (directory(), directory());
    add_backup(&source, "a", &["-P 1 0 1M"]);
    fs::write(&chunk_files(&source_dir)[0], "rot").unwrap();
    add_backup(&source, "b", &["-P 2 0 1M"]);
    assert_fails(follow(&copy, &source, Some(0)), "backup p/n is damaged");
    assert_eq!(names(&copy), ["b"]);
}

#[test]
fn location_with_its_own_backups_becomes_no_copy() {
    let ((_source_dir, source), (_copy_dir, copy)) = (directory(), directory());
    add_backup(&copy, "own", &["-P 1 0 1M"]);
    assert_fails(follow(&copy, &source, Some(0)), "backups of its own");
}

#[test]
fn last_backup_stays_until_a_newer_one_has_come() {
    let ((_source_dir, source), (_copy_dir, copy)) = (directory(), directory());
    let disk = add_backup(&source, "a", &["-P 1 0 1M"]);
    follow(&copy, &source, Some(0)).unwrap();
    disk.backup(&source, "b", None);
    source.delete(id("a"), &RUNNING).unwrap();
    for expected in ["a", "b"] {
        [1000, 2000].into_iter().try_for_each(|now| follow(&copy, &source, Some(now))).unwrap();
        assert_eq!(names(&copy), [expected]);
        source.write_description(&description("b")).unwrap();
    }
}
