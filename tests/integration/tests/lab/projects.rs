//! Quotas of projects, with concurrent requests.

use berth_integration::{Cli, World, error_code, request};
use berth_proto::v1;
use tokio::task::JoinSet;

const fn create_vm_args(name: &str) -> [&str; 11] {
    ["vm", "create", name, "--image", "tiny", "--cpus", "1", "--memory", "128MiB", "--project", "shop"]
}

/// Runs a command that must fail, and returns its error.
async fn run_rejected(cli: &Cli, arguments: &[&str]) -> String {
    let output = cli.run(arguments).await;
    assert_ne!(output.exit, Some(0), "{output:#?}");
    output.err
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_cannot_exceed_quota() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let cli = world.cli();
    let nowhere = run_rejected(&cli, &create_vm_args("early")).await;
    assert!(nowhere.contains("BE-2050") && nowhere.contains("berth project create shop"), "{nowhere}");
    cli.run_ok(&["project", "create", "shop", "--quota", "vms=5,memory=64GiB"]).await;

    let members = ["c1", "c2", "c3"].map(|name| world.api(name));
    let mut query = JoinSet::new();
    for number in 0..64 {
        let expected =
            v1::CreateVmRequest { project: "shop".to_owned(), ..request::create_vm(&format!("vm-{number}")) };
        let api = members[number % members.len()].clone();
        query.spawn(async move { api.send(expected).await });
    }
    let answers = query.join_all().await;
    assert_eq!(answers.iter().filter(|answer| answer.is_ok()).count(), 5);
    for refusal in answers.into_iter().filter_map(Result::err) {
        assert_eq!(error_code(&refusal), "BE-2052", "{refusal}");
    }
    let listed = cli.run_ok(&["project", "list"]).await;
    assert!(listed.lines().any(|line| line.starts_with("shop") && line.contains("5 of 5")), "{listed}");

    let arguments = create_vm_args("late");
    for more in [&arguments[..], &[&arguments[..], &["--dry-run"]].concat()] {
        let full = run_rejected(&cli, more).await;
        assert!(full.contains("has a quota of 5 for vms; it uses 5, and this takes 1 more"), "{full}");
    }
    let in_use = run_rejected(&cli, &["project", "delete", "shop"]).await;
    assert!(in_use.contains("BE-2051") && in_use.contains("vms: 5"), "{in_use}");
    let history = cli.run_ok(&["history", "project", "shop"]).await;
    assert!(history.contains("CreateProject"), "{history}");
}
