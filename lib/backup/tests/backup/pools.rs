//! Encrypted pools, and pools that another cluster reads or takes over.

use berth_backup::{Key, SuspectChunks};
use berth_model::session::UserData;
use berth_model::storage::{BackupDescription, Retention, StatePart};
use berth_model::{TimeZone, Timestamp};

use super::*;

fn key(digit: &str) -> Option<Key> {
    Key::parse(digit.repeat(64).as_bytes()).ok()
}

pub(super) fn encrypted() -> (TempDir, Repository) {
    let dir = tempfile::tempdir().unwrap();
    let repository = repository_in(dir.path(), "pool").with_key(key("a"));
    repository.write_marker().unwrap();
    (dir, repository)
}

fn reader(dir: &TempDir) -> Repository {
    Repository::read_only(Location::Directory(dir.path().to_owned()), SuspectChunks::default())
}

pub(super) fn description(name: &str) -> BackupDescription {
    BackupDescription {
        project: "p".parse().unwrap(),
        name: "n".parse().unwrap(),
        created_at: Timestamp::from_millis(5),
        disks: vec![("d".into(), id(name))],
        record: vec![6],
        seed: Some(UserData(b"hunter2".to_vec())),
    }
}

#[test]
fn encrypted_pool_keeps_and_repairs_backups() {
    let (dir, repository) = encrypted();
    check_life_cycle(&repository, &|| chunk_files(&dir).len());
    check_repair(&repository, &|| chunk_files(&dir).iter().for_each(|file| fs::write(file, "rot").unwrap()));
}

#[test]
fn encrypted_pool_shows_neither_data_nor_hashes() {
    let stored = [directory(), encrypted()].map(|(dir, repository)| {
        Disk::new("1M", &["-P 1 0 1M"]).backup(&repository, "a", None);
        repository.write_description(&description("a")).unwrap();
        let chunk = chunk_files(&dir).remove(0);
        let has_password = Command::new("grep").args(["-rq", "hunter2"]).arg(dir.path()).status().unwrap().success();
        (chunk.file_name().unwrap().to_owned(), [has_password, zstd::decode_all(&*fs::read(chunk).unwrap()).is_ok()])
    });
    assert_ne!(stored[0].0, stored[1].0);
    assert_eq!((stored[0].1, stored[1].1), ([true; 2], [false; 2]));
}

#[test]
fn wrong_key_is_named_and_claims_nothing() {
    let (dir, repository) = encrypted();
    Disk::new("1M", &["-P 1 0 1M"]).backup(&repository, "a", None);
    let other = |key| repository_in(dir.path(), "other").with_key(key);
    assert_fails(other(key("b")).take_over(), "wrong key");
    assert_fails(other(None).take_over(), "is encrypted");
    assert_fails(reader(&directory().0).with_key(key("a")).check_marker(), "is not encrypted");
    repository.check_marker().unwrap();
    fs::remove_file(dir.path().join("berth-backup-pool")).unwrap();
    assert_fails(other(None).write_marker(), "check the key");
    other(key("a")).write_marker().unwrap();
}

#[test]
fn verification_finds_changed_missing_and_swapped_files() {
    for (dir, repository) in [directory(), encrypted()] {
        Disk::new("2M", &["-P 1 0 1M", "-P 2 1M 1M"]).backup(&repository, "a", None);
        repository.write_description(&description("a")).unwrap();
        let (chunks, series) = (chunk_files(&dir), dir.path().join("series/volume"));
        for file in [&chunks[0], &series.join("backups/a"), &series.join("descriptions/a")] {
            let original = fs::read(file).unwrap();
            let mut changed = original.clone();
            changed[original.len() / 2] ^= 0xff;
            for content in [changed, fs::read(&chunks[1]).unwrap(), Vec::new()] {
                fs::write(file, content).unwrap();
                assert_fails(repository.verify(id("a"), CONTROL), "is damaged");
                assert_eq!(damaged(&repository, &["a"]), ["a"]);
            }
            fs::write(file, original).unwrap();
            repository.verify(id("a"), CONTROL).unwrap();
        }
        fs::remove_file(&chunks[0]).unwrap();
        assert_fails(repository.verify(id("a"), CONTROL), "is missing");
    }
}

