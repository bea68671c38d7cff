//! How this host reaches each pool, and the connections that it keeps.
//!
//! Monitors and key come with the leader's probes. They are kept in the runtime directory, where the keeper, QEMU's tools and a
//! restarted daemon find them without a leader, and where they end with the boot.

use std::collections::HashMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_model::Uid;
use serde::{Deserialize, Serialize};

use crate::{Connection, Errno, Error, Result};

/// Part of the package, because AppArmor lets QEMU read such settings only in this directory.
const INSTALLED_SETTINGS: &str = "/etc/ceph/berth.conf";
const DEFAULT_SETTINGS: &str = include_str!("../../../packaging/ceph/berth.conf");
/// With the first two, a disk can be removed while it has clones. Ceph's own messages would break the format of the log.
const OWN_SETTINGS: &str =
    "rbd_default_clone_format = 2\nrbd_move_parent_to_trash_on_remove = true\nrbd_cache = false\nerr_to_stderr = false";
const OLD_PROTOCOL_PORT: u16 = 6789;
/// In Base64: a header of 12 bytes, and at least 16 secret ones.
const KEY_LENGTHS: std::ops::RangeInclusive<usize> = 40..=128;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub monitors: Vec<String>,
    pub pool: String,
    pub user: String,
    /// In Base64, as Ceph prints it.
    pub key: String,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "pool {} as client.{}", self.pool, self.user)
    }
}

impl Access {
    pub(crate) fn connect_error(&self, errno: Errno) -> Error {
        let (user, monitors) = (&self.user, self.monitors.join(", "));
        Error::Unusable(match errno {
            Errno::EPERM | Errno::EACCES => {
                format!(
                    "Ceph rejects the key of client.{user}; put 'ceph auth get client.{user}' into the pool's secret"
                )
            }
            Errno::ETIMEDOUT => format!("the monitors of Ceph do not answer at {monitors}; check them and the key"),
            other => format!("cannot connect to Ceph at {monitors}: {}; check these names and the key", other.desc()),
        })
    }
}

/// The key of a user in a keyring file, or a key alone. The error completes "the secret …".
pub fn parse_key(text: &str, user: &str) -> std::result::Result<String, String> {
    let (own_section, mut section) = (format!("client.{user}"), None);
    for line in text.split(['\r', '\n']).map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = Some(name.trim());
        }
        let assigned = line.split_once(['=', ':']).filter(|(name, _)| name.trim().eq_ignore_ascii_case("key"));
        let value = assigned.map_or(line, |(_, value)| value).trim().trim_matches('"');
        if is_key(value) && section.is_none_or(|name| name == own_section) {
            return Ok(value.to_owned());
        }
    }
    Err(format!("has no key of {own_section}; store the output of 'ceph auth get {own_section}' in it"))
}

fn is_key(text: &str) -> bool {
    KEY_LENGTHS.contains(&text.len())
        && text.len().is_multiple_of(4)
        && text.starts_with('A')
        && text.trim_end_matches('=').chars().all(|letter| letter.is_ascii_alphanumeric() || "+/".contains(letter))
}

/// All pools are named by their UID in Berth.
#[derive(Debug)]
pub struct Connections {
    dir: PathBuf,
    open: Mutex<HashMap<Uid, Arc<Connection>>>,
    /// Held while files are replaced.
    writing: Mutex<()>,
}

