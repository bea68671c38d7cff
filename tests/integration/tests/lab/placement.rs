//! Placement rules, host labels and confirmed dead hosts, with real guests.

use std::time::{Duration, Instant};

use berth_integration::{World, error_code, print_duration, wait_until};
use berth_proto::v1;

use crate::{DOMAIN_CHANGE_TIMEOUT, status, uid};

#[tokio::test(flavor = "multi_thread")]
async fn placement_follows_rules_and_explains_waiting() {
    let world = World::up(2).await;
    world.add_idle_image().await;
    let (cli, api) = (world.cli(), world.api("c1"));
    let create = |arguments: &[&'static str]| {
        let size = ["vm", "create", "--image", "tiny", "--cpus", "1", "--memory", "128MiB"];
        [&size[..], arguments].concat()
    };

    // A VM is placed by the labels and group of a host.
    cli.run_ok(&["host", "update", "h2", "--label", "ssd=2", "--zone", "b", "--group", "prod"]).await;
    cli.run_ok(&create(&["a", "--on-hosts", "ssd>1", "--host-group", "prod"])).await;
    assert_eq!(status(&api.vm("a").await.unwrap()).host_name, "h2");
    // Anti-affinity places a VM on the other host, affinity on the same one.
    cli.run_ok(&["vm", "label", "a", "app=db"]).await;
    cli.run_ok(&create(&["b", "--apart", "host:app=db"])).await;
    assert_eq!(status(&api.vm("b").await.unwrap()).host_name, "h1");
    cli.run_ok(&create(&["c", "--near", "zone:app=db"])).await;
    assert_eq!(status(&api.vm("c").await.unwrap()).host_name, "h2");

    // A dry run changes nothing, and explains why no host fits.
    let before = api.last_requested_revision().await;
    let started = cli.run(&create(&["d", "--on-hosts", "gpu", "--dry-run"])).await;
    assert_eq!(started.exit, Some(1), "{started:#?}");
    assert!(started.out.contains("none of 2 hosts can take d") && started.out.contains("NotAskedFor"), "{started:#?}");
    cli.run_ok(&["host", "capacity", "h2"]).await;
    let capacity = cli.run_json(&["capacity", "--cpus", "1", "--memory", "128MiB"]).await;
    assert_eq!(capacity["count"], 1, "{capacity}");
    let survival = cli.run(&["capacity", "--survives"]).await;
    assert_eq!(survival.exit, Some(1), "h1 has only one free thread for the two VMs of h2: {survival:#?}");
    assert_eq!(api.last_requested_revision().await, before, "something changed");

    // A waiting VM is placed as soon as a host fits.
    cli.run_ok(&create(&["d", "--on-hosts", "gpu", "--no-wait"])).await;
    let has_reason = |vm: Option<&v1::Vm>| vm.is_some_and(|vm| vm.unplaced.is_some());
    api.wait_for_vm("d", "has a reason to wait", Duration::from_secs(10), has_reason).await;
    let explained = cli.run_ok(&["vm", "explain", "d"]).await;
    assert!(explained.contains("allow hosts with any labels"), "{explained}");
    let started = Instant::now();
    cli.run_ok(&["host", "update", "h1", "--label", "gpu=x"]).await;
    let (d, _) = api.wait_for_phase("d", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    print_duration("a waiting VM is running after a host was labelled", started.elapsed());
    assert_eq!(status(&d).host_name, "h1");
    cli.run_ok(&["vm", "delete", "d"]).await;
    check_shared_cpu_threads(&world).await;
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;
}

/// On `h1`, the pinned VM `b` has one of two threads. A shared-CPU VM runs on the other one, and on both after `b` was
/// deleted.
async fn check_shared_cpu_threads(world: &World) {
    let (cli, api) = (world.cli(), world.api("c1"));
    let pinned = api.vm("b").await.unwrap().assignment.unwrap().vcpus[0];
    let size = ["--image", "tiny", "--cpus", "1", "--memory", "128MiB", "--performance", "density"];
    cli.run_ok(&[&["vm", "create", "f", "--on-hosts", "gpu"][..], &size].concat()).await;
    let vm = api.vm("f").await.unwrap();
    assert_eq!(status(&vm).host_name, "h1");
    let (host, domain) = (world.host("h1"), format!("berth-{}", uid(&vm)));
    let qemu = host.vm_domain(&uid(&vm));
    let vcpu = || {
        let cpus = host.qmp(&domain, "query-cpus-fast", &serde_json::json!({}));
        qemu.cpu_affinity(i32::try_from(cpus[0]["thread-id"].as_i64().unwrap()).unwrap())
    };
    assert_eq!(vcpu(), (1 - pinned).to_string(), "a shared-CPU VM must run on the free thread");
    // QEMU uses the memory settings of the template.
    let memory = host.qmp(&domain, "query-memdev", &serde_json::json!({}));
    assert_eq!(memory[0]["merge"], true, "{memory}");
    let balloon = serde_json::json!({ "path": "/machine/peripheral/balloon0", "property": "free-page-reporting" });
    assert_eq!(host.qmp(&domain, "qom-get", &balloon), true);
    let marked = host.virsh(&["metadata", &domain, "--uri", "https://berth.dev/domain/1"]);
    assert!(marked.contains("read-back=\"yes\"") && !marked.contains("differs"), "{marked}");

    let moved_to = async |expected: &str| {
        wait_until("the shared-CPU VM was moved", Duration::from_secs(20), async || {
            let observed = vcpu();
            if observed == expected { Ok(()) } else { Err(format!("it may run on {observed}, not on {expected}")) }
        })
        .await;
    };
    cli.run_ok(&["vm", "delete", "b"]).await;
    moved_to("0-1").await;
    let started = Instant::now();
    cli.run_ok(&["vm", "create", "g", "--on-hosts", "gpu", "--image", "tiny", "--cpus", "1", "--memory", "128MiB"])
        .await;
    let pinned = api.vm("g").await.unwrap().assignment.unwrap().vcpus[0];
    moved_to(&(1 - pinned).to_string()).await;
    print_duration("a pinned VM is created and the shared-CPU VM has left its thread", started.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn confirmed_dead_host_loses_vms_and_stops_them_on_return() {
    let world = World::up_with_liveness_percent(2, 50).await;
    world.add_idle_image().await;
    let (cli, api) = (world.cli(), world.api("c1"));
    cli.run_ok(&["vm", "create", "a", "--image", "tiny", "--cpus", "1", "--memory", "128MiB"]).await;
    let first = api.vm("a").await.unwrap();
    let dead = status(&first).host_name.clone();
    let host = world.host(&dead);
    let old = host.vm_domain(&uid(&first));
    let epoch = |vm: &v1::Vm| vm.assignment.as_ref().unwrap().epoch;

    // A host that sends heartbeats can be neither confirmed dead nor removed.
    cli.run(&["host", "confirm-dead", &dead, "--yes-i-am-sure", &dead]).await.assert_failed(1, "BE-2011");
    cli.run(&["host", "remove", &dead]).await.assert_failed(1, "BE-2011");
    world.kill9(&dead);
    wait_until("the host is no longer Alive", Duration::from_secs(60), async || {
        let host = api.host(&dead).await.map_err(|status| status.to_string())?;
        if host.liveness() == v1::Liveness::Alive { Err("it is still Alive".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(
        cli.run(&["host", "confirm-dead", &dead]).await.exit,
        Some(2),
        "without a terminal, a confirmation by flag is required"
    );
    assert_eq!(cli.run(&["host", "confirm-dead", &dead, "--yes-i-am-sure", "h"]).await.exit, Some(2));
    cli.run(&["host", "remove", &dead]).await.assert_failed(1, "BE-2012");
    assert_eq!(status(&api.vm("a").await.unwrap()).host_name, dead);

    // The VM is placed on the other host with a higher epoch, although the old guest is still running.
    let started = Instant::now();
    cli.run_ok(&["host", "confirm-dead", &dead, "--yes-i-am-sure", &dead]).await;
    let (second, _) = api.wait_for_phase("a", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    print_duration("a VM of a dead host is running elsewhere after the confirmation", started.elapsed());
    assert_ne!(status(&second).host_name, dead);
    assert!(epoch(&second) > epoch(&first));
    assert!(old.is_running(), "the old guest was stopped without its daemon");
    let shown = cli.run_ok(&["host", "show", &dead]).await;
    assert!(shown.contains("Evictions: the host may still run") && shown.contains("default/a"), "{shown}");
    cli.run(&["host", "remove", &dead]).await.assert_failed(1, "BE-2012");
    let history = cli.run_ok(&["history", "host", &dead]).await;
    assert!(history.contains("ConfirmDead"), "{history}");

    // When the host returns, it stops the old guest.
    world.start(&dead);
    wait_until("the old guest has stopped and its resources are released", Duration::from_secs(60), async || {
        let evictions = api.host(&dead).await.map_err(|status| status.to_string())?.evictions;
        match (old.is_running(), evictions.is_empty()) {
            (false, true) => Ok(()),
            (lives, _) => Err(format!("guest running: {lives}; evictions: {evictions:?}")),
        }
    })
    .await;
    let now = api.vm("a").await.unwrap();
    assert_eq!((status(&now).host_name.clone(), epoch(&now)), (status(&second).host_name.clone(), epoch(&second)));
    assert_eq!(error_code(&api.vm("b").await.unwrap_err()), "BE-2002");
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;
}
