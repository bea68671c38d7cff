//! Backup, restore, and a new cluster from a single survivor, with running hosts and VMs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use berth_integration::request;
use berth_integration::{Api, Cli, Domain, World, error_code, print_duration, program_path, wait_until};
use berth_proto::v1;

use crate::storage::{
    assert_refused, berth, berth_json, create_shared_pool, create_vm, file_names, wait_for_output,
    wait_until_no_job_runs,
};
use crate::{DOMAIN_CHANGE_TIMEOUT, status, uid};

/// How long a host may take to connect to the only remaining controller.
const HOST_RECONNECT_TIMEOUT: Duration = Duration::from_secs(40);

/// Runs `berth-controller` with these arguments; returns its exit code and all output.
fn run_controller(arguments: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(program_path("berth-controller")).args(arguments).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
}

/// A cluster of three controllers, of which only the first one remains after a disaster.
struct DisasterCluster {
    world: World,
    cli: Cli,
    api: Api,
    config: String,
    data: PathBuf,
}

impl DisasterCluster {
    async fn up(hosts: u8) -> Self {
        let world = World::up(hosts).await;
        world.add_idle_image().await;
        let (cli, api) = (world.cli(), world.api("c1"));
        let config = world.lab().config_path("c1").unwrap().to_str().unwrap().to_owned();
        let data = world.lab().data_dir("c1").unwrap();
        Self { world, cli, api, config, data }
    }

    fn stop_all(&self) {
        self.world.controllers().iter().for_each(|member| self.world.stop(member));
    }

    /// Returns the path of the backup.
    async fn back_up(&self) -> String {
        let file = self.world.lab().state_dir().join("berth.backup").to_str().unwrap().to_owned();
        self.cli.run_ok(&["cluster", "backup", &file]).await;
        file
    }

    fn restore(&self, file: &str) {
        std::fs::rename(&self.data, self.data.with_extension("lost")).unwrap();
        let (exit, output) = run_controller(&["restore", "--from", file, "--config", &self.config]);
        assert_eq!(exit, Some(0), "{output}");
    }

    /// Starts only the first member, and waits until it serves requests and these hosts have reported.
    async fn start_first_only(&self, hosts: &[String]) {
        let started = Instant::now();
        self.world.start("c1");
        wait_until("the only member serves requests and every host has reported", HOST_RECONNECT_TIMEOUT, async || {
            for host in hosts {
                let host = self.api.host(host).await.map_err(|status| status.to_string())?;
                let known = host
                    .inventory
                    .is_some_and(|inventory| inventory.topology.is_some_and(|topology| !topology.threads.is_empty()));
                if !known {
                    return Err("a host has not reported its inventory yet".to_owned());
                }
            }
            Ok(())
        })
        .await;
        print_duration("a cluster of one serves requests and all hosts have reported", started.elapsed());
    }

