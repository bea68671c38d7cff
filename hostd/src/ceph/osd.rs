//! Adds and removes the daemons of disks, which Ceph calls OSDs.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use berth_proto::v1;
use serde::Deserialize;

use super::device;
use super::system::{
    AS_CEPH, DATA_DIR, ceph, ceph_json, create_daemon_dir, give_to_ceph, is_started, remove, run, start_once, write,
};

/// An entry of `ceph osd dump`.
#[derive(Deserialize)]
pub(super) struct Osd {
    #[serde(rename = "osd")]
    pub(super) id: u32,
    pub(super) up: u8,
    #[serde(rename = "in")]
    gets_data: u8,
    uuid: String,
}

/// Those of the whole cluster.
pub(super) fn all() -> Result<Vec<Osd>> {
    #[derive(Deserialize)]
    struct Dump {
        osds: Vec<Osd>,
    }
    Ok(ceph_json::<Dump>(&["osd", "dump"])?.osds)
}

fn dir_of(id: u32) -> String {
    format!("{DATA_DIR}/osd/ceph-{id}")
}

fn udev_rule_of(uid: &str) -> String {
    format!("/etc/udev/rules.d/90-berth-ceph-{uid}.rules")
}

fn drop_in_of(id: u32) -> String {
    format!("/etc/systemd/system/ceph-osd@{id}.service.d/berth.conf")
}

/// The numbers of the OSDs that have a directory on this host, by UID.
fn local() -> BTreeMap<String, u32> {
    let entries = fs::read_dir(format!("{DATA_DIR}/osd")).into_iter().flatten().flatten();
    let read = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.strip_prefix("ceph-")?.parse().ok()?;
        Some((fs::read_to_string(entry.path().join("fsid")).ok()?.trim().to_owned(), id))
    };
    entries.filter_map(read).collect()
}

pub(super) fn execute(order: &v1::HostCephOrder, report: &mut v1::HostCephReport) {
    let present = local();
    let changing = order.new_disks.iter().map(|disk| &disk.uid).chain(&order.leaving_disks);
    let own: Vec<&str> = present.keys().chain(changing).map(String::as_str).collect();
    for disk in &order.new_disks {
        let mut marked = Ok(());
        if !present.contains_key(&disk.uid) && !device::is_marked(disk) {
            match device::check(disk, &own, &order.luns) {
                Ok(path) => marked = device::mark(&path, &disk.uid),
                Err(reason) => {
                    report.refused_disks.insert(disk.uid.clone(), format!("{reason:#}"));
                    continue;
                }
            }
        }
        if let Err(error) = marked.and_then(|()| add(disk)) {
            report.waiting_disks.insert(disk.uid.clone(), format!("{error:#}"));
        }
    }
    for uid in &order.leaving_disks {
        match release(uid) {
            Ok(()) => report.removed_disks.push(uid.clone()),
            Err(error) => drop(report.waiting_disks.insert(uid.clone(), format!("{error:#}"))),
        }
    }
    for (uid, osd) in local().into_iter().filter(|(_, id)| is_started(&dir_of(*id))) {
        let (device, size_bytes) = device::disk_of(&uid).unwrap_or_default();
        report.added_disks.insert(uid, v1::HostCephAddedDisk { osd, device, size_bytes });
    }
}

fn add(disk: &v1::HostCephNewDisk) -> Result<()> {
    let id = match local().get(&disk.uid) {
        Some(id) => *id,
        None => create(disk)?,
    };
    // Ceph's unit gives up after three starts, which a disk that appears late would use up.
    let unit = format!(r"dev-disk-by\x2dpartuuid-{}.device", disk.uid.replace('-', r"\x2d"));
    write(&drop_in_of(id), &format!("[Unit]\nWants={unit}\nAfter={unit}\n"), 0o644)?;
    start_once("osd", &id.to_string())
}

fn create(disk: &v1::HostCephNewDisk) -> Result<u32> {
    let (uid, partition) = (disk.uid.as_str(), device::partition_path(&disk.uid));
    let rule = format!("SUBSYSTEM==\"block\", ENV{{ID_PART_ENTRY_UUID}}==\"{uid}\", OWNER=\"ceph\", GROUP=\"ceph\"\n");
    write(&udev_rule_of(uid), &rule, 0o644)?;
    device::announce(disk)?;
    // The same UUID gets the same number again.
    let id: u32 = ceph(&["osd", "new", uid])?.trim().parse().context("'ceph osd new' has printed no number")?;
    ensure!(!fs::exists(dir_of(id))?, "{} is left from another disk: move it away", dir_of(id));
    create_daemon_dir(&dir_of(id), |dir| {
        let (entity, profile, keyring) = (format!("osd.{id}"), "allow profile osd", format!("{dir}/keyring"));
        write(
            &keyring,
            &ceph(&["auth", "get-or-create", &entity, "mon", profile, "mgr", profile, "osd", "allow *"])?,
            0o600,
        )?;
        std::os::unix::fs::symlink(&partition, format!("{dir}/block"))?;
        give_to_ceph(dir)?;
        // An interrupted attempt may have left a label. No daemon has run on the disk, because that needs the directory.
        device::clear_start(&partition)?;
        run("udevadm", &["settle"])?;
        let arguments =
            ["--mkfs", "--id", &id.to_string(), "--osd-uuid", uid, "--osd-data", dir, "--keyring", &keyring];
        run("ceph-osd", &[&arguments[..], &AS_CEPH].concat()).map(drop)
    })?;
    Ok(id)
}

/// Fails while Ceph needs the disk (invariant: A disk leaves Ceph after its data). It may be that of a removed host.
fn release(uid: &str) -> Result<()> {
    let in_ceph = all()?.into_iter().find(|osd| osd.uuid == uid);
    if let Some(osd) = &in_ceph {
        let name = format!("osd.{}", osd.id);
        if osd.gets_data != 0 {
            // Otherwise data would move a second time at the end. An OSD that has never started has no weight.
            if let Err(error) = ceph(&["osd", "crush", "reweight", &name, "0"]) {
                tracing::info!(%error, name, "cannot set the weight of a disk to zero");
            }
            ceph(&["osd", "out", &name])?;
        }
        ceph(&["osd", "safe-to-destroy", &name]).context("its data is not yet safe on other disks")?;
    }
    // Before Ceph can give the number to another disk.
    if let Some(&id) = local().get(uid) {
        run("systemctl", &["disable", "--now", &format!("ceph-osd@{id}.service")])?;
        remove(&drop_in_of(id))?;
        let discarded = format!("{DATA_DIR}/berth-discarded");
        remove(&discarded)?;
        fs::rename(dir_of(id), &discarded)?;
        remove(&discarded)?;
        run("sync", &["--file-system", DATA_DIR])?;
    }
    if let Some(osd) = in_ceph {
        ceph(&["osd", "purge", &format!("osd.{}", osd.id), "--yes-i-really-mean-it"])?;
    }
    // A broken disk must be removable too.
    if let Err(error) = device::unmark(uid) {
        tracing::warn!(error = format!("{error:#}"), uid, "cannot remove the partition from a disk that has left Ceph");
    }
    tracing::info!(uid, "released a disk of Ceph");
    remove(&udev_rule_of(uid))
}
