//! Three members, with methods that inject faults and remove them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use berth_proto::v1;
use nix::sys::statvfs::statvfs;
use tonic::Request;

use crate::{Api, World, machine, wait_until};

/// Size of each member's disk: much more than it needs, but small enough to fill quickly.
const DISK_MIB: u64 = 512;
/// Timeout for a response of a healthy member.
const HEALTHY_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the cluster may take to recover after a fault. This is an upper limit, not a measurement: after half an
/// hour, a member of a debug build needs forty seconds at start to read the history of a hundred thousand revisions.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Environment variable that makes controllers answer reads without asking the leader.
const STALE_READS_ENV_VAR: &str = "BERTH_TEST_STALE_READS";
/// Environment variable with the path of a file, which contains the delay of each fsync in milliseconds.
const SLOW_DISK_ENV_VAR: &str = "BERTH_TEST_SLOW_DISK";

/// A cluster of three controllers with adjustable disks and clocks.
#[derive(Debug)]
pub struct Cluster {
    world: World,
    members: Vec<String>,
    apis: Vec<Api>,
    serves_stale_reads: bool,
    supports_fsync_delay: bool,
}

impl Cluster {
    /// Starts the cluster.
    ///
    /// # Panics
    /// When this machine cannot run a lab, or the cluster does not start.
    pub async fn up() -> Self {
        Self::create(false).await
    }

    /// Starts a cluster that answers reads without asking the leader. This is wrong, and tests that the checker finds
    /// it.
    ///
    /// # Panics
    /// When this machine cannot run a lab, or the cluster does not start.
    pub async fn up_with_stale_reads() -> Self {
        Self::create(true).await
    }

    async fn create(stale_reads: bool) -> Self {
        let world = World::up(0).await;
        let members = world.controllers();
        let apis = members.iter().map(|member| world.api_with_timeout(member, HEALTHY_RESPONSE_TIMEOUT)).collect();
        let can_be_slowed = file_contains(&machine::program_path("berth-controller"), SLOW_DISK_ENV_VAR);
        let cluster =
            Self { world, members, apis, serves_stale_reads: stale_reads, supports_fsync_delay: can_be_slowed };
        // Restart the cluster with empty data on separate disks.
        for member in &cluster.members {
            cluster.world.kill9(member);
            cluster.move_to_own_disk(member);
            cluster.set_clock(member, 0);
            cluster.set_fsync_delay(member, Duration::ZERO);
        }
        for member in &cluster.members {
            cluster.start(member);
        }
        cluster.wait_until_recovered().await;
        cluster
    }

    pub(super) fn members(&self) -> &[String] {
        &self.members
    }

    /// Creates a new connection to each member.
    pub(super) fn connect_to_members(&self, deadline: Duration) -> Vec<Api> {
        self.members.iter().map(|member| self.world.api_with_timeout(member, deadline)).collect()
    }

    pub(super) fn world(&self) -> &World {
        &self.world
    }

    fn member_dir(&self, member: &str) -> PathBuf {
        self.world.lab().member_dir(member).expect("the member is in the lab")
    }

    // --- processes

    /// Starts a member and waits until it is ready.
    pub(super) fn start(&self, member: &str) {
        let dir = self.member_dir(member);
        let text = |file: PathBuf| file.to_string_lossy().into_owned();
        let library = text(crate::machine::faketime_library());
        let (clock, delay) = (text(dir.join("clock")), text(dir.join("slow-disk")));
        let mut environment = vec![
            ("LD_PRELOAD", library.as_str()),
            ("FAKETIME_TIMESTAMP_FILE", clock.as_str()),
            // Changes only the time of day: the monotonic clock, which measures timeouts, cannot be set on a real
            // machine either.
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DISABLE_SHM", "1"),
            (SLOW_DISK_ENV_VAR, delay.as_str()),
        ];
        if self.serves_stale_reads {
            environment.push((STALE_READS_ENV_VAR, "1"));
        }
        let lab = self.world.lab();
        lab.start_with_env(member, &environment).unwrap_or_else(|error| panic!("cannot start {member}: {error}"));
        lab.wait_ready(member).unwrap_or_else(|error| panic!("{member} is not ready: {error}"));
    }

    pub(super) fn kill(&self, member: &str) {
        self.world.kill9(member);
    }