    /// Waits until a VM is running.
    async fn wait_until_running(&self, name: &str) -> RunningVm {
        let (vm, _) = self.api.wait_for_phase(name, v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
        let host = status(&vm).host_name.clone();
        let qemu = self.world.host(&host).vm_domain(&uid(&vm));
        RunningVm { name: name.to_owned(), uid: uid(&vm), host, qemu, epoch: vm.assignment.unwrap().epoch }
    }

    /// Creates a VM and waits until it is running.
    async fn create(&self, name: &str) -> RunningVm {
        self.api.send_ok(request::create_vm(name)).await;
        self.wait_until_running(name).await
    }

    async fn wait_until_removed(&self, vm: &RunningVm) {
        self.api.wait_for_vm(&vm.name, "is gone", DOMAIN_CHANGE_TIMEOUT, |vm| vm.is_none()).await;
        assert!(!vm.qemu.is_running() && self.world.host(&vm.host).files_of(&vm.uid).is_empty(), "{vm:?}");
    }

    async fn delete(&self, vm: &RunningVm) {
        self.api.send_ok(request::delete_vm(&vm.name)).await;
        self.wait_until_removed(vm).await;
    }

    /// Waits until a host lists exactly these running VMs as orphans that can be adopted.
    async fn wait_for_orphans(&self, host: &str, expected: &[&RunningVm]) {
        let mut uids: Vec<_> = expected.iter().map(|vm| vm.uid.as_str()).collect();
        uids.sort_unstable();
        wait_until("the VMs are listed as orphans that can be adopted", HOST_RECONNECT_TIMEOUT, async || {
            let host = self.api.host(host).await.map_err(|status| status.to_string())?;
            let mut listed: Vec<_> = host.orphans.iter().filter(|orphan| orphan.running).map(|one| &*one.vm).collect();
            let mut placed: Vec<_> = host.holdings.iter().map(|placement| &*placement.vm).collect();
            listed.sort_unstable();
            placed.sort_unstable();
            if listed == uids && placed == uids {
                Ok(())
            } else {
                Err(format!("{:?}, {:?}", host.orphans, host.holdings))
            }
        })
        .await;
        assert!(expected.iter().all(|vm| vm.qemu.is_running()), "{expected:?}");
    }
}

#[derive(Debug)]
struct RunningVm {
    name: String,
    uid: String,
    host: String,
    qemu: Domain,
    epoch: u64,
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_resumes_backup_and_keeps_newer_vms_as_orphans() {
    let disaster = DisasterCluster::up(2).await;
    let (api, cli) = (&disaster.api, &disaster.cli);
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (file, damaged) = (path("berth.backup"), path("damaged.backup"));

    let old = disaster.create("old").await;
    let before = disaster.world.wait_until_stable(api).await;
    let output = cli.run(&["cluster", "backup", &file]).await;
    assert_eq!(output.exit, Some(0), "{output:#?}");
    assert!(output.err.contains("NOT the key"), "{output:#?}");
    assert_eq!(cli.run(&["cluster", "backup", &file]).await.exit, Some(2), "a backup must not replace a file");
    let summed = cli.run_json(&["cluster", "backup", "--verify", &file]).await;
    assert_eq!((summed["revision"].as_u64(), summed["vms"].as_u64()), (Some(before), Some(1)), "{summed}");

    // Create more VMs after the backup, until both hosts are full: one on the host of the old VM, two on the other
    // host.
    let mut later = Vec::new();
    for name in ["b", "c", "d"] {
        later.push(disaster.create(name).await);
    }
    let (beside, others): (Vec<_>, Vec<_>) = later.into_iter().partition(|vm| vm.host == old.host);
    let ([kept], [removed, third]) = (&beside[..], &others[..]) else { panic!("{beside:?}, {others:?}") };
    let last = disaster.world.wait_until_stable(api).await;

    disaster.stop_all();
    let restore = |from: &str| run_controller(&["restore", "--from", from, "--config", &disaster.config]);
    let (exit, output) = restore(&file);
    assert!(
        exit == Some(1) && output.contains("BE-5033"),
        "a restore must not change an existing data directory: {output}"
    );
    std::fs::rename(&disaster.data, disaster.data.with_extension("lost")).unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes).unwrap();
    let (exit, output) = restore(&damaged);
    assert!(exit == Some(1) && output.contains("BE-5032"), "{output}");
    assert!(!disaster.data.exists(), "a damaged backup must not create a data directory");
    cli.run(&["cluster", "backup", "--verify", &damaged]).await.assert_failed(1, "BE-5032");
    let piped = format!("cat '{file}' | berth-controller restore --from - --config '{}'", disaster.config);
    let restored = cli.run_script(Path::new("/"), &piped).await;
    assert_eq!(restored.exit, Some(0), "{restored:#?}");
    let (exit, again) = restore(&file);
    assert_eq!(exit, Some(1), "{again}");

    disaster.start_first_only(&disaster.world.hosts()).await;
    let now = api.status().await.unwrap();
    assert_eq!((now.incarnation, now.members.len()), (1, 1), "{now:#?}");
    let beyond = last + (1 << 32);
    assert!(now.revision > beyond, "{now:#?}");
    // Running VMs are not affected.
    assert_eq!(disaster.wait_until_running("old").await.qemu, old.qemu);
    assert_eq!(error_code(&api.vm(&kept.name).await.unwrap_err()), "BE-2002", "the backup must not contain the VM");
    disaster.wait_for_orphans(&kept.host, &[kept]).await;
    disaster.wait_for_orphans(&removed.host, &[removed, third]).await;
    // Watches and reads from revisions before the restore are rejected.
    for past in [1, before, last] {
        let mut watch = api.watch_vms(Some(past)).await;
        let refused = match &mut watch {
            Ok(events) => events.message().await.unwrap_err(),
            Err(status) => status.clone(),
        };
        assert_eq!(error_code(&refused), "BE-5005", "from {past}: {refused}");
        cli.run(&["vm", "show", "old", "--revision", &past.to_string()]).await.assert_failed(1, "BE-5005");
    }

