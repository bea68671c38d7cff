//! Join tokens, access tokens, and renewal and revocation of certificates during operation.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use berth_integration::{Cli, World, is_process_running, run_controller, run_hostd, wait_until};
use berth_pki::{ConnectionProblem, Credentials, Identity, Role, Validity};
use berth_proto::v1;

use crate::DOMAIN_CHANGE_TIMEOUT;

/// The value of an option in a printed command.
fn option_value<'a>(command: &'a str, option: &str) -> &'a str {
    let mut arguments = command.split_whitespace().skip_while(|word| *word != option);
    arguments.nth(1).unwrap_or_else(|| panic!("no {option} in {command}"))
}

/// Runs `berth-hostd join` in its own directory, with the token and controller of a command that `berth host add`
/// printed.
async fn run_host_join(dir: &Path, name: &str, command: &str) -> berth_integration::CommandOutput {
    let (config, tls) = (dir.join("hostd.toml"), dir.join("tls"));
    let (token, controller) = (option_value(command, "--token"), option_value(command, "--controller"));
    let (config, tls) = (config.display().to_string(), tls.display().to_string());
    run_hostd(&[
        "--config",
        &config,
        "join",
        "--token",
        token,
        "--controller",
        controller,
        "--name",
        name,
        "--tls-dir",
        &tls,
    ])
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn host_joins_once_per_token_and_can_be_revoked() {
    let world = World::up(0).await;
    let cli = world.cli();
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);

    // A token for a host name works only for this name.
    let command = cli.run_ok(&["host", "add", "h8"]).await;
    assert!(command.starts_with("berth-hostd join --name h8 --token berth.host-h8-"), "{command}");
    let refused = run_host_join(&at("h9"), "h9", &command).await;
    assert!(refused.exit != Some(0) && refused.err.contains("h8"), "{refused:#?}");
    assert!(!at("h9").join("tls/key.pem").exists(), "a rejected join leaves no key");
    let joined = run_host_join(&at("h8"), "h8", &command).await;
    assert_eq!(joined.exit, Some(0), "{joined:#?}");
    let again = run_host_join(&at("twin"), "h8", &command).await;
    assert!(again.exit != Some(0) && again.err.contains("already used"), "{again:#?}");

    // The certificate is valid for this host, and the created configuration is valid.
    let host = Credentials::load(&at("h8").join("tls")).unwrap();
    assert_eq!((host.identity().role(), host.identity().name()), (Role::Host, "h8"));
    let checked = run_hostd(&["--config", &at("h8").join("hostd.toml").display().to_string(), "--check-config"]).await;
    assert_eq!(checked.exit, Some(0), "{checked:#?}");
    let leader = world.leader().await;
    let hello = || v1::Hello { name: "h8".to_owned(), ..v1::Hello::default() };
    let received = world.api_as(&leader, &host).send_hello(hello()).await;
    assert!(
        received.as_ref().err().is_none_or(|status| status.code() != tonic::Code::PermissionDenied),
        "{received:?}"
    );

    // A token without a name works for any new host, and a deleted token for none.
    let open = cli.run_ok(&["host", "add"]).await;
    let taken_back = cli.run_ok(&["host", "add", "h7"]).await;
    let name = option_value(&taken_back, "--token").split('.').nth(1).unwrap();
    cli.run_ok(&["token", "delete", name]).await;
    let refused = run_host_join(&at("h7"), "h7", &taken_back).await;
    assert!(refused.err.contains("there is no token with this name and secret"), "{refused:#?}");
    assert_eq!(run_host_join(&at("h5"), "h5", &open).await.exit, Some(0));

    // After a revocation, no controller accepts the host's certificate.
    assert_eq!(cli.run_ok(&["auth", "revoke", "host/h8"]).await, "revoked all certificates and tokens of h8\n");
    for member in world.controllers() {
        let address = world.lab().member(&member).unwrap().api_address().to_string();
        wait_until("the certificate is revoked", DOMAIN_CHANGE_TIMEOUT, async || {
            let config = host.client_config(berth_pki::ExpectedPeer::any(Role::Controller));
            match berth_pki::connect(&address, config, DOMAIN_CHANGE_TIMEOUT).await {
                Ok(_) => Err(format!("{member} accepted it")),
                Err(refused) => {
                    assert_eq!(refused.problem, ConnectionProblem::CertificateRevoked);
                    Ok(())
                }
            }
        })
        .await;
    }
    let command = cli.run_ok(&["host", "add", "h8"]).await;
    std::fs::remove_dir_all(at("h8")).unwrap();
    assert_eq!(run_host_join(&at("h8"), "h8", &command).await.exit, Some(0));
    let back = Credentials::load(&at("h8").join("tls")).unwrap();
    let received = world.api_as(&leader, &back).send_hello(hello()).await;
    assert!(received.as_ref().err().is_none_or(|status| status.code() != tonic::Code::Unavailable), "{received:?}");

    // The audit log shows who did it, and contains no secrets.
    let past = cli.run_ok(&["audit", "export"]).await;
    assert!(past.contains("\"Join\"") && past.contains("host/h8") && past.contains("EndCertificates"), "{past}");
    for command in [&command, &open, &taken_back] {
        assert!(!past.contains(option_value(command, "--token").split('.').nth(2).unwrap()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_authenticate_users_and_programs() {
    let world = World::up(0).await;
    let admin = world.cli();
    let home = tempfile::tempdir().unwrap();
    let config = home.path().join("config.yaml");
    admin.run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    admin.run_ok(&["account", "create", "bo", "--role", "viewer@default"]).await;

    let command = admin.run_ok(&["account", "invite", "bo"]).await;
    let (token, endpoint) = (option_value(&command, "--token"), option_value(&command, "--endpoint"));
    let bo = Cli::new(&config);
    assert!(bo.run_ok(&["login", "--token", token, "--endpoint", endpoint]).await.starts_with("logged in as bo"));
    assert!(bo.run_ok(&["auth", "whoami"]).await.contains("operator/bo"));
    bo.run(&["login", "--token", token, "--endpoint", endpoint]).await.assert_failed(4, "BE-4006");
    let before = std::fs::read(home.path().join("berth/cert.pem")).unwrap();
    bo.run_ok(&["auth", "renew"]).await;
    assert_ne!(std::fs::read(home.path().join("berth/cert.pem")).unwrap(), before);
    bo.run_ok(&["vm", "list"]).await;

    // A program with a token needs no configuration file, and has only the rights of its account.
    let token = bo.run_ok(&["token", "create", "bo", "--name", "ci", "--valid-for", "1h"]).await;
    let nowhere = Cli::new("/nonexistent/config.yaml");
    let by_token = ["--token", token.trim(), "--endpoint", endpoint];
    let with = |arguments: &[&'static str]| [&by_token[..], arguments].concat();
    nowhere.run_ok(&with(&["vm", "list"])).await;
    assert!(nowhere.run_ok(&with(&["auth", "whoami"])).await.contains("operator/bo"));
    nowhere.run(&with(&["vm", "delete", "web"])).await.assert_failed(4, "BE-4005");
    nowhere.run(&with(&["token", "create", "bo"])).await.assert_failed(4, "BE-4003");
    let listed = bo.run_ok(&["token", "list"]).await;
    assert!(listed.contains("ci") && listed.contains("authenticates as bo"), "{listed}");
    // A user cannot create a token for an account with more rights.
    bo.run(&["token", "create", "admin"]).await.assert_failed(4, "BE-4005");
    bo.run(&["account", "invite", "admin"]).await.assert_failed(4, "BE-4005");
    bo.run(&["host", "add"]).await.assert_failed(4, "BE-4005");
    bo.run_ok(&["token", "delete", "ci"]).await;
    wait_until("the token is rejected by every controller", DOMAIN_CHANGE_TIMEOUT, async || {
        let output = nowhere.run(&with(&["vm", "list"])).await;
        if output.exit == Some(4) && output.err.contains("BE-4006") { Ok(()) } else { Err(format!("{output:#?}")) }
    })
    .await;

    // The access log contains rejected requests, and its verification succeeds.
    wait_until("the rejected requests are in the access log", DOMAIN_CHANGE_TIMEOUT, async || {
        let observed = admin.run_ok(&["audit", "accesses"]).await;
        let row = observed.lines().find(|line| line.contains("operator/bo") && line.contains("VmService/DeleteVm"));
        if row.is_some_and(|row| row.contains("BE-4005")) { Ok(()) } else { Err(observed) }
    })
    .await;
    admin.run_ok(&["audit", "verify"]).await;

    // Deleting an account revokes its tokens and certificates, also for a later account with the same name.
    let token = bo.run_ok(&["token", "create", "bo"]).await;
    admin.run_ok(&["account", "delete", "bo"]).await;
    admin.run_ok(&["account", "create", "bo", "--role", "cluster-admin"]).await;
    let output = nowhere.run(&["--token", token.trim(), "--endpoint", endpoint, "vm", "list"]).await;
    output.assert_failed(4, "BE-4006");
    assert_eq!(
        bo.run(&["vm", "list"]).await.exit,
        Some(4),
        "a certificate of the deleted account must not work for the new one"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn root_on_a_controller_lets_the_admin_back_in() {
    let world = World::up(0).await;
    world.cli().run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    let config = world.lab().member_dir("c2").unwrap().join("controller.toml");
    let invited = run_controller(&["invite-admin", "--config", &config.display().to_string()]).await;
    assert_eq!(invited.exit, Some(0), "{invited:#?}");
    let home = tempfile::tempdir().unwrap();
    let admin = Cli::new(home.path().join("config.yaml"));
    let (token, endpoint) = (option_value(&invited.out, "--token"), option_value(&invited.out, "--endpoint"));
    admin.run_ok(&["login", "--token", token, "--endpoint", endpoint]).await;
    let audited = admin.run_ok(&["audit", "list", "--actor", "controller/c2"]).await;
    assert!(audited.contains("invite-admin-"), "{audited}");

    // The commands that would lock this administrator out again.
    admin.run_ok(&["account", "create", "bo", "--role", "cluster-admin"]).await;
    admin.run(&["auth", "revoke", "operator/admin"]).await.assert_failed(1, "BE-2056");
    admin.run_ok(&["authority", "replace"]).await;
    let refused = admin.run(&["authority", "retire", "--leave-behind"]).await;
    assert!(refused.exit == Some(1) && refused.err.contains("berth auth renew"), "{refused:#?}");
}

/// Replaces a member's certificate by one that expires soon.
fn install_expiring_certificate(world: &World, member: &str, role: Role) {
    const DAY: std::time::Duration = std::time::Duration::from_hours(24);
    let authority = world.lab().authority().unwrap();
    let identity = Identity::new(authority.cluster(), role, member).unwrap();
    let now = SystemTime::now();
    let old = Validity { not_before: now - 90 * DAY, not_after: now + DAY };
    authority.issue(&identity, &[], old).unwrap().save(&world.lab().member_dir(member).unwrap().join("tls")).unwrap();
}

fn certificate(world: &World, member: &str) -> Credentials {
    Credentials::load(&world.lab().member_dir(member).unwrap().join("tls")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn old_certificates_are_renewed_without_interruption() {
    let world = World::up(1).await;
    world.add_idle_image().await;
    let cli = world.cli();
    cli.run_ok(&["vm", "create", "web", "--image", "tiny", "--cpus", "1", "--memory", "64MiB"]).await;
    let host = world.host("h1");
    let qemu = host.vm_domain(&crate::uid(&world.api("c1").vm("web").await.unwrap()));

    let all = [("c1", Role::Controller), ("c2", Role::Controller), ("c3", Role::Controller), ("h1", Role::Host)];
    for (member, role) in all {
        install_expiring_certificate(&world, member, role);
        world.stop(member);
        world.start(member);
        wait_until("the certificate is renewed", DOMAIN_CHANGE_TIMEOUT, async || {
            let now = certificate(&world, member);
            if now.needs_renewal(SystemTime::now()) { Err(format!("{member}: {:?}", now.expires_at())) } else { Ok(()) }
        })
        .await;
        cli.run_ok(&["vm", "label", "web", &format!("renewed={member}")]).await;
    }
    assert!(is_process_running(qemu.pid), "a VM was stopped");
    cli.run_ok(&["vm", "stop", "web", "--force"]).await;
}

fn read_sealing_key(world: &World, member: &str) -> String {
    std::fs::read_to_string(world.lab().member_dir(member).unwrap().join("sealing.key")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn authority_is_replaced_without_interruption() {
    let world = World::up(1).await;
    world.add_idle_image().await;
    let cli = world.cli();
    cli.run_ok(&["vm", "create", "web", "--image", "tiny", "--cpus", "1", "--memory", "64MiB"]).await;
    let qemu = world.host("h1").vm_domain(&crate::uid(&world.api("c1").vm("web").await.unwrap()));
    cli.run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    let token = cli.run_ok(&["token", "create", "admin", "--name", "ci"]).await;
    let endpoint = world.lab().member("c2").unwrap().api_address().to_string();
    let (program, by_token) =
        (Cli::new("/nonexistent/config.yaml"), ["--token", token.trim(), "--endpoint", &endpoint]);
    let invited = cli.run_ok(&["host", "add", "h7"]).await;
    let stolen = world.issue_credentials(Role::Operator, "admin");

    let files = tempfile::tempdir().unwrap();
    let seed = files.path().join("seed");
    std::fs::write(&seed, "#cloud-config\n").unwrap();
    let (rounds, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let load = async {
        while !is_over.load(Ordering::Relaxed) {
            let round = rounds.load(Ordering::Relaxed);
            cli.run_ok(&["vm", "label", "web", &format!("round={round}")]).await;
            program.run_ok(&[&by_token[..], &["vm", "list"]].concat()).await;
            rounds.store(round + 1, Ordering::Relaxed);
        }
    };
    let two_rounds = async || {
        let done = rounds.load(Ordering::Relaxed);
        let is_later = async || {
            if rounds.load(Ordering::Relaxed) > done + 1 {
                Ok(())
            } else {
                Err(format!("{done} rounds were completed before"))
            }
        };
        wait_until("the clients have completed two more rounds", DOMAIN_CHANGE_TIMEOUT, is_later).await;
    };
    let change = async {
        two_rounds().await;
        let output = cli.run_ok(&["authority", "replace"]).await;
        assert!(output.contains("still valid"), "{output}");
        cli.run(&["authority", "replace"]).await.assert_failed(1, "BE-5039");
        wait_until("all members and hosts use the new CA", DOMAIN_CHANGE_TIMEOUT, async || {
            let output = cli.run_ok(&["authority", "show"]).await;
            if output.contains("NOT YET") { Err(output) } else { Ok(()) }
        })
        .await;
        cli.run_ok(&["auth", "renew"]).await;
        two_rounds().await;
        cli.run_ok(&["authority", "retire"]).await;
        let keys = || ["c1", "c2", "c3"].map(|name| read_sealing_key(&world, name));
        let before = keys();
        cli.run_ok(&["secret", "create", "seed", "--from-file", &seed.display().to_string()]).await;
        cli.run_ok(&["authority", "reseal"]).await;
        wait_until(
            "all secrets are encrypted with the new key and the previous one is removed",
            DOMAIN_CHANGE_TIMEOUT,
            async || {
                let (output, now) = (cli.run_ok(&["authority", "show"]).await, keys());
                let is_done = now.iter().all(|key| *key == now[0] && *key != before[0] && key.lines().count() == 2);
                if is_done && !output.contains("being encrypted") { Ok(()) } else { Err(output) }
            },
        )
        .await;
        // A VM can still use a secret that was encrypted with the previous key.
        let two = ["vm", "create", "two", "--image", "tiny", "--cpus", "1", "--memory", "64MiB"];
        cli.run_ok(&[&two[..], &["--user-data-secret", "seed"]].concat()).await;
        two_rounds().await;
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(load, change);

    assert!(is_process_running(qemu.pid), "a VM was stopped");
    let config = stolen.client_config(berth_pki::ExpectedPeer::any(Role::Controller));
    let refused = berth_pki::connect(&endpoint, config, DOMAIN_CHANGE_TIMEOUT).await.unwrap_err();
    assert_eq!(
        refused.problem,
        ConnectionProblem::CertificateCaUnknown,
        "certificates of the previous CA must be rejected"
    );
    let joined = run_host_join(files.path(), "h7", &invited).await;
    assert_eq!(joined.exit, Some(0), "a token from before the replacement must still work: {joined:#?}");
    cli.run_ok(&["vm", "stop", "web", "--force"]).await;
    cli.run_ok(&["vm", "stop", "two", "--force"]).await;
}
