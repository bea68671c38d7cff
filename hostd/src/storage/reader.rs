//! The process that reads a backup for a guest, or for libguestfs (decision 47).
//!
//! It is not the daemon, so that a guest does not notice a restart of that. It gets its order and its keys through the
//! connection that is its standard input, and answers with one line: empty, or the cause of its failure.

use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use berth_backup::{HttpSettings, ServedBackup, SuspectChunks};
use berth_hostsys::kvm;
use berth_model::storage::{DiskLocation, Task, Work};
use berth_proto::v1;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{Signal, killpg};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::{Pid, User};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::backup::open_repository;
use super::outcome::{Result, failure, require};
use super::tasks::{Entry, Tasks};

/// In the daemon's `run_dir`; systemd starts a reader for each connection.
const SOCKET: &str = "backup-reader.sock";
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The daemon starts another one if it is still needed.
const MAX_TIME_WITHOUT_CLIENT: Duration = Duration::from_secs(120);
const CHECK_MILLIS: u16 = 500;
/// QEMU has one connection, and for a moment two.
const MAX_CLIENTS: usize = 8;
/// Those to a backup that are not of clients: of the main thread and of the listener.
const OWN_REFERENCES: usize = 2;
/// The first of these that exists runs libguestfs.
const USERS: [&str; 2] = ["berth-files", "nobody"];

#[derive(Serialize, Deserialize)]
pub(super) enum Purpose {
    /// Serves one disk to the owner of this file, until the socket is removed or replaced.
    Guest { socket: PathBuf, disk: PathBuf },
    /// Joins the connection to a guestfish that has the disks.
    Files,
}

#[derive(Serialize, Deserialize)]
struct Order {
    /// An encoded task to verify the disks, because that has all that opens them.
    task: Vec<u8>,
    proxy: Option<String>,
    no_proxy: Vec<String>,
    ca_files: Vec<PathBuf>,
    purpose: Purpose,
}

impl Tasks {
    /// Returns when the reader is ready.
    pub(super) fn start_reader(&self, entry: &Entry, disks: &[DiskLocation], purpose: Purpose) -> Result<UnixStream> {
        let connection = UnixStream::connect(self.config.run_dir.join(SOCKET)).or_else(|_| start_without_systemd())?;
        let task = Task { work: Work::Verify { disks: disks.to_vec(), bandwidth: None }, ..entry.task() };
        let HttpSettings { proxy, no_proxy, ca_files, .. } = self.config.images.http_settings();
        let order = Order { task: v1::HostTask::from(&task).encode_to_vec(), proxy, no_proxy, ca_files, purpose };
        writeln!(&connection, "{}", serde_json::to_string(&order)?)?;
        connection.set_read_timeout(Some(START_TIMEOUT))?;
        let answer =
            read_line(&connection).map_err(|error| failure!("the reader of the backup does not answer: {error}"))?;
        require!(answer.is_empty(), "{answer}");
        Ok(connection)
    }
}

fn start_without_systemd() -> io::Result<UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0("berth-backup-reader").arg("read-backup").process_group(0);
    let mut child = command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).spawn()?;
    std::thread::spawn(move || child.wait());
    Ok(ours)
}

/// Without a buffer, because what follows is for another reader.
fn read_line(mut connection: &UnixStream) -> io::Result<String> {
    let (mut line, mut byte) = (Vec::new(), [0]);
    loop {
        connection.read_exact(&mut byte)?;
        if byte == *b"\n" {
            return Ok(String::from_utf8_lossy(&line).into_owned());
        }
        line.extend(byte);
    }
}

/// The whole life of a reader.
pub fn run() -> anyhow::Result<()> {
    let daemon = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    execute(&daemon).or_else(|error| Ok(writeln!(&daemon, "{error:#}")?))
}

fn execute(daemon: &UnixStream) -> anyhow::Result<()> {
    let Order { task, proxy, no_proxy, ca_files, purpose } = serde_json::from_str(&read_line(daemon)?)?;
    let Task { work: Work::Verify { disks, .. }, secret, access, .. } = v1::HostTask::decode(&*task)?.try_into()?
    else {
        bail!("the order names no disks");
    };
    let http = HttpSettings { proxy, no_proxy, ca_files, ..HttpSettings::default() };
    let mut backups = Vec::new();
    for DiskLocation { pool, file } in disks {
        let repository = open_repository(&pool, secret.as_ref(), &access, http.clone(), SuspectChunks::default())?;
        backups.push(Arc::new(ServedBackup::open(repository, file.backup_id().context("the disk is no backup")?)?));
    }
    match purpose {
        Purpose::Guest { socket, disk } => {
            serve_guest(daemon, backups.first().context("there is no disk")?, &socket, disk)
        }
        Purpose::Files => serve_guestfish(daemon, &backups),
    }
}

