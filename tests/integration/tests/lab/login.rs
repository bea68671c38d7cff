//! Single sign-on with a real identity provider, where users log in as in a browser.

use std::io::Write as _;

use berth_integration::{Cli, CommandOutput, IdentityProvider, World, wait_until};
use berth_proto::v1;
use berth_proto::v1::open_session_request::Proof;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::web::client::{Page, secret};

/// Configures the provider on every controller.
async fn configure_provider(world: &World, provider: &IdentityProvider) {
    let section = format!(
        "\n[login]\nissuer = {:?}\nclient_id = \"berth\"\nscopes = [\"openid\"]\nca = \"{}\"\n",
        provider.issuer(),
        provider.ca_certificate_path().display()
    );
    for member in world.controllers() {
        let path = world.lab().config_path(&member).unwrap();
        std::fs::OpenOptions::new().append(true).open(path).unwrap().write_all(section.as_bytes()).unwrap();
        world.stop(&member);
        world.start(&member);
        world.leader().await;
    }
}

/// Runs `berth login --sso`, and logs in at the provider as this user.
async fn log_in(provider: &IdentityProvider, cli: &Cli, name: &str, arguments: &[&str]) -> CommandOutput {
    let arguments = [&["login", "--sso", "--quiet"][..], arguments].concat();
    let mut running = cli.start_with_stderr(&arguments);
    let mut talk = BufReader::new(running.stderr.take().unwrap());
    let (mut err, mut out) = (String::new(), String::new());
    while !err.contains("log in at") && talk.read_line(&mut err).await.unwrap() > 0 {}
    let address = err.split_whitespace().find(|word| word.starts_with("https://"));
    provider.approve_login(name, address.unwrap_or_else(|| panic!("no address in {err}"))).await;
    talk.read_to_string(&mut err).await.unwrap();
    running.stdout.take().unwrap().read_to_string(&mut out).await.unwrap();
    // Remove the login prompt, so that only the error remains.
    let err = err.split_once("error").map_or_else(String::new, |(_, rest)| format!("error{rest}"));
    CommandOutput { command_line: arguments.join(" "), exit: running.wait().await.unwrap().code(), out, err }
}

/// Logs in at the provider for the console's page, and returns what the browser brings back.
async fn visit_provider(provider: &IdentityProvider, page: &Page, name: &str, secret: String) -> Proof {
    let redirect_uri = IdentityProvider::REDIRECT_URI.to_owned();
    let start = v1::StartSingleSignOnRequest { secret, redirect_uri: redirect_uri.clone() };
    let started: v1::StartSingleSignOnResponse = page.call("LoginService/StartSingleSignOn", &start).await.unwrap();
    let led = provider.visit(name, &started.url).await;
    let value = |key| led.split(['?', '&']).find_map(|pair| pair.strip_prefix(key)).expect(&led).to_owned();
    Proof::SingleSignOn(v1::SingleSignOnCallback { code: value("code="), state: value("state="), redirect_uri })
}

async fn check_logged_out(cli: &Cli) -> Result<(), String> {
    let output = cli.run(&["vm", "list"]).await;
    if output.exit == Some(4) { Ok(()) } else { Err(format!("{output:#?}")) }
}

