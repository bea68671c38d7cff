//! Connects this host to the server of a pool: systemd mounts NFS, and open-iscsi logs in.
//!
//! Neither lasts beyond this boot, so a server that is gone never holds up the next. The leader's first probe connects again.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use berth_model::storage::{PoolKind, PoolServer};

use super::{block, nfs};
use crate::{StorageError, program};

/// Hosts must see at once what another has created.
const NFS_DEFAULTS: &str = "hard,nosuid,nodev,lookupcache=positive,retry=0";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Connection {
    Missing,
    /// Some paths or LUNs are missing, but the pool may work.
    Partial,
    Complete,
}

/// Touches nothing that may hang.
pub fn find_connection(kind: &PoolKind, server: &PoolServer) -> Connection {
    match server {
        PoolServer::Nfs { export, .. } if mounted_source(kind).as_ref() == Some(export) => Connection::Complete,
        PoolServer::Nfs { .. } => Connection::Missing,
        PoolServer::Iscsi { portals, target } => {
            let (sessions, luns) = (portals_with_session(target), kind.luns());
            let usable = luns.iter().filter(|lun| lun_problem(lun, portals).is_none()).count();
            match usable {
                0 => Connection::Missing,
                _ if usable == luns.len() && portals.iter().all(|portal| sessions.contains(portal)) => {
                    Connection::Complete
                }
                _ => Connection::Partial,
            }
        }
    }
}

/// Blocks for up to a minute for each address.
pub fn connect(kind: &PoolKind, server: &PoolServer) -> Result<(), StorageError> {
    let checked = match server {
        PoolServer::Nfs { export, options } => PoolServer::nfs(export, options),
        PoolServer::Iscsi { portals, target } => PoolServer::iscsi(portals, target),
    };
    let connected = checked.and_then(|server| match server {
        PoolServer::Nfs { export, options } => {
            mount(kind, &export, &options).map_err(|cause| format!("cannot mount {export}: {cause}"))
        }
        PoolServer::Iscsi { portals, target } => log_in(&portals, &target, kind.luns()),
    });
    connected.map_err(StorageError::Pool)
}

fn mount_point(kind: &PoolKind) -> &str {
    if let PoolKind::SharedDirectory { path } | PoolKind::BackupDirectory { path } = kind { path } else { "" }
}

fn mounted_source(kind: &PoolKind) -> Option<String> {
    let mounts = nfs::read_mounts();
    let mut fields = mounts.lines().rev().map(|line| line.split(' ').collect::<Vec<_>>());
    let source = fields.find(|fields| fields.get(1) == Some(&mount_point(kind)))?[0].replace("\\040", " ");
    // An operator may have spelt it otherwise.
    Some(if let Ok(PoolServer::Nfs { export, .. }) = PoolServer::nfs(&source, "") { export } else { source })
}

fn mount(kind: &PoolKind, export: &str, options: &str) -> Result<(), String> {
    let path = mount_point(kind);
    if let Some(other) = mounted_source(kind) {
        return if other == export { Ok(()) } else { Err(format!("{path} has {other}; unmount that")) };
    }
    let has_link = Path::new(path).ancestors().any(Path::is_symlink);
    if !PoolServer::may_mount_at(path)
        || has_link
        || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some())
    {
        return Err(format!("{path} is not empty, or has a symbolic link in it"));
    }
    if !Path::new("/sbin/mount.nfs").exists() {
        return Err("install nfs-common".into());
    }
    let options = format!("--options={NFS_DEFAULTS},{options}");
    let fixed = ["--collect", "--quiet", "--no-ask-password", "--fsck=no", "--type=nfs", "--property=TimeoutSec=30"];
    run("systemd-mount", &[&fixed[..], &[options.trim_end_matches(','), export, path]].concat())
        .map(drop)
        .map_err(|error| mount_message(path).unwrap_or(error))
}

/// systemd only says that its job has failed.
fn mount_message(path: &str) -> Option<String> {
    let unit = run("systemd-escape", &["--path", "--suffix=mount", path]).ok()?;
    let log = run("journalctl", &["--output=cat", "--lines=6", "--unit", unit.trim()]).ok()?;
    log.lines().rfind(|line| line.starts_with("mount") || line.contains("timed out")).map(str::to_owned)
}