fn serve_guest(
    mut daemon: &UnixStream,
    backup: &Arc<ServedBackup>,
    socket: &Path,
    disk: PathBuf,
) -> anyhow::Result<()> {
    let directory = socket.parent().context("the socket has no directory")?;
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o711))?;
    let _ = fs::remove_file(socket); // of an earlier reader
    // libvirt gives the file to the user of the VM before it starts QEMU.
    listen(backup, socket, move || disk.metadata().map_or(0, |file| file.uid()))?;
    let (inode, mut last_use) = (socket.metadata()?.ino(), Instant::now());
    let _ = writeln!(daemon); // the next daemon finds the socket
    while socket.metadata().is_ok_and(|now| now.ino() == inode) {
        if Arc::strong_count(backup) > OWN_REFERENCES {
            last_use = Instant::now();
        } else if last_use.elapsed() > MAX_TIME_WITHOUT_CLIENT {
            return Ok(fs::remove_file(socket)?);
        }
        std::thread::sleep(Duration::from_millis(CHECK_MILLIS.into()));
    }
    Ok(())
}

/// Serves root and this user. The listener and each client hold a reference to `backup`.
fn listen(backup: &Arc<ServedBackup>, socket: &Path, user: impl Fn() -> u32 + Send + 'static) -> anyhow::Result<()> {
    let listener = UnixListener::bind(socket).with_context(|| format!("cannot listen on {}", socket.display()))?;
    fs::set_permissions(socket, Permissions::from_mode(0o666))?;
    let backup = Arc::clone(backup);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let peer = getsockopt(&client, sockopt::PeerCredentials).map(|peer| peer.uid());
            if peer.is_ok_and(|peer| peer == 0 || peer == user())
                && Arc::strong_count(&backup) < OWN_REFERENCES + MAX_CLIENTS
            {
                let backup = Arc::clone(&backup);
                std::thread::spawn(move || backup.serve(&client));
            }
        }
    });
    Ok(())
}

fn serve_guestfish(mut daemon: &UnixStream, backups: &[Arc<ServedBackup>]) -> anyhow::Result<()> {
    let user =
        USERS.into_iter().find_map(|name| User::from_name(name).ok()?).context("there is no user for libguestfs")?;
    let directory = tempfile::Builder::new()
        .prefix("berth-files-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in("/tmp")?;
    let (mut command, uid) = (Command::new("guestfish"), user.uid.as_raw());
    command.args(["--ro", "--no-progress-bars", "--format=raw"]);
    for (number, backup) in backups.iter().enumerate() {
        let socket = directory.path().join(number.to_string());
        listen(backup, &socket, move || uid)?;
        command.arg("--add").arg(format!("nbd://?socket={}", socket.display()));
    }
    chown(&directory, Some(uid), None)?;
    let kvm_group = fs::metadata("/dev/kvm").ok().map(|device| device.gid());
    let kvm_group = kvm_group.filter(|group| *group != 0 && kvm::preflight(kvm::PREFLIGHT_TIMEOUT).failure.is_none());
    command.uid(uid).gid(kvm_group.unwrap_or(user.gid.as_raw())).process_group(0).current_dir(&directory).env_clear();
    command.envs([
        ("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
        ("LIBGUESTFS_BACKEND", "direct"),
        ("LIBGUESTFS_MEMSIZE", "512"),
    ]);
    command.envs(["HOME", "LIBGUESTFS_TMPDIR", "XDG_RUNTIME_DIR"].map(|name| (name, directory.path())));
    command.envs(kvm_group.is_none().then_some(("LIBGUESTFS_BACKEND_SETTINGS", "force_tcg")));
    let pipe = || daemon.try_clone().map(OwnedFd::from);
    command.stdin(pipe()?).stdout(pipe()?).stderr(pipe()?);
    let mut guestfish =
        command.spawn().context("cannot run guestfish; install guestfish and libguestfs-xfs on the hosts")?;
    let _ = writeln!(daemon); // if it has gone, the loop ends
    // With no events, only the end of the connection is reported.
    while guestfish.try_wait()?.is_none()
        && poll(&mut [PollFd::new(daemon.as_fd(), PollFlags::empty())], CHECK_MILLIS) == Ok(0)
    {}
    let _ = killpg(Pid::from_raw(guestfish.id().cast_signed()), Signal::SIGKILL); // it may have ended
    guestfish.wait()?;
    Ok(())
}