#[tokio::test(flavor = "multi_thread")]
async fn single_sign_on_requires_an_account() {
    let world = World::up(0).await;
    let provider = IdentityProvider::start(&format!("10.88.{}.1", world.lab().number())).await;
    for name in ["bo", "cy"] {
        provider.create_user(name).await;
    }
    let admin = world.cli();
    admin.run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    admin.run_ok(&["account", "create", "bo", "--role", "viewer@default"]).await;
    let status = admin.run_json(&["cluster", "status"]).await;
    let authority = status["authority"].as_str().unwrap();
    let endpoint = world.lab().member("c1").unwrap().api_address().to_string();
    let home = tempfile::tempdir().unwrap();
    let [bo, cy] = ["bo", "cy"].map(|name| Cli::new(home.path().join(name).join("config.yaml")));
    let entering = ["--endpoint", &endpoint, "--authority", authority];

    let without = bo.run(&[&["login", "--sso"][..], &entering].concat()).await;
    without.assert_failed(1, "BE-5060");
    configure_provider(&world, &provider).await;

    // The first login needs the CA's hash from an administrator: the client must not trust any server that answers.
    let unsure = bo.run(&["login", "--sso", "--endpoint", &endpoint]).await;
    assert!(unsure.exit == Some(2) && unsure.err.contains("--authority"), "{unsure:#?}");
    let other = "5f".repeat(32);
    let deceived = bo.run(&["login", "--sso", "--endpoint", &endpoint, "--authority", &other]).await;
    assert!(deceived.exit == Some(3) && deceived.err.contains("another CA"), "{deceived:#?}");

    let output = log_in(&provider, &bo, "bo", &entering).await;
    assert!(output.exit == Some(0) && output.out.starts_with("logged in as bo"), "{output:#?}");
    assert!(bo.run_ok(&["auth", "whoami"]).await.contains("operator/bo"));
    bo.run_ok(&["vm", "list"]).await;
    // Such a certificate expires after a working day and cannot be renewed.
    bo.run(&["auth", "renew"]).await.assert_failed(4, "BE-4010");

    // A user of the provider without an account is rejected.
    let output = log_in(&provider, &cy, "cy", &entering).await;
    output.assert_failed(4, "BE-4010");
    assert!(output.err.contains("\"cy\"") && output.err.contains("berth account create"), "{output:#?}");

    // A browser may come back to another controller, but no other browser can use its code.
    let [c1, c2] = ["c1", "c2"].map(|name| Page::of(&world, name));
    let callback = visit_provider(&provider, &c1, "bo", secret(1)).await;
    assert_eq!(c2.log_in(secret(2), callback.clone()).await.err().unwrap(), "BE-4010");
    let page = c2.log_in(secret(1), callback.clone()).await.unwrap();
    assert_eq!(page.who().await.unwrap(), "operator/bo");
    assert_eq!(c1.log_in(secret(1), callback).await.unwrap().token, page.token);
    let callback = visit_provider(&provider, &c1, "cy", secret(3)).await;
    assert_eq!(c1.log_in(secret(3), callback).await.err().unwrap(), "BE-4010");

    // The settings of the cluster replace those of the files, and make the account.
    let (issuer, ca) = (provider.issuer(), provider.ca_certificate_path().display().to_string());
    let set =
        format!("sso set --issuer {issuer} --ca-file {ca} --client-id berth --scope openid --role *=viewer@default");
    admin.run_ok(&set.split(' ').collect::<Vec<_>>()).await;
    let callback = visit_provider(&provider, &c1, "cy", secret(4)).await;
    assert_eq!(c1.log_in(secret(4), callback).await.unwrap().who().await.unwrap(), "operator/cy");
    let callback = visit_provider(&provider, &c1, "bo", secret(5)).await;
    assert_eq!(c1.log_in(secret(5), callback).await.err().unwrap(), "BE-4010", "that account was made by hand");
    admin.run_ok(&["sso", "remove"]).await;
    world.wait_until_synced().await;

    // After a revocation, the user can log in again, now without the CA's hash, until the account is deleted.
    admin.run_ok(&["auth", "revoke", "operator/bo"]).await;
    wait_until("the user's certificate is revoked", DOMAIN_CHANGE_TIMEOUT, async || check_logged_out(&bo).await).await;
    let output = log_in(&provider, &bo, "bo", &[]).await;
    assert_eq!(output.exit, Some(0), "{output:#?}");
    bo.run_ok(&["vm", "list"]).await;
    admin.run_ok(&["account", "delete", "bo"]).await;
    wait_until("the user's certificate is revoked", DOMAIN_CHANGE_TIMEOUT, async || check_logged_out(&bo).await).await;
    log_in(&provider, &bo, "bo", &[]).await.assert_failed(4, "BE-4010");

    // The access log contains both successful and rejected logins.
    wait_until("the logins are in the access log", DOMAIN_CHANGE_TIMEOUT, async || {
        let observed = admin.run_ok(&["audit", "accesses"]).await;
        let row =
            |word: &str| observed.lines().any(|line| line.contains("CertificateService/Login") && line.contains(word));
        if row("operator/bo") && row("BE-4010") { Ok(()) } else { Err(observed) }
    })
    .await;
}