#[test]
fn reader_lists_and_extracts_but_writes_nothing() {
    let ((dir, owner), disk) = (directory(), Disk::new("4M", &["-P 1 1M 4k"]));
    disk.backup(&owner, "a", None);
    disk.backup(&owner, "b", None);
    owner.write_description(&description("a")).unwrap();
    let frozen =
        berth_frame::encode(0x0602, 1, b"\x01p\x01n\x05\x01\x01d\x06volume\x01a\x01\x06\x01\x07hunter2").unwrap();
    assert_eq!(fs::read(dir.path().join("series/volume/descriptions/a")).unwrap(), frozen);

    let (reader, file) = (reader(&dir), tempfile::NamedTempFile::new().unwrap());
    assert_eq!(reader.list(None).unwrap(), (vec![(id("a"), true), (id("b"), false)], None));
    let found = reader.read(&[id("a"), id("b"), id("c")], true).unwrap();
    assert_eq!(found.into_iter().map(|found| found.description).collect::<Vec<_>>(), [Some(description("a")), None]);
    reader.extract(id("b"), file.as_file(), CONTROL).unwrap();
    run_qemu_img(&["compare", &disk.path(), file.path().to_str().unwrap()]);
    assert_fails(reader.delete(id("a"), &RUNNING), "read-only");
    fs::write(&chunk_files(&dir)[0], "rot").unwrap();
    assert_fails(reader.verify(id("a"), CONTROL), "is damaged");
    assert_eq!((damaged(&reader, &["a", "b"]).len(), chunk_files(&dir).len()), (2, 1));
}

#[test]
fn takeover_stops_the_former_owner() {
    let ((dir, former), disk) = (directory(), Disk::new("4M", &["-P 1 0 1M"]));
    disk.backup(&former, "a", None);
    let (next, server) = (repository_in(dir.path(), "next"), disk.serve(Access::ReadOnly { bitmap: None }).unwrap());
    let control = Control { progress: &|_, _| next.take_over().unwrap(), ..CONTROL };
    assert_fails(former.backup(id("b"), server.export(), None, None, control), "taken it over");
    assert_fails(former.delete(id("a"), &RUNNING), "taken it over");
    assert_eq!(next.list(None).unwrap().0, [(id("a"), false)]);
    assert_fails(repository_in(disk.0.path(), "next").take_over(), "is mounted");
}

#[test]
fn restored_cluster_stops_its_original() {
    let ((dir, original), disk) = (directory(), Disk::new("4M", &["-P 1 0 1M"]));
    original.clone().with_era(1).check_marker().unwrap();
    disk.backup(&original, "a", None);
    let (restored, server) = (original.clone().with_era(4), disk.serve(Access::ReadOnly { bitmap: None }).unwrap());
    let control = Control { progress: &|_, _| restored.check_marker().unwrap(), ..CONTROL };
    assert_fails(original.backup(id("b"), server.export(), None, None, control), "restored copy");
    assert_fails(original.delete(id("a"), &RUNNING), "restored copy");
    assert_fails(original.check_not_superseded(), "restored copy");
    assert_eq!(restored.list(None).unwrap().0, [(id("a"), false)]);
    repository_in(dir.path(), "again").take_over().unwrap();
    assert_fails(restored.check_marker(), "taken it over");
}

#[test]
fn only_complete_states_are_listed_and_kept() {
    let (dir, repository) = encrypted();
    for (time, index) in [(1, 0), (1, 1), (2, 0), (2, 1), (3, 0), (4, 0), (4, 1), (5, 0)] {
        let retention = (index == 1).then(|| Retention { last: 2, ..Retention::default() });
        let (saved_at, data) = (Timestamp::from_millis(time), UserData(format!("{time}{index}").into()));
        repository
            .save_state(&StatePart { series: "s".into(), saved_at, index, data, retention, time_zone: TimeZone::UTC })
            .unwrap();
    }
    let mut all = Vec::new();
    for state in repository.states().unwrap() {
        repository.extract_state(&state, &mut all).unwrap();
    }
    assert_eq!((&*all, dir.path().join("states/s/3").exists()), (&b"20214041"[..], false));
}
