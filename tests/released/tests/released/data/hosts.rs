//! What hosts stored: ledgers, usage histories, disks and backups of volumes.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;

use berth_backup::{Access, BackupId, Control, Key, Location, NbdServer, Repository};
use berth_host::ledger::LedgerEntry;
use berth_hostd::known_controllers::ControllersFile;
use berth_hostd::ledger_store::LedgerStore;
use berth_hoststorage::format::{self, ImageFormat};
use berth_hoststorage::overlay::DiskDirectory;
use berth_model::{Bytes, Millis, VolumeUid};
use berth_released::{Release, releases};
use berth_usage::{Options, Recorder, Subject};
use serde_json::Value;

use super::{backup_and_key, copy, data, listed};

fn hosts(release: &Release) -> Vec<String> {
    listed(release, "host").iter().map(|host| text(&host["metadata"]["name"])).collect()
}

/// Release 0.1 has neither usage histories nor backups of volumes.
fn releases_since_0_2() -> impl Iterator<Item = Release> {
    releases().into_iter().filter(|release| release.version != "0.1")
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

#[test]
fn released_host_ledgers_open() {
    for release in releases() {
        for host in hosts(&release) {
            let dir = tempfile::tempdir().unwrap();
            let data_dir = dir.path().join("data");
            copy(&release, &format!("{host}/data"), &data_dir);
            let (_store, ledger) =
                LedgerStore::open(&data_dir, || panic!("the ledger contains the host's UID")).unwrap();
            let present = ledger.entries().values().filter_map(|entry| match entry {
                LedgerEntry::Present(present) => {
                    let vm = &present.placed;
                    Some((vm.vm.to_string(), vm.name.to_string(), u64::from(vm.cpus)))
                }
                LedgerEntry::Absent(_) => None,
            });
            let here = listed(&release, "vm").into_iter().filter(|vm| vm["status"]["host"] == host);
            let shown = here.map(|vm| {
                let meta = &vm["metadata"];
                (text(&meta["uid"]), text(&meta["name"]), vm["spec"]["cpus"].as_u64().unwrap())
            });
            let (present, shown): (BTreeSet<_>, BTreeSet<_>) = (present.collect(), shown.collect());
            assert_eq!(present, shown, "{host} of release {}", release.version);
            assert_eq!(ControllersFile::in_dir(&data_dir).load().controllers.len(), 3);
        }
    }
}

#[test]
fn released_volumes_open_and_grow() {
    for release in releases() {
        let is_blank_and_local = |volume: &Value| {
            volume["spec"]["size"] == "64MiB" && volume["status"]["host"].as_str().is_some_and(|host| !host.is_empty())
        };
        let volume = listed(&release, "volume").into_iter().find(is_blank_and_local).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let volumes_dir = dir.path().join("volumes");
        copy(&release, &format!("{}/volumes", text(&volume["status"]["host"])), &volumes_dir);
        let volumes = DiskDirectory::open(&volumes_dir).unwrap();
        // A migration gives a volume another file.
        let (cluster, _) = backup_and_key(&release);
        let stored = &cluster.volumes[&text(&volume["metadata"]["uid"]).parse::<VolumeUid>().unwrap()];
        let uid = VolumeUid(cluster.volume_file(stored).unwrap().id);
        let header = || format::read_disk_header(&fs::File::open(volumes.volume_path(uid)).unwrap()).unwrap();
        let content = fs::read(volumes.volume_path(uid)).unwrap();
        assert_eq!((header().format, header().virtual_size), (ImageFormat::Qcow2, Bytes::mib(64)));

        volumes.ensure_volume(uid, None, Bytes::mib(64)).unwrap();
        assert!(fs::read(volumes.volume_path(uid)).unwrap() == content, "the volume was changed");
        volumes.ensure_volume(uid, None, Bytes::mib(128)).unwrap();
        assert_eq!(header().virtual_size, Bytes::mib(128));
    }
}

#[test]
fn released_usage_histories_open() {
    for release in releases_since_0_2() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("usage");
        copy(&release, "h1/data/usage", &directory);
        let recorder = Recorder::start(Options { directory, full_days: 1, summary_days: 30, release_memory: || () });
        let started = backup_and_key(&release).0.info.unwrap().created_at;
        let (sender, answer) = mpsc::channel();
        let span = (started, started.plus(Millis::seconds(3600)));
        let recorder = recorder.unwrap();
        recorder.read(Subject::Host, span, Millis::seconds(60), move |history| sender.send(history).unwrap());
        assert!(!answer.recv().unwrap().unwrap().points.is_empty(), "release {}", release.version);
    }
}

#[test]
fn released_backups_of_volumes_are_restored() {
    for release in releases_since_0_2() {
        let (cluster, _) = backup_and_key(&release);
        let pool = cluster.pool(&"vault".parse().unwrap()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let vault = dir.path().join("vault");
        copy(&release, "pools/vault", &vault);
        let repository = Repository::new(Location::Directory(vault), pool.meta.uid);
        repository.check_marker().unwrap();

        let disks = cluster.storage.snapshots.values().flat_map(|snapshot| snapshot.unpack().disks);
        let backups: Vec<_> = disks.map(|disk| disk.file).filter(|file| file.pool == pool.meta.name).collect();
        assert_eq!(backups.len(), 2, "a full and an incremental backup");
        for backup in backups {
            let disk = dir.path().join("disk.raw");
            fs::File::create(&disk).unwrap().set_len(backup.size.0).unwrap();
            let options = format!("driver=raw,file.filename={}", disk.display());
            let server = NbdServer::start(&options, &dir.path().join("socket"), Access::ReadWrite).unwrap();
            let id = BackupId { series: backup.series.unwrap().0, backup: backup.id };
            let control = Control { cancel: &AtomicBool::new(false), progress: &|_, _| () };
            repository.restore(id, None, server.export(), berth_backup::TargetContent::Unknown, control).unwrap();
            server.stop().unwrap();
            let content = format!("data of release {}\n", release.version);
            assert!(fs::read(&disk).unwrap().starts_with(content.as_bytes()), "{id:?}");
        }
    }
}

#[test]
fn encrypted_pool_of_release_0_3_has_its_state() {
    let release = releases().into_iter().find(|release| release.version == "0.3").unwrap();
    let (cluster, _) = backup_and_key(&release);
    let pool = cluster.pool(&"safe".parse().unwrap()).unwrap();
    let key = Key::parse(b"000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f").unwrap();
    let repository =
        Repository::new(Location::Directory(data(&release, "pools/safe")), pool.meta.uid).with_key(Some(key));
    let mut file = Vec::new();
    repository.extract_state(repository.states().unwrap().first().unwrap(), &mut file).unwrap();
    let (_, saved) = berth_state::backup::read(&file[..]).unwrap();
    assert_eq!(saved.info.map(|info| info.id), cluster.info.map(|info| info.id));
    let (disks, _) = repository.list(None).unwrap();
    let disks: Vec<_> = disks.into_iter().map(|(disk, _)| disk).collect();
    let description = repository.read(&disks, true).unwrap().remove(0).description.unwrap();
    assert!(description.name.as_str().starts_with("guarded-") && description.seed.is_some());
}
