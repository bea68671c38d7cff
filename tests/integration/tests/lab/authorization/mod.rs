//! Calls every method of the API with every role, and compares who is allowed with a table.
//!
//! The table must contain every method in the compiled descriptors, so no method can be added without deciding who may
//! call it.

mod table;

use std::collections::BTreeMap;

use berth_integration::{World, call_for_first_message, connection_rejection};
use berth_pki::{ConnectionProblem, Role};
use berth_proto::v1;
use prost::Message;
use tonic::Code;

use self::table::{EXISTING_TOKEN, method_cases};

/// The built-in roles: the first three are granted in one project, the others for the whole cluster.
const ROLES: [&str; 6] = ["viewer", "operator", "admin", "cluster-viewer", "cluster-operator", "cluster-admin"];

/// Who may call a method.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Audience {
    /// Every role in the project.
    Readers,
    /// Operators and administrators of the project.
    Operators,
    /// Administrators of the project.
    Admins,
    /// Every account with a role in any project.
    Members,
    /// Every account with a cluster-wide role.
    ClusterReaders,
    /// Operators and administrators of the cluster.
    ClusterOperators,
    /// Administrators of the cluster.
    ClusterAdmins,
    /// Every client with an operator's certificate.
    AllUsers,
    /// Every client: the request itself contains the proof that is needed.
    Anyone,
    /// Only hosts or controllers.
    Programs,
}

impl Audience {
    fn allows_role(self, role: &str, in_own_project: bool) -> bool {
        let rank = ROLES.iter().position(|known| *known == role).unwrap();
        let (rank, is_cluster_wide) = (rank % 3, rank >= 3);
        let reaches = is_cluster_wide || in_own_project;
        match self {
            Self::Readers => reaches,
            Self::Operators => reaches && rank >= 1,
            Self::Admins => reaches && rank >= 2,
            Self::Members | Self::AllUsers | Self::Anyone => true,
            Self::ClusterReaders => is_cluster_wide,
            Self::ClusterOperators => is_cluster_wide && rank >= 1,
            Self::ClusterAdmins => is_cluster_wide && rank >= 2,
            Self::Programs => false,
        }
    }
}

/// Every method that controllers serve, as `Service/Method`.
fn methods() -> Vec<String> {
    let files = prost_types::FileDescriptorSet::decode(berth_proto::DESCRIPTORS).unwrap().file;
    let services = files.iter().flat_map(|file| &file.service);
    // These services are served by hosts.
    let of_hosts = [
        "HostAccessService",
        "HostControlService",
        "HostStorageService",
        "HostSystemService",
        "HostTransferService",
        "HostUsageService",
    ];
    let served = services.filter(|service| !of_hosts.contains(&service.name()));
    served.flat_map(|of| of.method.iter().map(|method| format!("{}/{}", of.name(), method.name()))).collect()
}

