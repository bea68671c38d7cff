//! Creating, growing and repairing a group of controllers with commands alone, without editing files.

use std::path::PathBuf;

use berth_integration::{Cli, World, connection_rejection, run_controller, scrape, wait_until};
use berth_pki::{Credentials, Role};
use berth_proto::v1;

use crate::machines::{Machines, PROMOTION_TIMEOUT, cluster_status, matching_names, voters};

#[tokio::test(flavor = "multi_thread")]
async fn cluster_grows_to_three_and_replaces_dead_member() {
    let machines = Machines::new(World::up_empty_machines(4));
    let cli = machines.create_cluster().await;
    let digest = "0123456789abcdef".repeat(4);
    cli.run_ok(&["image", "create", "tiny", "--sha256", &digest, "--size", "64MiB"]).await;
    cli.run_ok(&[
        "vm",
        "create",
        "before",
        "--image",
        "tiny",
        "--cpus",
        "1",
        "--memory",
        "64MiB",
        "--halted",
        "--no-wait",
    ])
    .await;

    machines.add_by_token(&cli, "c2", &["--domain", "rack-1"]).await;
    let observed = cluster_status(&cli).await;
    assert_eq!(voters(&observed), ["c1", "c2"]);
    assert_eq!(matching_names(&observed, "warnings", |_| true), ["SharedFailureDomain", "EvenVoters"], "{observed:#}");
    machines.add(&cli, "c3", &["--domain", "rack-3"]).await;
    cli.run_ok(&["cluster", "member", "update", "c2", "--domain", "rack-2"]).await;
    let observed = cluster_status(&cli).await;
    assert_eq!(
        (voters(&observed), matching_names(&observed, "warnings", |_| true)),
        (vec!["c1", "c2", "c3"], vec![]),
        "{observed:#}"
    );
    for name in ["c1", "c2", "c3"] {
        let endpoint = format!("{}:7440", machines.address(name));
        let vms = cli.run_json(&["vm", "list", "--endpoint", &endpoint]).await;
        assert_eq!(vms["items"][0]["metadata"]["name"], "before", "through {name}");
    }
    let config = std::fs::read_to_string(machines.machine_dir("c1").join("operator/config.yaml")).unwrap();
    assert!(
        config.contains(&format!("{}:7440", machines.address("c3"))),
        "the operator's configuration must contain the new endpoint:\n{config}"
    );

    // Repeating the command changes nothing.
    let again =
        ["cluster", "member", "add", "c3", "--address", &machines.address("c3"), "--domain", "rack-3", "--no-wait"];
    let authority = machines.machine_dir("c1").join("authority").display().to_string();
    let bundle = machines.machine_dir("c1").join("c3.bundle").display().to_string();
    cli.run_ok(&[&again[..], &["--authority", &authority, "--out", &bundle]].concat()).await;
    assert_eq!(voters(&cluster_status(&cli).await), ["c1", "c2", "c3"]);

    // While one member is down, neither of the other two can be removed.
    machines.world.kill9("c3");
    wait_until("the leader reports c3 as silent", PROMOTION_TIMEOUT, async || {
        let observed = cluster_status(&cli).await;
        if matching_names(&observed, "warnings", |_| true) == ["MemberSilent"] {
            Ok(())
        } else {
            Err(observed.to_string())
        }
    })
    .await;
    let output = cli.run(&["cluster", "member", "remove", "c2", "--yes"]).await;
    assert_eq!(output.exit, Some(1), "{output:#?}");
    assert!(output.err.contains("error[BE-5010]") && output.err.contains("hint:"), "{output:#?}");
    let output = cli.run(&["cluster", "member", "remove", "c3"]).await;
    assert_eq!(output.exit, Some(2), "without a terminal, --yes is required: {output:#?}");
    let output = cli.run(&["cluster", "member", "remove", "c9", "--yes"]).await;
    assert!(output.err.contains("error[BE-5011]"), "{output:#?}");

    let bundle = machines.machine_dir("c1").join("c4.bundle").display().to_string();
    let address = machines.address("c4");
    let arguments = ["cluster", "member", "replace", "c3", "--with", "c4", "--address", &address, "--yes"];
    let arguments = [&arguments[..], &["--authority", &authority, "--out", &bundle]].concat();
    let joining = async {
        wait_until("the bundle exists", PROMOTION_TIMEOUT, async || {
            if PathBuf::from(&bundle).exists() { Ok(()) } else { Err("there is no such file".to_owned()) }
        })
        .await;
        machines.join("c4", &bundle).await;
    };
    let (output, ()) = tokio::join!(cli.run_ok(&arguments), joining);
    assert_eq!(output, "c4 is now a voter, and c3 was removed\n");
    let observed = cluster_status(&cli).await;
    assert_eq!(
        (voters(&observed), matching_names(&observed, "members", |_| true).len()),
        (vec!["c1", "c2", "c4"], 3),
        "{observed:#}"
    );

    let output = cli.run_ok(&["cluster", "transfer-leader", "c4"]).await;
    assert_eq!(output, "c4 is now the leader\n");
    assert_eq!(cluster_status(&cli).await["leader"], "c4");
    // A leader that is stopped transfers the leadership first.
    machines.world.stop("c4");
    cli.run_ok(&[
        "vm",
        "create",
        "after",
        "--image",
        "tiny",
        "--cpus",
        "1",
        "--memory",
        "64MiB",
        "--halted",
        "--no-wait",
    ])
    .await;
    assert!(["c1", "c2"].contains(&cluster_status(&cli).await["leader"].as_str().unwrap()));
}

