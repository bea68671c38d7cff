//! Outages that are no clean death of one host (decision 37).

use std::fs;
use std::time::{Duration, SystemTime};

use berth_integration::{World, print_duration, wait_until};
use berth_pki::{Identity, Role, Validity};

use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::storage::{berth, berth_json, wait_for_output};

const SMALL: &str = "--image tiny --cpus 1 --memory 64MiB --performance density";

#[tokio::test(flavor = "multi_thread")]
async fn cluster_shuts_down_and_returns_in_order() {
    let world = World::up(1).await;
    world.add_idle_image().await;
    for (name, order) in [("db", "1 --label berth.dev/start-delay=1h"), ("web", "2")] {
        berth(&world, &format!("vm create {name} {SMALL} --label berth.dev/start-order={order}")).await;
    }
    world.cli().run(&["vm", "label", "web", "berth.dev/start-order=last"]).await.assert_failed(1, "BE-1007");
    // No systemd runs the daemons of a lab.
    world.cli().run(&["cluster", "shutdown", "--yes"]).await.assert_failed(1, "BE-6098");
    assert_eq!(berth(&world, "vm list").await.matches("Stopped").count(), 2);

    berth(&world, "cluster start").await;
    wait_for_output(&world, "vm show db", "Running").await;
    wait_for_output(&world, "vm show web", "waits for its turn").await;
    berth(&world, "vm label db berth.dev/start-delay=1s").await;
    wait_for_output(&world, "vm show web", "Running").await;
    for (verb, expected) in [("stop", ["web", "db"]), ("start", ["db", "web"])] {
        let changed = berth_json(&world, &format!("vm {verb} --selector berth.dev/start-order")).await;
        assert_eq!([0, 1].map(|position| changed["items"][position]["metadata"]["name"].as_str().unwrap()), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn host_with_expired_certificate_is_recalled() {
    let world = World::up_with_liveness_percent(1, 20).await;
    world.stop("h1");
    let authority = world.lab().authority().unwrap();
    let months_ago = Validity::for_days(SystemTime::now() - Duration::from_hours(100 * 24), 30);
    let expired =
        authority.issue(&Identity::new(authority.cluster(), Role::Host, "h1").unwrap(), &[], months_ago).unwrap();
    let tls = world.lab().member_dir("h1").unwrap().join("tls");
    expired.save_as(&tls.join("ca.pem"), &tls.join("cert.pem"), &tls.join("key.pem")).unwrap();
    world.start("h1");
    wait_for_output(&world, "host show h1", "its certificate has expired").await;
    assert_eq!(berth(&world, "host recall").await, "h1 is back\n");
    assert!(!berth(&world, "host show h1").await.contains("Turned away"));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_calls_a_host_that_knows_no_controller() {
    let world = World::up_with_liveness_percent(1, 20).await;
    world.stop("h1");
    wait_for_output(&world, "host show h1", "Suspect").await;
    for file in [world.lab().config_path("h1").unwrap(), world.lab().data_dir("h1").unwrap().join("controllers.json")] {
        let text = fs::read_to_string(&file).unwrap();
        assert!(text.contains(":7440"), "{text}");
        fs::write(file, text.replace(":7440", ":7")).unwrap();
    }
    world.start("h1");
    let ((), time) = wait_until("the host is back", DOMAIN_CHANGE_TIMEOUT, async || {
        let host = berth_json(&world, "host show h1").await;
        if host["status"]["liveness"] == "Alive" { Ok(()) } else { Err(host.to_string()) }
    })
    .await;
    print_duration("return of a host without addresses", time);
}
