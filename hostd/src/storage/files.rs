//! Lists and exports files and directories of a backup.
//!
//! One file system is mounted at a time, as the root, so that its links lead nowhere else.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use berth_hoststorage::monitor::Monitor;
use berth_model::storage::{DiskLocation, PoolSpec};
use berth_proto::v1;
use nix::sys::stat::SFlag;
use nix::sys::statvfs::fstatvfs;
use prost::Message as _;

use super::guestfish::{Guestfish, quoted};
use super::lock;
use super::outcome::{Result, TaskError, failure, require};
use super::reader::Purpose;
use super::tasks::{Entry, Tasks};

/// Each takes the memory of a small VM, which nobody has booked.
const MAX_UNUSED: usize = 2;
const MAX_UNUSED_TIME: Duration = Duration::from_secs(300);
const MAX_ENTRIES: usize = 10_000;
/// Clients of gRPC take 4 MiB.
const MAX_LISTING_BYTES: usize = 3 << 20;
const MAX_FILE_SYSTEMS: usize = 256;
/// So long an export goes on without a client.
const MAX_SILENCE: Duration = Duration::from_secs(120);

/// The backups that wait for another request, each since when; the most recent last.
#[derive(Debug, Default)]
pub(super) struct OpenBackups(Mutex<Vec<(OpenBackup, Instant)>>);

#[derive(Debug)]
struct OpenBackup {
    disks: Vec<DiskLocation>,
    guestfish: Guestfish,
    /// Device and type, by the name in paths.
    file_systems: BTreeMap<String, (String, String)>,
    mounted: Option<String>,
}

/// Something that exists in the mounted file system.
struct Found {
    file_system: String,
    path: Vec<u8>,
    is_directory: bool,
}

impl OpenBackups {
    pub(super) fn close_unused(&self) {
        let mut all = lock(&self.0);
        all.retain(|(_, since)| since.elapsed() < MAX_UNUSED_TIME);
        let surplus = all.len().saturating_sub(MAX_UNUSED);
        all.drain(..surplus);
    }
}

impl Tasks {
    pub(super) fn read_files(
        &self,
        entry: &Entry,
        disks: &[DiskLocation],
        path: &[u8],
        is_listing: bool,
    ) -> Result<()> {
        let (output, monitor) = (self.export_path(entry)?, &entry.monitor);
        monitor.report("opening the disks", 0, None);
        let waiting = lock(&self.open_backups.0).extract_if(.., |(open, _)| open.disks == disks).next();
        let alive =
            waiting.and_then(|(mut open, _)| open.guestfish.bytes("ping-daemon", monitor).is_ok().then_some(open));
        let mut open = match alive {
            Some(open) => open,
            None => OpenBackup::new(disks, Guestfish::new(self.start_reader(entry, disks, Purpose::Files)?)?, monitor)?,
        };
        let (mut file, found) = (File::create(&output)?, open.find(path, is_listing, monitor)?);
        match &found {
            Ok(None) => file.write_all(&open.list_file_systems(monitor)?.encode_to_vec())?,
            Ok(Some(found)) if is_listing => file.write_all(&open.list(found, monitor)?.encode_to_vec())?,
            Ok(Some(found)) => open.export(found, entry, &mut file)?,
            Err(_) => {}
        }
        lock(&self.open_backups.0).push((open, Instant::now()));
        self.open_backups.close_unused();
        found.map_err(TaskError::Failed)?;
        Self::offer_export(entry, &output)
    }
}

impl OpenBackup {
    fn new(disks: &[DiskLocation], mut guestfish: Guestfish, monitor: &Monitor) -> Result<Self> {
        guestfish.bytes("run", monitor)?;
        let listed = guestfish.ask("list-filesystems", monitor)?.map_err(TaskError::Failed)?;
        let all = listed
            .lines()
            .filter_map(|line| line.rsplit_once(": "))
            .filter(|(_, kind)| !["swap", "unknown"].contains(kind));
        let named = all.filter_map(|(device, kind)| {
            Some((device.split_once("/dev/")?.1.replace('/', "-"), (device.into(), kind.into())))
        });
        Ok(Self {
            disks: disks.to_vec(),
            guestfish,
            file_systems: named.take(MAX_FILE_SYSTEMS).collect(),
            mounted: None,
        })
    }

    /// None for the list of file systems. After the inner error, the backup is still open.
    fn find(&mut self, path: &[u8], is_listing: bool, monitor: &Monitor) -> Result<Result<Option<Found>, String>> {
        let parts: Vec<_> = path.split(|byte| *byte == b'/').filter(|part| !part.is_empty()).collect();
        let Some(first) = parts.first().map(|first| String::from_utf8_lossy(first)) else {
            return Ok(if is_listing { Ok(None) } else { Err("name a file system, or something in one".into()) });
        };
        if self.file_systems.contains_key(&*first) {
            return Ok(self.look(&first, &parts[1..], monitor)?.map(Some));
        }
        let (all, mut matching) = (self.file_systems.keys().cloned().collect::<Vec<_>>(), Vec::new());
        for name in &all {
            matching.extend(self.look(name, &parts, monitor)?.is_ok().then_some(name.as_str()));
        }
        let shown = String::from_utf8_lossy(path);
        Ok(match matching[..] {
            [name] => self.look(name, &parts, monitor)?.map(Some),
            [] => Err(format!("none of the file systems [{}] has {shown:?}", all.join(", "))),
            _ => Err(format!(
                "several file systems have {shown:?}; begin the path with one of /{}",
                matching.join(", /")
            )),
        })
    }