    // Resources of orphans stay reserved, so a new VM waits. Hosts follow new requests: one removes an orphan, the
    // other a VM of the backup, and each then starts a new VM.
    api.send_ok(request::create_vm("new-1")).await;
    let waiting = disaster.world.wait_until_stable(api).await;
    assert!(api.vm("new-1").await.unwrap().assignment.is_none(), "at revision {waiting}");
    let output = cli.run(&["host", "remove-orphan", &removed.host, &removed.uid]).await;
    assert_eq!(output.exit, Some(2), "removing an orphan and its disk must need a confirmation: {output:#?}");
    cli.run_ok(&["host", "remove-orphan", &removed.host, &removed.uid, "--yes"]).await;
    let first = disaster.wait_until_running("new-1").await;
    assert!(first.host == removed.host && first.epoch > beyond, "{first:?}");
    assert!(!removed.qemu.is_running() && disaster.world.host(&removed.host).files_of(&removed.uid).is_empty());
    cli.run_ok(&["vm", "adopt", &kept.uid]).await;
    let adopted = disaster.wait_until_running(&kept.name).await;
    assert_eq!((&adopted.uid, &adopted.qemu), (&kept.uid, &kept.qemu), "adoption must not restart the VM");
    disaster.delete(&old).await;
    let second = disaster.create("new-2").await;
    assert!(second.host == old.host && second.epoch > beyond, "{second:?}");
    disaster.wait_for_orphans(&third.host, &[third]).await;
    disaster.wait_for_orphans(&kept.host, &[]).await;

