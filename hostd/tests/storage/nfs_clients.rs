//! Two mounts of one export, each with a cache of its own, stand for two hosts.

use std::fs;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use berth_backup::{Access, BackupError, BackupId, Control, Location, NbdServer, Repository};

/// Each client looks for a name just before the other creates or removes it, so that its cache is wrong.
pub(crate) fn check_backups_of_two_clients(mounts: [&Path; 2]) {
    fs::create_dir(mounts[0].join("backups")).unwrap();
    let [first, second] =
        mounts.map(|mount| Repository::new(Location::Directory(mount.join("backups")), "pool".parse().unwrap()));
    let id = |name: &str| BackupId { series: "volume".parse().unwrap(), backup: name.parse().unwrap() };
    let control = Control { cancel: &AtomicBool::new(false), progress: &|_, _| () };
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    fs::write(&disk, vec![7; 1 << 20]).unwrap();
    let back_up = |name: &str| {
        let options = format!("driver=raw,file.filename={}", disk.display());
        let server = NbdServer::start(&options, &dir.path().join("socket"), Access::ReadOnly { bitmap: None }).unwrap();
        first.backup(id(name), server.export(), None, None, control).unwrap();
    };
    let assert_missing = |name: &str| assert!(matches!(second.describe(id(name)), Err(BackupError::NotFound(_))));
    first.write_marker().unwrap();

    assert_missing("verified");
    back_up("verified");
    second.verify(id("verified"), control).unwrap();

    assert_missing("deleted");
    back_up("deleted");
    second.delete(id("deleted"), control.cancel).unwrap();
    assert_eq!(first.list(None).unwrap().0, [(id("verified"), false)]);

    // The last deletion removes the directories of the series too.
    second.delete(id("verified"), control.cancel).unwrap();
    assert_missing("listed");
    back_up("listed");
    assert_eq!(second.list(None).unwrap().0, [(id("listed"), false)]);
    second.verify(id("listed"), control).unwrap();
}
