//! Failures of daemons, controllers and QEMU under running VMs.

use std::path::Path;
use std::process::Command;
use std::slice::from_ref;
use std::time::{Duration, Instant};

use berth_integration::request::{self, retry_on_members};
use berth_integration::{Api, Domain, World, error_code, print_duration, wait_until};
use berth_proto::v1;

use crate::{DOMAIN_CHANGE_TIMEOUT, uid, wait_until_booted};

/// Maximum time until a VM is removed that was deleted while its host's daemon was stopped, from the start of the
/// daemon.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the test checks that nothing happens: several times the delay before a daemon restarts a crashed VM.
const INACTIVITY_CHECK_DURATION: Duration = Duration::from_secs(8);

/// Domain metadata as another cluster would write it.
const OTHER_CLUSTER_METADATA: &str = "<berth:vm xmlns:berth='https://berth.dev/domain/1' cluster='anothercluster' \
    uid='zzzzzzzzzzzzzzzzzzzz' project='default' name='theirs' incarnation='0' epoch='1' restarts='0'/>";

/// Domains that do not belong to this cluster: an ordinary one, one with a name like Berth's, and one of another
/// cluster.
struct ForeignDomains {
    domains: Vec<(Domain, String)>,
}

impl ForeignDomains {
    fn create(world: &World, host: &str) -> Self {
        let host = world.host(host);
        let kinds =
            [("someone-elses", ""), ("berth-foreign", ""), ("berth-zzzzzzzzzzzzzzzzzzzz", OTHER_CLUSTER_METADATA)];
        let domains = kinds.map(|(name, metadata)| {
            let domain = host.create_foreign_domain(name, metadata);
            let xml = host.virsh(&["dumpxml", name]);
            (domain, xml)
        });
        Self { domains: domains.into() }
    }

    /// Checks that the domains are unchanged, and not reported as orphans.
    async fn assert_unchanged(&self, world: &World, host: &str, when: &str) {
        for (domain, xml) in &self.domains {
            assert!(domain.is_running(), "{}: the foreign domain {} was stopped", when, domain.name);
            assert_eq!(&world.host(host).virsh(&["dumpxml", &domain.name]), xml, "{when}");
        }
        let reported = world.api("c1").host(host).await.unwrap();
        assert_eq!(reported.orphans, [], "{when}");
        assert_eq!(
            world.host(host).domain_names().len(),
            self.domains.len() + reported.r#use.unwrap().vms as usize,
            "{when}"
        );
    }
}

fn kill_controllers(world: &World) {
    for member in world.controllers() {
        world.kill9(&member);
    }
}

async fn start_controllers(world: &World) {
    for member in world.controllers() {
        world.start(&member);
    }
    world.leader().await;
}