impl Connections {
    /// `dir` must be in memory. It is created when it is needed.
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, open: Mutex::default(), writing: Mutex::default() }
    }

    /// Settings without secrets, which every QEMU can read.
    pub fn settings_file(&self) -> PathBuf {
        if Path::new(INSTALLED_SETTINGS).exists() { INSTALLED_SETTINGS.into() } else { self.dir.join("settings") }
    }

    /// Settings, monitors and key, for root only.
    pub fn config_file(&self, pool: Uid) -> PathBuf {
        self.dir.join(format!("{pool}.conf"))
    }

    fn access_file(&self, pool: Uid) -> PathBuf {
        self.dir.join(format!("{pool}.json"))
    }

    pub fn knows(&self, pool: Uid) -> bool {
        self.access_file(pool).exists()
    }

    /// Whether this host has had such a pool since its boot.
    pub fn is_used(&self) -> bool {
        self.dir.exists()
    }

    pub fn store(&self, pool: Uid, access: &Access) -> Result<()> {
        let _turn = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        self.write_files(pool, access)
            .map_err(|error| Error::Unusable(format!("cannot write to {}: {error}", self.dir.display())))
    }

    fn write_files(&self, pool: Uid, access: &Access) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        fs::set_permissions(&self.dir, Permissions::from_mode(0o711))?;
        if !self.settings_file().exists() {
            replace(&self.settings_file(), DEFAULT_SETTINGS.as_bytes(), 0o644)?;
        }
        let Access { monitors, user, key, pool: _ } = access;
        let (settings, monitors) = (fs::read_to_string(self.settings_file())?, monitor_list(monitors));
        let config = format!("{settings}\n[client.{user}]\nmon_host = {monitors}\nkey = {key}\n{OWN_SETTINGS}\n");
        replace(&self.config_file(pool), config.as_bytes(), 0o600)?;
        replace(&self.access_file(pool), &serde_json::to_vec(access)?, 0o600)
    }

    /// Forgets the keys of all other pools, and closes their connections.
    pub fn retain(&self, pools: &[Uid]) {
        for path in fs::read_dir(&self.dir).into_iter().flatten().flatten().map(|file| file.path()) {
            let pool = path.extension().and_then(|_| path.file_stem()?.to_str()?.parse().ok());
            if pool.is_some_and(|pool| !pools.contains(&pool)) {
                let _ = fs::remove_file(path); // the next call tries again
            }
        }
        let unused: Vec<_> = self.lock().extract_if(|pool, _| !pools.contains(pool)).collect();
        // Closing takes a moment, so it must come after the lock is released.
        drop(unused);
    }

    /// Connects unless there is a connection with the latest monitors and key.
    pub fn get(&self, pool: Uid) -> Result<Arc<Connection>> {
        let access = fs::read(self.access_file(pool)).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let access: Access = access.ok_or_else(|| {
            Error::Unusable("this host has not got the key for Ceph yet; 'berth pool show' says why".into())
        })?;
        let known = self.lock().get(&pool).cloned();
        if let Some(known) = known.filter(|known| *known.access() == access && !known.needs_renewal()) {
            return Ok(known);
        }
        let connection = Arc::new(Connection::open(access, &self.config_file(pool))?);
        let _replaced = self.lock().insert(pool, Arc::clone(&connection));
        Ok(connection)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Uid, Arc<Connection>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Ceph would try both protocols at an unusual port, and wait for the wrong one instead of reporting a rejected key.
fn monitor_list(monitors: &[String]) -> String {
    let with_protocol = |monitor: &String| match monitor.parse::<SocketAddr>() {
        Ok(address) if address.port() != OLD_PROTOCOL_PORT => format!("v2:{address}"),
        _ => monitor.clone(),
    };
    monitors.iter().map(with_protocol).collect::<Vec<_>>().join(",")
}

fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    if fs::read(path).is_ok_and(|found| found == content) {
        return Ok(());
    }
    let temporary = path.with_extension("being.written");
    let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
    // The daemon's umask may have taken rights away.
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(content)?;
    fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use super::parse_key;

    const KEY: &str = "AQAAAAAAAAAAABAAAAAAAAAAAAAAAAAAAAAAAA==";

    #[test]
    fn key_is_found_alone_and_in_its_own_section() {
        let other = KEY.replace("AA==", "BB==");
        for text in [
            format!(" {KEY}\r\n"),
            format!("[client.admin]\n\tkey = {other}\n[client.vms]\n\tkey = {KEY}\n\tcaps mon = \"profile rbd\"\n"),
            format!("[ client.vms ]\rKey=\"{KEY}\"\r"),
        ] {
            assert_eq!(parse_key(&text, "vms").as_deref(), Ok(KEY), "{text}");
        }
        for text in [String::new(), format!("[client.admin]\nkey = {KEY}"), format!("{KEY} # x"), KEY[..36].into()] {
            assert!(parse_key(&text, "vms").unwrap_err().contains("has no key of client.vms"), "{text}");
        }
    }
}