fn portals_with_session(target: &str) -> BTreeSet<String> {
    let read = |path: &Path| fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    let portal_of = |session: fs::DirEntry| {
        read(&session.path().join("targetname")).filter(|name| name == target)?;
        let number = session.file_name().to_str()?.strip_prefix("session")?.to_owned();
        let connection = Path::new("/sys/class/iscsi_connection").join(format!("connection{number}:0"));
        let (host, port) = (read(&connection.join("persistent_address"))?, read(&connection.join("persistent_port"))?);
        Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    };
    fs::read_dir("/sys/class/iscsi_session").into_iter().flatten().flatten().filter_map(portal_of).collect()
}

fn log_in(portals: &[String], target: &str, luns: &[String]) -> Result<(), String> {
    if !Path::new("/sbin/iscsiadm").exists() {
        return Err(format!("cannot log in to {target}: install open-iscsi"));
    }
    let (sessions, mut first_error) = (portals_with_session(target), None);
    for portal in portals {
        let node = |more: &[&str]| {
            run("iscsiadm", &[&["--mode=node", "--targetname", target, "--portal", portal], more].concat())
        };
        let result = if sessions.contains(portal) {
            node(&["--rescan"])
        } else {
            // A new record takes the present settings of iscsid.conf, such as those of CHAP.
            node(&["--op=new"])
                .and_then(|_| node(&["--op=update", "--name=node.session.initial_login_retry_max", "--value=1"]))
                .and_then(|_| node(&["--login"]))
        };
        let describe = |cause: String| {
            let cause = cause.lines().find(|line| line.contains("reported error")).unwrap_or(&cause);
            format!("cannot log in to {portal} as {}: {cause}", initiator_name())
        };
        first_error = first_error.or_else(|| result.err().map(describe));
    }
    let paths = luns.iter().map(|lun| format!("{}/{lun}", block::DEVICE_DIR));
    if !portals_with_session(target).is_empty() {
        // Its failure is described below.
        let _ = program::output(program::command("udevadm", ["wait", "--settle", "--timeout=15"]).args(paths));
    }
    first_error.or_else(|| luns.iter().find_map(|lun| describe_lun(lun, portals, target))).map_or(Ok(()), Err)
}

fn initiator_name() -> String {
    let file = fs::read_to_string("/etc/iscsi/initiatorname.iscsi").unwrap_or_default();
    file.lines().find_map(|line| line.strip_prefix("InitiatorName=")).unwrap_or("this host").into()
}

fn lun_problem(lun: &str, portals: &[String]) -> Option<&'static str> {
    match Path::new(block::DEVICE_DIR).join(lun).canonicalize() {
        Err(_) => Some("does not exist"),
        // Once a single path is in use, multipath cannot take it any more.
        Ok(node) if portals.len() > 1 && !node.to_string_lossy().starts_with("/dev/dm-") => {
            Some("is a single path; install multipath-tools and start multipathd")
        }
        Ok(_) => None,
    }
}

/// With the LUNs that the target has, whose names an operator cannot know before a host has logged in.
fn describe_lun(lun: &str, portals: &[String], target: &str) -> Option<String> {
    let problem = lun_problem(lun, portals)?;
    let paths = fs::read_dir("/dev/disk/by-path").into_iter().flatten().flatten();
    let name_of = |path: fs::DirEntry| {
        let node = path.path().canonicalize().ok().filter(|_| path.file_name().to_string_lossy().contains(target))?;
        let id = fs::read_to_string(Path::new("/sys/block").join(node.file_name()?).join("device/wwid")).ok()?;
        Some(id.trim().replace("naa.", "wwn-0x"))
    };
    let offered: BTreeSet<String> = paths.filter_map(name_of).collect();
    let offered = if offered.is_empty() { "none".into() } else { Vec::from_iter(offered).join(", ") };
    Some(format!("the LUN {lun} {problem}; the target offers {offered} to {}", initiator_name()))
}

fn run(name: &str, arguments: &[&str]) -> Result<String, String> {
    program::output(&mut program::command(name, arguments))
}