    pub(super) fn stop(&self, member: &str) {
        self.world.stop(member);
    }

    pub(super) fn is_running(&self, member: &str) -> bool {
        self.world.lab().pid(member).is_ok_and(|pid| pid.is_some())
    }

    pub(super) fn pause(&self, member: &str) {
        self.world.lab().pause(member).unwrap_or_else(|error| panic!("cannot pause {member}: {error}"));
    }

    pub(super) fn resume(&self, member: &str) {
        self.world.lab().resume(member).unwrap_or_else(|error| panic!("cannot resume {member}: {error}"));
    }

    // --- network

    pub(super) fn block_packets(&self, from: &str, to: &str) {
        let cut = self.world.lab().partition_one_way(from, to);
        cut.unwrap_or_else(|error| panic!("cannot block packets from {from} to {to}: {error}"));
    }

    pub(super) fn unblock_packets(&self) {
        self.world.lab().heal().unwrap_or_else(|error| panic!("cannot restore the network: {error}"));
    }

    // --- clock

    /// Sets a member's clock this many seconds ahead of this machine's clock.
    pub(super) fn set_clock(&self, member: &str, ahead: i64) {
        write_atomically(&self.member_dir(member).join("clock"), &format!("{ahead:+}\n"));
    }

    /// Whether a member uses the adjustable clock.
    pub(super) fn has_adjustable_clock(&self, member: &str) -> bool {
        let pid = self.world.lab().pid(member).ok().flatten();
        let maps = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/maps")).ok());
        maps.is_some_and(|maps| maps.contains("libfaketime"))
    }

    // --- disk

    /// Delays each fsync of a member by this time.
    pub(super) fn set_fsync_delay(&self, member: &str, delay: Duration) {
        write_atomically(&self.member_dir(member).join("slow-disk"), &format!("{}\n", delay.as_millis()));
    }

    /// Whether the controllers support the delay; release builds do not.
    pub(super) fn supports_fsync_delay(&self) -> bool {
        self.supports_fsync_delay
    }

