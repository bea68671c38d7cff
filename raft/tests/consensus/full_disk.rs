//! Tests with a real file system that is full: a small ext4 on a loop device.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use berth_raft::{Bytes, ProposeError, ReadMode, ServiceState, Warning};

use crate::support::{Cluster, OPERATION_TIMEOUT, wait_until};

/// A small file system, unmounted on drop.
struct SmallDisk {
    root: tempfile::TempDir,
}

fn run_command(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

impl SmallDisk {
    fn new(megabytes: u64) -> Self {
        let root = tempfile::tempdir().unwrap();
        let (image, mount) = (root.path().join("image"), root.path().join("mount"));
        fs::File::create(&image).unwrap().set_len(megabytes * 1024 * 1024).unwrap();
        fs::create_dir(&mount).unwrap();
        let [image, mount] = [&image, &mount].map(|path| path.to_str().unwrap());
        run_command("mkfs.ext4", &["-q", "-F", "-m", "0", image]);
        run_command("mount", &["-o", "loop", image, mount]);
        Self { root }
    }

    fn path(&self) -> PathBuf {
        self.root.path().join("mount")
    }

    /// Fills the disk except for about `left` bytes.
    fn fill(&self, left: u64) {
        let free = || {
            let output = Command::new("stat").args(["-f", "-c", "%a %S"]).arg(self.path()).output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            let numbers: Vec<u64> = text.split_whitespace().map(|number| number.parse().unwrap()).collect();
            numbers[0] * numbers[1]
        };
        let ballast = self.path().join("ballast");
        let length = free().saturating_sub(left);
        run_command("fallocate", &["-l", &length.to_string(), ballast.to_str().unwrap()]);
    }

    fn remove_ballast(&self) {
        fs::remove_file(self.path().join("ballast")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        run_command("umount", &["-l", self.path().to_str().unwrap()]);
    }
}

fn large_payload(number: usize) -> Bytes {
    Bytes::from(format!("{number} {}", "x".repeat(100_000)))
}

fn directory_size(directory: &Path) -> io::Result<u64> {
    fs::read_dir(directory)?.map(|entry| entry?.metadata().map(|metadata| metadata.len())).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_recovers_from_full_disk() {
    let disk = SmallDisk::new(400);
    let cluster = Cluster::new(1);
    let mut options = cluster.options(1);
    options.data_dir = disk.path().join("member");
    // So that writes really fail, and are not rejected before.
    options.min_free_bytes = 0;
    let node = cluster.start_supervised(options).await.unwrap();
    node.handle.propose(large_payload(0), OPERATION_TIMEOUT).await.unwrap();
    disk.fill(4 * 1024 * 1024);
    let mut acknowledged = 1;
    let failure = loop {
        match node.handle.propose(large_payload(acknowledged), OPERATION_TIMEOUT).await {
            Ok(_) => acknowledged += 1,
            Err(error) => break error,
        }
        assert!(acknowledged < 5000, "the disk never filled up");
    };
    assert!(matches!(failure, ProposeError::OutcomeUnknown { .. }), "{failure}");
    wait_until("the failure", || matches!(node.handle.status().state, ServiceState::Failed(_))).await;
    let ServiceState::Failed(reason) = node.handle.status().state else { unreachable!() };
    assert!(reason.to_lowercase().contains("no space left") || reason.contains("are required"), "{reason}");
    let answer = node.propose("refused").await;
    assert!(matches!(answer, Err(ProposeError::Stopped { .. })), "{answer:?}");
    disk.remove_ballast();
    wait_until("the reopening", || node.handle.status().state == ServiceState::Running).await;
    node.propose("after").await.unwrap();
    node.handle.read_barrier(ReadMode::Index, OPERATION_TIMEOUT).await.unwrap();
    let observed = node.state_machine.payloads();
    for number in 0..acknowledged {
        assert!(
            observed.iter().any(|one| one.starts_with(&format!("{number} "))),
            "acknowledged write {number} is lost"
        );
    }
    assert!(!observed.contains(&"refused".to_owned()));
    assert!(directory_size(&disk.path().join("member").join("snapshots")).is_ok());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nearly_full_disk_rejects_proposals() {
    let disk = SmallDisk::new(400);
    let cluster = Cluster::new(1);
    let mut options = cluster.options(1);
    options.data_dir = disk.path().join("member");
    options.min_free_bytes = 16 * 1024 * 1024;
    let node = cluster.start_supervised(options).await.unwrap();
    node.propose("before").await.unwrap();
    disk.fill(8 * 1024 * 1024);
    wait_until("the warning", || node.handle.status().full_reason.is_some()).await;
    let refusal = node.propose("refused").await.unwrap_err();
    assert!(matches!(&refusal, ProposeError::Full { reason } if reason.contains("free up disk space")), "{refusal}");
    let status = node.handle.status();
    assert_eq!(status.state, ServiceState::Running);
    assert!(status.warnings.iter().any(|warning| matches!(warning, Warning::Full { .. })));
    node.handle.read_barrier(ReadMode::Index, OPERATION_TIMEOUT).await.unwrap();
    disk.remove_ballast();
    wait_until("room", || node.handle.status().full_reason.is_none()).await;
    node.propose("after").await.unwrap();
    assert_eq!(node.state_machine.payloads(), ["before", "after"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_nearly_full_disk_transfers_leadership() {
    let disk = SmallDisk::new(400);
    let cluster = Cluster::new(3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let mut options = cluster.options(id);
        if id == 1 {
            options.data_dir = disk.path().join("member");
            options.min_free_bytes = 16 * 1024 * 1024;
        }
        nodes.push(cluster.start_supervised(options).await.unwrap());
    }
    nodes[1].propose("before").await.unwrap();
    nodes[1].handle.request_leadership_transfer(Some(1), OPERATION_TIMEOUT).await.unwrap();
    disk.fill(8 * 1024 * 1024);
    nodes[1].wait_for_leadership(|now| now.leader.as_ref().is_some_and(|leader| leader.id != 1)).await;
    nodes[1].propose("after").await.unwrap();
    crate::support::assert_same_payloads(&nodes.iter().collect::<Vec<_>>(), &["before".to_owned(), "after".to_owned()])
        .await;
    crate::support::stop_all(nodes).await;
}