#[test]
fn every_api_method_has_a_row() {
    let mut rows: Vec<String> =
        method_cases("own", "x", &BTreeMap::new()).into_iter().map(|(method, ..)| method.to_owned()).collect();
    let mut methods = methods();
    rows.sort();
    methods.sort();
    assert_eq!(rows, methods, "left: rows of the table; right: methods of the API");
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_allow_only_the_listed_methods() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let (cli, mut jobs) = (world.cli(), BTreeMap::new());
    for project in ["own", "foreign"] {
        cli.run_ok(&["project", "create", project]).await;
        cli.run_ok(&["network", "create", "lan", "--project", project]).await;
        cli.run_ok(&["volume", "create", "data", "--size", "1MiB", "--project", project]).await;
        let job = cli.run_json(&["volume", "move", "data", "--class", "local", "--project", project]).await;
        jobs.insert(project, job["metadata"]["uid"].as_str().unwrap().to_owned());
        let vm = ["vm", "create", "web", "--image", "tiny", "--cpus", "1", "--memory", "64MiB", "--no-wait"];
        cli.run_ok(&[&vm[..], &["--project", project]].concat()).await;
    }
    let locked_out = cli.run(&["account", "create", "someone", "--role", "cluster-admin"]).await;
    locked_out.assert_failed(1, "BE-2055");
    cli.run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    cli.run_ok(&["account", "create", "nobody"]).await;
    cli.run_ok(&["token", "create", "admin", "--name", EXISTING_TOKEN]).await;

    let mut wrong = Vec::new();
    for role in ROLES {
        let project = if role.starts_with("cluster") { "" } else { "@own" };
        let called = format!("as-{role}");
        cli.run_ok(&["account", "create", &called, "--role", &format!("{role}{project}")]).await;
        let api = world.api_as("c1", &world.issue_credentials(Role::Operator, &called));
        for project in ["own", "foreign"] {
            for (method, subject, request) in method_cases(project, role, &jobs) {
                let answer = call_for_first_message(&api, method, request).await;
                let is_denied = answer.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied);
                if is_denied == subject.allows_role(role, project == "own") {
                    wrong.push(format!("{method} for {role} in {project}: {answer:?}"));
                }
            }
        }
    }
    // Without a role, with a certificate of the wrong role, and without an account.
    for (sort, name) in [(Role::Operator, "nobody"), (Role::Operator, "unknown"), (Role::Scraper, "s1")] {
        let api = world.api_as("c1", &world.issue_credentials(sort, name));
        for (method, subject, request) in method_cases("own", name, &jobs) {
            let answer = call_for_first_message(&api, method, request).await;
            let is_denied = answer.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied);
            let is_served = subject == Audience::Anyone || subject == Audience::AllUsers && sort == Role::Operator;
            if is_denied == is_served {
                wrong.push(format!("{method} for {sort} {name}: {answer:?}"));
            }
        }
    }
    // With a token of a project administrator, with invalid tokens, and without credentials.
    let token = cli.run_ok(&["token", "create", "as-admin"]).await;
    let token = token.trim();
    let parts: Vec<&str> = token.split('.').collect();
    let none = [parts[0], parts[1], &"0".repeat(parts[2].len()), parts[3]].join(".");
    let by_token = world.anonymous_api("c1", Some(token));
    for project in ["own", "foreign"] {
        for (method, subject, request) in method_cases(project, "token", &jobs) {
            let answer = call_for_first_message(&by_token, method, request).await;
            let is_denied = answer.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied);
            let creates_credential = ["SessionService/SetPassword", "SessionService/AddPasskey"].contains(&method);
            if is_denied == (subject.allows_role("admin", project == "own") && !creates_credential) {
                wrong.push(format!("{method} by a token in {project}: {answer:?}"));
            }
        }
    }
    for shown in [None, Some("berth"), Some(none.as_str())] {
        for (method, subject, request) in method_cases("own", "stranger", &jobs) {
            // Connections of anonymous clients are closed after some seconds.
            let answer = call_for_first_message(&world.anonymous_api("c1", shown), method, request).await;
            let code = answer.as_ref().err().map(tonic::Status::code);
            let is_refused = matches!(code, Some(Code::Unauthenticated | Code::PermissionDenied));
            if !is_refused && subject != Audience::Anyone {
                wrong.push(format!("{method} for an anonymous client with token {shown:?}: {answer:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{} responses differ from the table:\n{}", wrong.len(), wrong.join("\n"));
    // The rejected requests changed nothing, and removed rights end immediately.
    cli.run_ok(&["account", "update", "admin", "--give", "viewer@own"]).await;
    cli.run_ok(&["account", "delete", "as-cluster-viewer"]).await;
    let gone = world.issue_credentials(Role::Operator, "as-cluster-viewer");
    let address = world.lab().member("c1").unwrap().api_address().to_string();
    assert_eq!(connection_rejection(&address, Role::Controller, &gone).await, ConnectionProblem::CertificateRevoked);
}

#[tokio::test(flavor = "multi_thread")]
async fn project_member_sees_only_own_project() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let admin = world.cli();
    for project in ["shop", "bank"] {
        admin.run_ok(&["project", "create", project]).await;
        let vm = ["vm", "create", "web", "--image", "tiny", "--cpus", "1", "--memory", "64MiB", "--no-wait"];
        admin.run_ok(&[&vm[..], &["--project", project]].concat()).await;
    }
    admin.run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    admin.run_ok(&["account", "create", "bo", "--role", "operator@shop"]).await;
    let bo = world.cli_as(Role::Operator, "bo");
    assert!(bo.run_ok(&["auth", "whoami"]).await.contains("operator@shop"));
    bo.run_ok(&["auth", "can-i", "vm.create", "--project", "shop"]).await;
    assert_eq!(bo.run(&["auth", "can-i", "vm.create", "--project", "bank"]).await.exit, Some(4));

    // Lists contain only objects of bo's projects. For other projects, errors do not reveal whether an object exists.
    let projects: BTreeMap<String, usize> = {
        let api = world.api_as("c1", &world.issue_credentials(Role::Operator, "bo"));
        let page = api.send_ok(v1::ListVmsRequest::default()).await;
        let mut counted = BTreeMap::new();
        for vm in page.vms() {
            *counted.entry(vm.unwrap().meta.unwrap().project).or_default() += 1;
        }
        counted
    };
    assert_eq!(projects, BTreeMap::from([("shop".to_owned(), 1)]));
    let history = bo.run_ok(&["history", "list"]).await;
    assert!(history.contains("shop/web") && !history.contains("bank"), "{history}");
    for foreign in [["vm", "show", "web"], ["vm", "show", "none"], ["vm", "delete", "web"], ["vm", "delete", "none"]] {
        let output = bo.run(&[&foreign[..], &["--project", "bank"]].concat()).await;
        output.assert_failed(4, "BE-4005");
        assert!(output.err.contains("in project \"bank\""), "{}", output.err);
    }
    let output = bo.run(&["vm", "agent", "web", "exec", "--project", "shop", "--", "id"]).await;
    output.assert_failed(4, "BE-4005");
    assert!(output.err.contains("vm.exec"), "{}", output.err);
    bo.run_ok(&["vm", "delete", "web", "--project", "shop"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn project_admin_imports_what_others_cannot_reach() {
    let world = World::up(1).await;
    let admin = world.cli();
    admin.run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    for project in ["shop", "bank"] {
        admin.run_ok(&["project", "create", project]).await;
        admin.run_ok(&["account", "create", project, "--role", &format!("admin@{project}")]).await;
    }
    let [shop, bank] = ["shop", "bank"].map(|account| world.cli_as(Role::Operator, account));
    let (disk, domain) =
        (berth_integration::idle_image().path.display().to_string(), world.lab().state_dir().join("old.xml"));
    std::fs::copy(&disk, domain.with_file_name("boot.qcow2")).unwrap();
    let devices = "<disk><driver type='qcow2'/><source file='boot.qcow2'/><target bus='virtio'/></disk>";
    let text = format!("<domain><name>old</name><memory unit='MiB'>64</memory><devices>{devices}</devices></domain>");
    std::fs::write(&domain, text).unwrap();

    shop.run(&["image", "create", "base", "--file", &disk, "-p", "shop"]).await.assert_failed(4, "BE-4005");
    shop.run_ok(&["image", "create", "base", "--file", &disk, "--private", "-p", "shop"]).await;
    shop.run_ok(&["vm", "import", domain.to_str().unwrap(), "--halted", "--performance", "density", "-p", "shop"])
        .await;
    shop.run_ok(&["volume", "create", "copy", "--image", "base", "-p", "shop"]).await;
    for command in [&["image", "list"][..], &["history", "list"]] {
        let (own, foreign) = (shop.run_ok(command).await, bank.run_ok(command).await);
        assert!(own.contains("base") && own.contains("disk-"), "{own}");
        assert!(!foreign.contains("base") && !foreign.contains("disk-"), "{foreign}");
    }
    let shown: serde_json::Value =
        serde_json::from_str(&shop.run_ok(&["image", "show", "base", "-o", "json"]).await).unwrap();
    let revision = shown["metadata"]["revision"].to_string();
    shop.run_ok(&["history", "image", "base", "--revision", &revision]).await;
    bank.run(&["history", "image", "base", "--revision", &revision]).await.assert_failed(4, "BE-4005");
    bank.run(&["image", "show", "base"]).await.assert_failed(1, "BE-2002");
    bank.run(&["volume", "create", "copy", "--image", "base", "-p", "bank"]).await.assert_failed(1, "BE-1005");
}