    /// Moves a member's data directory to a file system of its own.
    fn move_to_own_disk(&self, member: &str) {
        let dir = self.member_dir(member);
        let (image, disk, data) = (dir.join("disk.img"), dir.join("disk"), dir.join("data"));
        let file = fs::File::create(&image).expect("the lab's directory is writable");
        file.set_len(DISK_MIB << 20).expect("sparse files are supported");
        fs::create_dir_all(&disk).expect("the lab's directory is writable");
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image));
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(&disk));
        fs::remove_dir_all(&data).expect("the member that used this data has stopped");
        fs::create_dir(disk.join("data")).expect("a new file system is writable");
        std::os::unix::fs::symlink(disk.join("data"), &data).expect("the lab's directory is writable");
    }

    fn ballast_path(&self, member: &str) -> PathBuf {
        self.member_dir(member).join("disk/ballast")
    }

    /// Fills a member's disk completely.
    pub(super) fn fill_disk(&self, member: &str) {
        let path = self.ballast_path(member);
        let file = fs::File::options().create(true).append(true).open(&path).expect("a file can be created");
        let mut length = file.metadata().expect("an open file has a length").len();
        let dir = path.parent().expect("the file is in a directory");
        // Several attempts, because the block tree of the file needs space too.
        for _ in 0..20 {
            let free = statvfs(dir).expect("a mounted file system reports its size");
            let free = free.blocks_available() * free.fragment_size();
            if free == 0 {
                return;
            }
            let (from, more) = (i64::try_from(length), i64::try_from(free));
            let (from, more) = (from.expect("the disk is small"), more.expect("the disk is small"));
            match nix::fcntl::posix_fallocate(&file, from, more) {
                Ok(()) => length += free,
                // The member or the block tree used the rest.
                Err(nix::errno::Errno::ENOSPC) => {
                    length = file.metadata().expect("an open file has a length").len();
                }
                Err(error) => panic!("cannot fill {}: {error}", dir.display()),
            }
        }
    }

    /// Frees the space on a member's disk.
    pub(super) fn remove_ballast(&self, member: &str) {
        fs::remove_file(self.ballast_path(member)).expect("the disk was filled before");
    }

    /// Used space on a member's disk, in megabytes.
    pub(super) fn used_disk_mb(&self, member: &str) -> u64 {
        let disk = self.member_dir(member).join("disk");
        statvfs(&disk).map_or(0, |space| (space.blocks() - space.blocks_free()) * space.fragment_size() / 1_000_000)
    }

    // --- status

    /// The leader with the latest term that any member knows.
    pub(super) async fn leader(&self) -> Option<String> {
        let mut newest = None;
        for api in &self.apis {
            if let Some((term, leader)) = self.leader_known_by(api).await {
                newest = newest.max(Some((term, leader)));
            }
        }
        newest.map(|(_, leader)| leader)
    }

    /// The term and leader that one member knows, without asking the others.
    pub(super) async fn leader_known_by(&self, api: &Api) -> Option<(u64, String)> {
        let status = local_status(api).await.ok()?;
        let own = status.members.iter().find(|member| member.name == api.member)?;
        (!status.leader.is_empty()).then(|| (own.term, status.leader.clone()))
    }

    /// The last error of a member; empty if it is healthy. Fails if the member does not respond.
    pub(super) async fn last_error(&self, member: &str) -> Result<String, String> {
        let api = self.apis.iter().find(|api| api.member == member).expect("the member is in the cluster");
        let status = local_status(api).await?;
        let own = status.members.into_iter().find(|own| own.name == member);
        Ok(own.map_or_default(|own| own.trouble))
    }

    /// Checks that every member serves linearizable reads.
    pub(super) async fn check_all_healthy(&self) -> Result<(), String> {
        for api in &self.apis {
            self.check_healthy(api).await?;
        }
        Ok(())
    }

    async fn check_healthy(&self, api: &Api) -> Result<(), String> {
        let freshly = v1::ListInstanceTypesRequest::default();
        let request = tokio::time::timeout(HEALTHY_RESPONSE_TIMEOUT, api.send(freshly)).await;
        let status = request.map_err(|_| format!("{} does not respond", api.member))?;
        status.map(drop).map_err(|status| format!("{}: {status}", api.member))
    }

    /// Waits until a member serves linearizable reads; returns whether it did in time.
    pub(super) async fn wait_until_healthy(&self, member: &str, timeout: Duration) -> bool {
        let api = self.apis.iter().find(|api| api.member == member).expect("the member is in the cluster");
        let until = Instant::now() + timeout;
        loop {
            if self.check_healthy(api).await.is_ok() {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until all members serve reads and the leader has not changed for a second.
    pub(super) async fn wait_until_recovered(&self) {
        wait_until("the cluster has recovered", RECOVERY_TIMEOUT, async || {
            self.check_all_healthy().await?;
            let before = self.leader().await;
            tokio::time::sleep(Duration::from_secs(1)).await;
            self.check_all_healthy().await?;
            let after = self.leader().await;
            if before.is_some() && before == after {
                Ok(())
            } else {
                Err(format!("the leader changed from {before:?} to {after:?}"))
            }
        })
        .await;
    }

    /// Waits until all members return identical lists.
    pub(super) async fn wait_for_identical_lists(&self) {
        self.world.assert_identical_lists().await;
    }
}

/// Status of a member, without asking the leader.
async fn local_status(api: &Api) -> Result<v1::ClusterStatus, String> {
    let mut request = Request::new(v1::GetStatusRequest { consistency: v1::Consistency::Stale.into() });
    request.metadata_mut().insert("berth-passed-on", tonic::metadata::MetadataValue::from_static("1"));
    let mut client = v1::cluster_service_client::ClusterServiceClient::new(api.channel());
    let requested = tokio::time::timeout(HEALTHY_RESPONSE_TIMEOUT, client.get_status(request)).await;
    let answer = requested.map_err(|_| format!("{} does not respond", api.member))?;
    answer.map(tonic::Response::into_inner).map_err(|status| format!("{}: {status}", api.member))
}

/// Whether a file contains a text.
fn file_contains(file: &Path, text: &str) -> bool {
    let found = Command::new("grep").args(["--quiet", "--text", "--fixed-strings", "--", text]).arg(file).status();
    found.is_ok_and(|status| status.success())
}

fn write_atomically(path: &Path, text: &str) {
    // Replaced atomically, because the file may be read at any time.
    let aside = path.with_extension("new");
    let written = fs::write(&aside, text).and_then(|()| fs::rename(&aside, path));
    written.unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
