//! One of three members with a full disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use berth_integration::request::{self, retry_on_members};
use berth_integration::{Api, World, error_code, print_duration, wait_until};
use berth_proto::v1;
use nix::sys::statvfs::statvfs;
use serde_json::Value;

/// Much more than a member needs, but small enough to fill quickly.
const DISK_MIB: u64 = 512;
/// How long a member may take to notice that its disk is full, while changes are written.
const FULL_DISK_DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it may take to recover once there is free space.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A separate file system with the data of one member. It is removed with the lab.
struct Disk(PathBuf);

impl Disk {
    fn for_member(world: &World, member: &str) -> Self {
        let dir = world.lab().member_dir(member).unwrap();
        let path = |name: &str| dir.join(name).to_str().unwrap().to_owned();
        let (image, disk, data) = (path("disk.img"), path("disk"), path("data"));
        fs::File::create(&image).unwrap().set_len(DISK_MIB << 20).unwrap();
        fs::create_dir(&disk).unwrap();
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &image]);
        run("mount", &["-o", "loop", &image, &disk]);
        world.stop(member);
        run("cp", &["--archive", &data, &disk]);
        fs::remove_dir_all(&data).unwrap();
        std::os::unix::fs::symlink(Path::new(&disk).join("data"), &data).unwrap();
        world.start(member);
        Self(disk.into())
    }

    fn free_bytes(&self) -> u64 {
        let space = statvfs(&self.0).unwrap();
        space.blocks_available() * space.fragment_size()
    }

    /// Fills the disk completely.
    fn fill(&self) {
        let file = fs::File::options().create(true).append(true).open(self.0.join("ballast")).unwrap();
        for _ in 0..20 {
            let (free, length) = (self.free_bytes(), file.metadata().unwrap().len());
            if free == 0 {
                return;
            }
            // The block tree of the file needs space too, so this may fail at first.
            let _ = nix::fcntl::posix_fallocate(&file, length.cast_signed(), free.cast_signed());
        }
    }

    fn remove_ballast(&self) {
        fs::remove_file(self.0.join("ballast")).unwrap();
    }
}

/// A halted VM with large user data. A member allocates disk space in advance, so small writes would not fail for a
/// long time.
fn large_vm_request(name: &str) -> v1::CreateVmRequest {
    let mut request = request::create_vm(name);
    let spec = request.spec.as_mut().unwrap();
    spec.run_strategy = v1::RunStrategy::Halted.into();
    spec.user_data = Some(vec![b'#'; 200 << 10]);
    request
}

/// Status and warnings about one member, read from another one.
async fn member_status(world: &World, member: &str, through: &Api) -> (Value, Vec<String>) {
    let endpoint = world.lab().member(&through.member).unwrap().api_address().to_string();
    let status = world.cli().run_json(&["cluster", "status", "--endpoint", &endpoint]).await;
    let own = status["members"].as_array().unwrap().iter().find(|one| one["name"] == member).unwrap().clone();
    let warnings = status["warnings"].as_array().unwrap().iter().filter(|one| one["member"] == member);
    (own, warnings.map(|one| one["kind"].as_str().unwrap().to_owned()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_full_disk_fails_and_recovers() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    for role in ["follower", "leader"] {
        let victim = if role == "leader" { world.leader().await } else { world.follower().await };
        let disk = Disk::for_member(&world, &victim);
        if role == "leader" {
            // Moving the data to the new disk restarted the member, so it is no longer the leader.
            world.cli().run_ok(&["cluster", "transfer-leader", &victim]).await;
        }
        let others: Vec<_> = world.apis().into_iter().filter(|api| api.member != victim).collect();
        disk.fill();
        let mut number = 0;
        let ((), noticed) = wait_until("the member is reported as failed", FULL_DISK_DETECTION_TIMEOUT, async || {
            number += 1;
            // A leader with a full disk rejects changes until it has transferred the leadership.
            let made = others[0].send(large_vm_request(&format!("{role}-{number}"))).await;
            let (own, warnings) = member_status(&world, &victim, &others[0]).await;
            if own["role"] == "Failed" && warnings.iter().any(|kind| kind == "MemberFailed") {
                Ok(())
            } else {
                Err(format!("{own:#}, {warnings:?}, {:?}", made.err()))
            }
        })
        .await;
        print_duration(&format!("a {role} with a full disk is reported as failed"), noticed);
        let (own, _) = member_status(&world, &victim, &others[0]).await;
        let reason = own["trouble"].as_str().unwrap();
        assert!(reason.contains("No space left") || reason.contains("free up disk space"), "{reason}");
        // Its API returns the same reason, and the other members still work.
        let refused = world.api(&victim).vm("none").await.unwrap_err();
        assert_eq!((refused.code(), &*error_code(&refused)), (tonic::Code::Unavailable, "BE-5003"), "{refused}");
        assert!(
            refused.message().contains("No space left") || refused.message().contains("free up disk space"),
            "{refused}"
        );
        let endpoint = world.lab().member(&victim).unwrap().api_address().to_string();
        world.cli().run(&["vm", "list", "--timeout", "5s", "--endpoint", &endpoint]).await.assert_failed(3, "BE-5003");
        retry_on_members(&others, FULL_DISK_DETECTION_TIMEOUT, large_vm_request(&format!("{role}-meanwhile")))
            .await
            .unwrap();
        assert_ne!(world.leader().await, victim);

        disk.remove_ballast();
        let ((), took) = wait_until("the member has recovered", RECOVERY_TIMEOUT, async || {
            world.api(&victim).status().await.map_err(|status| status.to_string())?;
            let (own, warnings) = member_status(&world, &victim, &others[0]).await;
            if own["role"] != "Failed" && warnings.is_empty() { Ok(()) } else { Err(format!("{own:#}, {warnings:?}")) }
        })
        .await;
        print_duration(&format!("a {role} recovers once there is free space"), took);
        world.assert_identical_lists().await;
    }
}