/// Checks that the host's daemon has a session and follows requests: deletes `old` and starts `new`. Neither needs a
/// guest that reacts to the power button. Returns the UID of the new VM and the time both took.
async fn assert_host_follows_requests(world: &World, api: &Api, old: &str, new: &str) -> (String, Duration) {
    let started = Instant::now();
    let timeout = Duration::from_secs(30);
    retry_on_members(from_ref(api), timeout, request::delete_vm(old)).await.unwrap();
    api.wait_for_vm(old, "is gone", DOMAIN_CHANGE_TIMEOUT, |vm| vm.is_none()).await;
    retry_on_members(from_ref(api), timeout, request::create_vm(new)).await.unwrap();
    let (vm, _) = api.wait_for_phase(new, v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let vm = uid(&vm);
    assert!(world.host("h1").vm_domain(&vm).is_running());
    (vm, started.elapsed())
}

#[tokio::test(flavor = "multi_thread")]
async fn vms_survive_daemon_crashes_and_start_only_with_lease() {
    let world = World::up(1).await;
    let foreign = ForeignDomains::create(&world, "h1");
    world.add_tiny_image().await;
    let (api, host) = (world.api("c1"), world.host("h1"));
    for name in ["a", "b1"] {
        api.send_ok(request::create_vm(name)).await;
    }
    let (a, _) = api.wait_for_phase("a", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let (b, _) = api.wait_for_phase("b1", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let (a, b) = (uid(&a), uid(&b));
    let (qemu_a, qemu_b) = (host.vm_domain(&a), host.vm_domain(&b));
    let steady = |when: &str| assert_eq!(host.running_domain(&qemu_a.name), Some(qemu_a.clone()), "{when}");
    foreign.assert_unchanged(&world, "h1", "initially").await;

    // Kill and restart the host's daemon: it adopts the running VMs and follows requests again.
    world.kill9("h1");
    assert!(qemu_a.is_running() && qemu_b.is_running(), "a VM stopped with the daemon");
    world.start("h1");
    let started = Instant::now();
    let (b, _) = assert_host_follows_requests(&world, &api, "b1", "b2").await;
    print_duration(
        "one VM deleted and another one running after the daemon was killed and restarted",
        started.elapsed(),
    );
    assert!(!qemu_b.is_running());
    let qemu_b = host.vm_domain(&b);
    steady("the daemon was restarted");
    api.wait_for_phase("a", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    foreign.assert_unchanged(&world, "h1", "the daemon was restarted").await;

    // Kill the leader: the next one gets a session with the host.
    let leader = world.leader().await;
    let successor = world.api(&world.follower().await);
    let killed = Instant::now();
    world.kill9(&leader);
    let (b, _) = assert_host_follows_requests(&world, &successor, "b2", "b3").await;
    print_duration("one VM deleted and another one running after the leader was killed", killed.elapsed());
    assert!(!qemu_b.is_running());
    let qemu_b = host.vm_domain(&b);
    steady("the leader was killed");
    world.start(&leader);
    foreign.assert_unchanged(&world, "h1", "the leader was killed").await;

    // Kill and restart all controllers: the state is the same, and the VMs keep running.
    let before = (api.vm("a").await.unwrap(), api.vm("b3").await.unwrap());
    kill_controllers(&world);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(qemu_a.is_running() && qemu_b.is_running(), "a VM stopped with the controllers");
    start_controllers(&world).await;
    let after = (api.vm("a").await.unwrap(), api.vm("b3").await.unwrap());
    assert_eq!(
        (&after.0.meta, &after.0.spec, &after.0.assignment),
        (&before.0.meta, &before.0.spec, &before.0.assignment)
    );
    assert_eq!(
        (&after.1.meta, &after.1.spec, &after.1.assignment),
        (&before.1.meta, &before.1.spec, &before.1.assignment)
    );
    for name in ["a", "b3"] {
        api.wait_for_phase(name, v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    }
    steady("all controllers were restarted");
    assert_eq!(host.running_domain(&qemu_b.name), Some(qemu_b.clone()));
    foreign.assert_unchanged(&world, "h1", "all controllers were restarted").await;
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;

    // Start the daemon while all controllers are stopped: running VMs stay, and a VM that crashed meanwhile is not
    // started.
    kill_controllers(&world);
    world.kill9("h1");
    qemu_b.kill9();
    wait_until("the QEMU process of b has ended", Duration::from_secs(10), async || {
        if qemu_b.is_running() { Err("it is still running".to_owned()) } else { Ok(()) }
    })
    .await;
    world.start("h1");
    let quiet = Instant::now();
    while quiet.elapsed() < INACTIVITY_CHECK_DURATION {
        assert_eq!(host.running_domain(&qemu_b.name), None, "a VM was started without a start lease");
        steady("all controllers are stopped");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let returned = Instant::now();
    start_controllers(&world).await;
    let is_restarted = |vm: Option<&v1::Vm>| {
        vm.is_some_and(|vm| vm.status.as_ref().unwrap().phase() == v1::VmPhase::Running)
            && host.running_domain(&qemu_b.name).is_some()
    };
    api.wait_for_vm("b3", "is restarted", DOMAIN_CHANGE_TIMEOUT, is_restarted).await;
    print_duration("a crashed VM is running after the controllers were restarted", returned.elapsed());
    assert_ne!(host.vm_domain(&b).pid, qemu_b.pid);
    steady("the controllers were started after the daemon");
    foreign.assert_unchanged(&world, "h1", "the controllers were started after the daemon").await;

    // Delete a VM while the daemon is stopped: it keeps running, and is removed soon after the daemon starts.
    let qemu_b = host.vm_domain(&b);
    world.kill9("h1");
    api.send_ok(request::delete_vm("b3")).await;
    let deleting = api.vm("b3").await.unwrap();
    assert_eq!(deleting.status.unwrap().phase(), v1::VmPhase::Deleting);
    assert!(qemu_b.is_running());
    let started = Instant::now();
    world.lab().start("h1").unwrap();
    api.wait_for_vm("b3", "is gone", Duration::from_secs(60), |vm| vm.is_none()).await;
    let took = started.elapsed();
    print_duration("a VM deleted while its daemon was stopped is removed after the daemon was started", took);
    assert!(!qemu_b.is_running());
    assert_eq!(error_code(&api.vm("b3").await.unwrap_err()), "BE-2002");
    assert_eq!(host.files_of(&b), Vec::<std::path::PathBuf>::new());
    assert_eq!(api.host("h1").await.unwrap().r#use.unwrap().threads_booked, 1);
    steady("another VM was deleted");
    foreign.assert_unchanged(&world, "h1", "a VM was deleted").await;
    assert!(took < REMOVAL_TIMEOUT, "it took {took:?}");
    // The first guest still works after all failures.
    wait_until_booted(&world, "a").await;
    steady("at the end");
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").args(["--archive", "--no-target-directory"]).args([from, to]).status().unwrap();
    assert!(copied.success(), "cannot copy {}", from.display());
}

#[tokio::test(flavor = "multi_thread")]
async fn vm_unknown_to_older_state_becomes_orphan() {
    let world = World::up(1).await;
    world.add_idle_image().await;
    let (api, cli, host) = (world.api("c1"), world.cli(), world.host("h1"));
    api.send_ok(request::create_vm("a")).await;
    let (a, _) = api.wait_for_phase("a", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let qemu_a = host.vm_domain(&uid(&a));
    world.wait_until_stable(&api).await;

    // Keep an older copy of the data directories of all controllers.
    let data = |member: &str| world.lab().data_dir(member).unwrap();
    let kept = |member: &str| data(member).with_extension("older");
    let stop = || world.controllers().iter().for_each(|member| world.stop(member));
    stop();
    for member in world.controllers() {
        copy(&data(&member), &kept(&member));
    }
    start_controllers(&world).await;
    // Elect another leader, so that the host has seen a later term than the restored controllers will have.
    let leader = world.leader().await;
    world.kill9(&leader);
    world.leader().await;
    world.start(&leader);
    api.send_ok(request::create_vm("b")).await;
    let (b, _) = api.wait_for_phase("b", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let b = uid(&b);
    let qemu_b = host.vm_domain(&b);
    stop();
    for member in world.controllers() {
        std::fs::remove_dir_all(data(&member)).unwrap();
        std::fs::rename(kept(&member), data(&member)).unwrap();
    }
    let returned = Instant::now();
    start_controllers(&world).await;

    assert_eq!(error_code(&api.vm("b").await.unwrap_err()), "BE-2002", "the older state contains b");
    let (orphans, _) = wait_until("b is listed as an orphan", Duration::from_secs(60), async || {
        let host = api.host("h1").await.map_err(|status| status.to_string())?;
        if host.orphans.is_empty() {
            Err(format!("no orphan is listed; the liveness of the host is {}", host.liveness))
        } else {
            Ok(host.orphans)
        }
    })
    .await;
    print_duration("an orphan is listed after the controllers were restarted", returned.elapsed());
    assert_eq!(
        orphans,
        [v1::Orphan { vm: b.clone(), called: "default/b".to_owned(), running: true, ..v1::Orphan::default() }]
    );
    let shown = cli.run_ok(&["host", "show", "h1"]).await;
    assert!(shown.to_lowercase().contains("orphan") && shown.contains("default/b"), "{shown}");
    // The orphan keeps running while other VMs change.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(host.running_domain(&qemu_b.name), Some(qemu_b.clone()));
    assert!(!host.files_of(&b).is_empty());
    api.wait_for_phase("a", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    assert_eq!(host.running_domain(&qemu_a.name), Some(qemu_a));
    // The orphan also survives a restart of the daemon.
    world.kill9("h1");
    world.start("h1");
    api.send_ok(request::delete_vm("a")).await;
    api.wait_for_vm("a", "is gone", DOMAIN_CHANGE_TIMEOUT, |vm| vm.is_none()).await;
    assert!(qemu_b.is_running());
    assert_eq!(api.host("h1").await.unwrap().orphans.len(), 1);
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;
}