    // The history contains the adoption.
    let history = cli.run_json(&["history", "vm", &kept.name]).await;
    let commands: Vec<_> = history["items"].as_array().unwrap().iter().map(|item| item["command"].clone()).collect();
    assert!(commands.iter().any(|command| command == "AdoptOrphan"), "{history}");
    for vm in [&adopted, &first, &second] {
        disaster.delete(vm).await;
    }
    disaster.wait_for_orphans(&third.host, &[third]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_vm_leaves_its_shared_disk_to_an_unreported_orphan() {
    let disaster = DisasterCluster::up(2).await;
    let world = &disaster.world;
    let pool = create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, "vm create db --image tiny --cpus 1 --memory 128MiB --performance density --class shared").await;
    let file = disaster.back_up().await;
    berth(world, "vm migrate db").await;
    let migrated = disaster.wait_until_running("db").await;
    let disks = file_names(&pool, ".qcow2");
    assert!(!disks.is_empty());

    disaster.stop_all();
    world.stop(&migrated.host);
    disaster.restore(&file);
    let mut others = world.hosts();
    others.retain(|host| *host != migrated.host);
    disaster.start_first_only(&others).await;
    let deleted = berth(world, "vm delete db").await;
    assert_eq!(
        deleted.trim(),
        "deleted VM db; its boot disk stays as the volume db-boot, because an orphan may use it"
    );
    assert_refused(world, "volume delete db-boot", "BE-2031", &migrated.host).await;

    world.start(&migrated.host);
    disaster.wait_for_orphans(&migrated.host, &[&migrated]).await;
    assert_refused(world, "volume delete db-boot", "BE-2031", "the boot disk of an orphan").await;
    berth(world, &format!("vm adopt {}", migrated.uid)).await;
    assert_eq!(disaster.wait_until_running("db").await.qemu, migrated.qemu);
    assert_eq!(file_names(&pool, ".qcow2"), disks);

    assert_eq!(berth(world, "vm delete db").await.trim(), "deleted VM db");
    wait_until_no_job_runs(world).await;
    assert_eq!(file_names(&pool, ".qcow2"), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_vm_waits_until_another_has_released_its_shared_volume() {
    let disaster = DisasterCluster::up(2).await;
    let world = &disaster.world;
    create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, "volume create data --size 16MiB --class shared").await;
    berth(world, &format!("{} --volume data", create_vm("earlier", "h1"))).await;
    berth(world, &create_vm("later", "h2")).await;
    let file = disaster.back_up().await;
    for line in ["vm stop earlier --force", "vm disk detach earlier data", "vm disk attach later data"] {
        berth(world, line).await;
    }

    disaster.stop_all();
    disaster.restore(&file);
    disaster.start_first_only(&world.hosts()).await;
    // The idle guest never releases a disk.
    wait_for_output(world, "vm show earlier", "it waits for volume data, which is still in use by VM later").await;
    berth(world, "vm stop later --force").await;
    disaster.wait_until_running("earlier").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orphan_keeps_the_volumes_that_only_its_domain_names() {
    let disaster = DisasterCluster::up(2).await;
    let world = &disaster.world;
    let pool = create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, "volume create root --image tiny --class shared").await;
    berth(world, "volume create data --size 16MiB --class shared").await;
    berth(world, &format!("{} --volume data", create_vm("earlier", "h1"))).await;
    let file = disaster.back_up().await;
    let create = create_vm("later", "h2").replace("--image tiny", "--boot-volume root --volume data");
    for line in ["vm stop earlier --force", "vm disk detach earlier data", &create] {
        berth(world, line).await;
    }
    let later = disaster.wait_until_running("later").await;
    berth(world, "vm pause later").await;
    berth(world, "vm disk detach later data --no-wait").await;
    wait_for_output(world, "vm show later", "cannot be detached while the VM is paused").await;
    let disks = file_names(&pool, ".qcow2");

    disaster.stop_all();
    disaster.restore(&file);
    disaster.start_first_only(&world.hosts()).await;
    wait_for_output(world, "vm show earlier", "volume data, which is in use by the orphan default/later").await;
    assert_refused(world, "volume delete root", "BE-2031", "the orphan default/later").await;
    berth(world, &format!("vm adopt {}", later.uid)).await;
    berth(world, "vm stop later --force").await;
    disaster.wait_until_running("earlier").await;
    berth(world, "vm start later").await;
    assert_eq!(berth_json(world, "volume show vm/later").await["metadata"]["name"], "root");
    assert_eq!(file_names(&pool, ".qcow2"), disks);
}

#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_requires_confirmation() {
    let disaster = DisasterCluster::up(1).await;
    let (api, world) = (&disaster.api, &disaster.world);
    let a = disaster.create("a").await;
    let before = world.wait_until_stable(api).await;
    disaster.stop_all();

    let force = ["force-new-cluster", "--config", &disaster.config, "--i-know-that-acknowledged-changes-may-be-lost"];
    let (exit, output) = run_controller(&[&force[..], &["another"]].concat());
    assert!(exit == Some(1) && output.contains("BE-5033") && output.contains("may be lost"), "{output}");
    let (exit, output) = run_controller(&[&force[..], &[world.lab().cluster()]].concat());
    assert_eq!(exit, Some(0), "{output}");
    assert!(output.contains("ARE LOST") && output.contains("c2, c3"), "{output}");

    disaster.start_first_only(&disaster.world.hosts()).await;
    let status = api.status().await.unwrap();
    assert_eq!((status.incarnation, status.members.len(), &*status.leader), (1, 1, "c1"), "{status:#?}");
    assert!(status.revision > before + (1 << 32), "{status:#?}");
    assert_eq!(disaster.wait_until_running("a").await.qemu, a.qemu);
    // A previous member that is started by mistake does not rejoin, and changes nothing.
    world.start("c2");
    disaster.create("e").await;
    assert_eq!(api.status().await.unwrap().members.len(), 1);
    disaster.delete(&a).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_a_running_controller_does_not_start() {
    let world = World::up(0).await;
    let original = std::fs::read_to_string(world.lab().config_path("c1").unwrap()).unwrap();
    // Like a controller that listens on all addresses of its machine, the copy can open its ports.
    let lines = original.lines().map(|line| match line.split_once("_listen = ") {
        Some((port, _)) => format!("{port}_listen = \"127.0.0.1:0\"\n"),
        None => format!("{line}\n"),
    });
    let copy = world.lab().member_dir("c1").unwrap().join("copy.toml");
    std::fs::write(&copy, lines.collect::<String>()).unwrap();
    let (code, output) = run_controller(&["--config", copy.to_str().unwrap()]);
    assert!(code != Some(0) && output.contains("BE-5071: controller c1 already runs"), "{output}");
}