    fn look(&mut self, name: &str, parts: &[&[u8]], monitor: &Monitor) -> Result<Result<Found, String>> {
        let (device, kind) = &self.file_systems[name];
        if self.mounted.as_deref() != Some(name) {
            self.mounted = None;
            self.guestfish.bytes("umount-all", monitor)?;
            if let Err(reason) = self.guestfish.ask(&format!("mount-ro {} /", quoted(device.as_bytes())), monitor)? {
                return Ok(Err(format!("cannot read the file system {name} ({kind}): {reason}")));
            }
            self.mounted = Some(name.to_owned());
        }
        let mut path = [b"/", &parts.join(&b'/')[..]].concat();
        if kind == "ntfs" {
            let exact = self.guestfish.ask(&format!("case-sensitive-path {}", quoted(&path)), monitor)?;
            path = exact.map_or(path, String::into_bytes);
        }
        let status = self.guestfish.ask(&format!("statns {}", quoted(&path)), monitor)?;
        let shown = String::from_utf8_lossy(&path).into_owned();
        Ok(match status.as_deref().map(kind_in) {
            Ok(kind @ ("file" | "directory")) => {
                Ok(Found { file_system: name.into(), path, is_directory: kind == "directory" })
            }
            Ok(_) => Err(format!("{shown:?} is neither a file nor a directory")),
            Err(reason) => Err(format!("cannot find {shown:?} in the file system {name} ({reason})")),
        })
    }

    fn list_file_systems(&mut self, monitor: &Monitor) -> Result<v1::BackupListing> {
        let mut entries = Vec::new();
        for (name, (device, kind)) in &self.file_systems {
            let mut ask = |command| self.guestfish.ask(&format!("{command} {}", quoted(device.as_bytes())), monitor);
            entries.push(v1::BackupFile {
                name: name.clone().into(),
                kind: "file-system".into(),
                size_bytes: ask("blockdev-getsize64")?.unwrap_or_default().parse().unwrap_or_default(),
                modified_at_ms: 0,
                detail: format!("{kind} {:.100}", ask("vfs-label")?.unwrap_or_default()).trim_end().into(),
            });
        }
        Ok(v1::BackupListing { path: b"/".into(), directory: true, entries, omitted: 0 })
    }

    fn list(&mut self, found: &Found, monitor: &Monitor) -> Result<v1::BackupListing> {
        let inner = found.path.strip_suffix(b"/").unwrap_or(&found.path);
        let path = [b"/", found.file_system.as_bytes(), inner].concat();
        if !found.is_directory {
            return Ok(v1::BackupListing {
                path,
                directory: false,
                entries: vec![self.describe(inner, monitor)?],
                omitted: 0,
            });
        }
        let names = self.guestfish.bytes(&format!("ls0 {} -", quoted(&found.path)), monitor)?;
        let mut names: Vec<_> = names.split(|byte| *byte == 0).filter(|name| !name.is_empty()).collect();
        names.sort_unstable();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for name in names.iter().take(MAX_ENTRIES) {
            let entry = self.describe(&[inner, b"/", name].concat(), monitor)?;
            bytes += entry.encoded_len();
            if bytes > MAX_LISTING_BYTES {
                break;
            }
            entries.push(entry);
        }
        Ok(v1::BackupListing { path, directory: true, omitted: (names.len() - entries.len()) as u64, entries })
    }

    fn describe(&mut self, path: &[u8], monitor: &Monitor) -> Result<v1::BackupFile> {
        /// The end of the year 9999.
        const MAX_SECONDS: u64 = 253_402_000_000;
        let mut ask = |command| {
            self.guestfish.ask(&format!("{command} {}", quoted(path)), monitor).map(Result::unwrap_or_default)
        };
        let status = ask("lstatns")?;
        Ok(v1::BackupFile {
            name: path.rsplit(|byte| *byte == b'/').next().unwrap_or_default().into(),
            kind: kind_in(&status).into(),
            size_bytes: number_in(&status, "st_size"),
            modified_at_ms: number_in(&status, "st_mtime_sec").min(MAX_SECONDS) * 1000,
            detail: if kind_in(&status) == "link" { ask("readlink")? } else { String::new() },
        })
    }

    fn export(&mut self, found: &Found, entry: &Entry, file: &mut File) -> Result<()> {
        let command = if found.is_directory {
            // tar runs outside of the file system, where an absolute link means something else.
            let real = self.guestfish.bytes(&format!("realpath {}", quoted(&found.path)), &entry.monitor)?;
            format!(
                "tar-out {} - numericowner:true xattrs:true acls:true",
                quoted(real.strip_suffix(b"\n").unwrap_or(&real))
            )
        } else {
            format!("download {} -", quoted(&found.path))
        };
        let mut done = 0;
        self.guestfish.run(&command, &entry.monitor, &mut |data| {
            let space = fstatvfs(&*file).map_err(|error| failure!("cannot read the free space: {error}"))?;
            require!(
                space.blocks_available() * 100 > space.blocks() * PoolSpec::MIN_FREE_PERCENT,
                "the built-in pool of the host has no space for it; download less at a time"
            );
            require!(entry.silence() < MAX_SILENCE, "its client has gone");
            done += data.len() as u64;
            entry.monitor.report("reading", done, None);
            Ok(file.write_all(data)?)
        })
    }
}

/// `status` has a line `NAME: NUMBER` for each field.
fn number_in(status: &str, field: &str) -> u64 {
    status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(": ")?.parse().ok()).unwrap_or_default()
}

fn kind_in(status: &str) -> &'static str {
    match SFlag::from_bits_truncate(number_in(status, "st_mode").try_into().unwrap_or_default()) {
        SFlag::S_IFREG => "file",
        SFlag::S_IFDIR => "directory",
        SFlag::S_IFLNK => "link",
        _ => "other",
    }
}