#[tokio::test(flavor = "multi_thread")]
async fn last_survivor_grows_to_three_members_again() {
    let machines = Machines::new(World::up_empty_machines(4));
    let cli = machines.create_cluster().await;
    let vm = |name: &'static str| {
        ["vm", "create", name, "--image", "tiny", "--cpus", "1", "--memory", "64MiB", "--halted", "--no-wait"]
    };
    let digest = "0123456789abcdef".repeat(4);
    cli.run_ok(&["image", "create", "tiny", "--sha256", &digest, "--size", "64MiB"]).await;
    cli.run_ok(&vm("before")).await;
    for name in ["c2", "c3"] {
        machines.add(&cli, name, &[]).await;
    }
    cli.run_ok(&vm("with-three")).await;
    let before = cluster_status(&cli).await;

    machines.world.kill9("c2");
    machines.world.kill9("c3");
    machines.world.stop("c1");
    let config = machines.machine_dir("c1").join("controller.toml").display().to_string();
    let cluster = before["cluster"].as_str().unwrap();
    let force = ["force-new-cluster", "--config", &config, "--i-know-that-acknowledged-changes-may-be-lost", cluster];
    let output = run_controller(&force).await;
    assert_eq!(output.exit, Some(0), "{output:#?}");
    machines.world.start("c1");
    let alone = cluster_status(&cli).await;
    assert_eq!((voters(&alone), &alone["incarnation"]), (vec!["c1"], &1.into()), "{alone:#}");

    // One machine is new; the other was a member and is set up again.
    machines.wipe("c2");
    for name in ["c4", "c2"] {
        machines.add(&cli, name, &[]).await;
    }
    let grown = cluster_status(&cli).await;
    assert_eq!(voters(&grown), ["c1", "c4", "c2"], "{grown:#}");
    let ids = |status: &serde_json::Value| -> Vec<u64> {
        status["members"].as_array().unwrap().iter().map(|member| member["id"].as_u64().unwrap()).collect()
    };
    let (old, new) = (ids(&before), ids(&grown));
    assert!(
        new[1..].iter().all(|id| id > old.iter().max().unwrap()),
        "member IDs must not be reused: {old:?}, {new:?}"
    );
    assert!(grown["revision"].as_u64() > before["revision"].as_u64().map(|before| before + (1 << 32)), "{grown:#}");
    let everywhere = async |expected: &[&str], members: &[&str]| {
        for name in members {
            let endpoint = format!("{}:7440", machines.address(name));
            let vms = cli.run_json(&["vm", "list", "--endpoint", &endpoint]).await;
            let names: Vec<_> = vms["items"].as_array().unwrap().iter().map(|vm| &vm["metadata"]["name"]).collect();
            assert_eq!(names, expected, "through {name}");
        }
    };
    everywhere(&["before", "with-three"], &["c1", "c4", "c2"]).await;
    // A previous member that starts with its old data does not rejoin. The new members tolerate the failure of one.
    machines.world.start("c3");
    machines.world.kill9("c1");
    cli.run_ok(&vm("again")).await;
    everywhere(&["again", "before", "with-three"], &["c4", "c2"]).await;
    assert_eq!(voters(&cluster_status(&cli).await), ["c1", "c4", "c2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn three_controllers_form_cluster_from_bundles() {
    let machines = Machines::new(World::up_empty_machines(3));
    let out = machines.world.lab().state_dir().join("new").display().to_string();
    let others = ["c2", "c3"].map(|name| format!("{name}={},rack-{name}", machines.address(name)));
    let arguments = ["init", "--name", "c1", "--address", &machines.address("c1"), "--out", &out];
    machines.run_controller("c1", &[&arguments[..], &["--member", &others[0], "--member", &others[1]]].concat()).await;
    for name in ["c1", "c2", "c3"] {
        machines.join(name, &format!("{out}/bundles/{name}.bundle")).await;
    }
    let cli = Cli::new(format!("{out}/operator/config.yaml"));
    let digest = "0123456789abcdef".repeat(4);
    cli.run_ok(&["image", "create", "tiny", "--sha256", &digest, "--size", "64MiB"]).await;
    let observed = cluster_status(&cli).await;
    assert_eq!(
        (voters(&observed), matching_names(&observed, "warnings", |_| true)),
        (vec!["c1", "c2", "c3"], vec![]),
        "{observed:#}"
    );
    let reachable =
        matching_names(&observed, "members", |member| member["reachable"] == true && member["version"] != "");
    assert_eq!(reachable.len(), 3, "every member must be reachable and report its version: {observed:#}");
    for flag in ["--stale", "--lease"] {
        let images = cli.run_json(&["image", "list", flag]).await;
        assert_eq!(images["items"][0]["metadata"]["name"], "tiny", "{flag}");
    }

    // Metrics require a scraper's certificate.
    let scraper = Credentials::load(&PathBuf::from(&out).join("scraper")).unwrap();
    let leader = observed["leader"].as_str().unwrap();
    let at = machines.world.lab().member(leader).unwrap().metrics_address().to_string();
    let text = scrape(Role::Controller, &at, &scraper).await;
    for line in
        ["berth_build_info{program=\"berth-controller\"", "\nberth_raft_is_leader 1\n", "\nberth_raft_is_running 1\n"]
    {
        assert!(text.contains(line), "{line} is not in\n{text}");
    }
    let counted = "berth_api_requests_total{method=\"ImageService/CreateImage\",code=\"Ok\"} 1";
    let mut all = String::new();
    for name in ["c1", "c2", "c3"] {
        all += &scrape(
            Role::Controller,
            &machines.world.lab().member(name).unwrap().metrics_address().to_string(),
            &scraper,
        )
        .await;
    }
    assert_eq!(all.matches(counted).count(), 1, "exactly one member must count the request\n{all}");
    let authority = berth_pki::Authority::load(&PathBuf::from(&out).join("authority")).unwrap();
    let host = berth_pki::Identity::new(authority.cluster(), Role::Host, "h1").unwrap();
    let day = berth_pki::Validity::for_days(std::time::SystemTime::now(), 1);
    let host = Credentials::from_issued(&authority.issue(&host, &[], day).unwrap()).unwrap();
    assert_eq!(connection_rejection(&at, Role::Controller, &host).await, berth_pki::ConnectionProblem::RoleRefused);

    // A scraper can read metrics and nothing else.
    let api = machines.world.api_as(leader, &scraper);
    let refused = api.send(v1::GetStatusRequest::default()).await.unwrap_err();
    assert_eq!(berth_integration::error_code(&refused), "BE-4003");
    let operator = Credentials::load(&PathBuf::from(&out).join("operator")).unwrap();
    let unexpected =
        v1::AddMemberRequest { name: "c4".into(), api_address: "nowhere".into(), ..v1::AddMemberRequest::default() };
    let mut client = berth_proto::v1::cluster_service_client::ClusterServiceClient::new(
        machines.world.api_as(leader, &operator).channel(),
    );
    assert_eq!(berth_integration::error_code(&client.add_member(unexpected).await.unwrap_err()), "BE-5016");
}
