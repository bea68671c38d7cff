//! What controllers do for the web console: logins, sessions, and the guards around them.

pub(crate) mod client;
mod passwords;

use berth_integration::{Cli, World, request, wait_until};
use berth_pki::Role;
use berth_proto::v1;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::open_session_request::Proof;
use futures::{SinkExt as _, Stream, StreamExt as _};
use http_body_util::BodyExt as _;
use prost::Message as _;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::DOMAIN_CHANGE_TIMEOUT;
use client::{Page, TIMEOUT, secret};

const OTHER_ORIGIN: &str = "https://other.example";

async fn new_link(cli: &Cli) -> Proof {
    let url = cli.run_ok(&["web", "--print"]).await;
    Proof::LinkCode(url.trim_end().split_once("/login#code=").unwrap().1.to_owned())
}

/// Returns the command line of the account bo.
async fn create_accounts(world: &World, role: &str) -> Cli {
    world.cli().run_ok(&["account", "create", "admin", "--role", "cluster-admin"]).await;
    world.cli().run_ok(&["account", "create", "bo", "--role", role]).await;
    world.cli_as(Role::Operator, "bo")
}

#[tokio::test(flavor = "multi_thread")]
async fn link_works_once_and_session_outlives_its_controller() {
    let world = World::up(0).await;
    let (admin, bo) = (world.cli(), create_accounts(&world, "viewer@default").await);
    let [c1, c2, c3] = ["c1", "c2", "c3"].map(|name| Page::of(&world, name));

    let link = new_link(&bo).await;
    let page = match tokio::join!(c1.log_in(secret(1), link.clone()), c2.log_in(secret(2), link.clone())) {
        (Ok(page), Err(code)) | (Err(code), Ok(page)) if code == "BE-4011" => page,
        (first, second) => panic!("exactly one browser gets in: {:?}, {:?}", first.err(), second.err()),
    };
    let (own, number) = if page.origin == c1.origin { ("c1", 1) } else { ("c2", 2) };
    let repeated = c3.log_in(secret(number), link.clone()).await.unwrap();
    assert_eq!(repeated.token, page.token, "a lost answer does not cost the link");
    assert_eq!(c3.log_in(secret(3), link).await.err().unwrap(), "BE-4011");
    let history = admin.run_ok(&["history", "list"]).await;
    assert!(history.lines().any(|line| line.contains("OpenSession") && line.contains("bo")), "{history}");
    assert_eq!(admin.run_ok(&["token", "list"]).await, "", "sessions are no API tokens");

    world.kill9(own);
    let page = page.calling(&world, "c3");
    let (who, _) = wait_until("the others have a leader", TIMEOUT, async || page.who().await).await;
    assert_eq!(who, "operator/bo");
    let asked = page.send("OPTIONS", "/berth.v1.VmService/ListVms", ("accept", "*/*"), Vec::new()).await;
    assert_eq!(asked.headers()["access-control-allow-origin"], page.origin);

    let sessions = admin.run_json(&["web", "session", "list"]).await;
    assert_eq!(sessions["items"][0]["account"], "bo");
    admin.run_ok(&["web", "session", "end", sessions["items"][0]["metadata"]["name"].as_str().unwrap()]).await;
    world.api("c3").revision().await;
    assert_eq!(page.who().await.unwrap_err(), "BE-4011");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_serves_only_the_console_of_its_cluster() {
    let world = World::up_with_empty_machines(1, 0, 0).await;
    let (anonymous, link) = (Page::of(&world, "c1"), new_link(&world.cli()).await);
    assert_eq!(anonymous.who().await.unwrap_err(), "BE-4001");
    assert_eq!(anonymous.on_origin(OTHER_ORIGIN).log_in(secret(1), link.clone()).await.err().unwrap(), "BE-4012");
    let page = anonymous.log_in(secret(1), link).await.unwrap();
    assert_eq!(page.who().await.unwrap(), "operator/admin");

    for origin in [OTHER_ORIGIN, "null", &page.origin.replace("https", "http")] {
        let other = page.on_origin(origin);
        assert_eq!(other.who().await.unwrap_err(), "BE-4012");
        let asked = other.send("OPTIONS", "/berth.v1.VmService/ListVms", ("accept", "*/*"), Vec::new()).await;
        assert!(!asked.headers().contains_key("access-control-allow-origin"));
        let refusal = other.attach("any").await.err().unwrap();
        assert!(matches!(&*refusal, Error::Http(response) if response.status() == 403), "{refusal}");
    }
    let html = anonymous.send("GET", "/vms/default/web", ("accept", "text/html"), Vec::new()).await;
    let policy = html.headers()["content-security-policy"].to_str().unwrap();
    assert!(policy.contains("frame-ancestors 'none'") && policy.contains("script-src 'self';"), "{policy}");
    assert_eq!(html.headers()["x-frame-options"], "DENY");

    // A session gives nothing that would outlast it.
    let kube = page.send("GET", "/api/v1/namespaces", ("accept", "application/json"), Vec::new()).await;
    assert_eq!(kube.status(), 401);
    let link = v1::CreateLoginLinkRequest { write: None, hash: vec![1; 32] };
    assert_eq!(page.call::<()>("SessionService/CreateLoginLink", &link).await.unwrap_err(), "BE-4003");
    let token = v1::CreateTokenRequest::default();
    assert_eq!(page.call::<()>("CredentialService/CreateToken", &token).await.unwrap_err(), "BE-4003");
    assert_eq!(page.log_in(secret(2), Proof::ApiToken(page.token.clone())).await.err().unwrap(), "BE-4006");
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_have_only_the_rights_of_their_session() {
    let world = World::up_with_empty_machines(1, 0, 0).await;
    let (anonymous, bo) = (Page::of(&world, "c1"), create_accounts(&world, "admin@default").await);
    let member = anonymous.log_in(secret(1), new_link(&bo).await).await.unwrap();
    let admin = anonymous.log_in(secret(2), new_link(&world.cli()).await).await.unwrap();
    let apply = async |page: &Page, fields: &str, dry_run| -> v1::ManifestsAnswer {
        let text = format!("{{ apiVersion: berth/v1, metadata: {{ name: cluster }}, {fields} }}");
        let request = v1::ApplyManifestsRequest { text, dry_run, ..Default::default() };
        page.call("ManifestService/ApplyManifests", &request).await.unwrap()
    };
    let provider = "kind: SingleSignOn, spec: { issuer: 'https://127.0.0.1', clientId: berth, roles: [ops=viewer] }";
    for (page, fields, code) in [(&member, "kind: Project", "BE-4005"), (&admin, provider, "BE-4003")] {
        let answer = apply(page, fields, false).await;
        assert!(answer.failed && answer.messages.contains(code), "{answer:?}");
    }
    for (dry_run, verb) in [(true, "would create"), (false, "created"), (false, "unchanged")] {
        let answer = apply(&member, "kind: Network, spec: { v4: 10.9.0.0/24 }", dry_run).await;
        assert_eq!(answer.output, format!("{verb} Network default/cluster\n"), "{answer:?}");
    }
    let request = v1::RenderManifestsRequest { project: "default".into(), kind: String::new() };
    let exported: v1::ManifestsAnswer = member.call("ManifestService/RenderManifests", &request).await.unwrap();
    assert!(!exported.failed && exported.output.contains("10.9.0.0/24"), "{exported:?}");
}

/// The next bytes from the guest, or the error.
async fn read(socket: &mut (impl Stream<Item = Result<Message, Error>> + Unpin)) -> Result<Vec<u8>, String> {
    loop {
        match timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap() {
            Message::Binary(bytes) => {
                if let Some(Output::Data(data)) = v1::AttachOutput::decode(bytes).unwrap().output {
                    return Ok(data);
                }
            }
            Message::Text(error) => return Err(error.to_string()),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_ends_the_watch_and_the_screen() {
    let world = World::up_with_empty_machines(1, 0, 1).await;
    world.add_idle_image().await;
    let (admin, api) = (world.cli(), world.api("c1"));
    api.send_ok(request::create_vm("web")).await;
    create_accounts(&world, "operator@default").await;
    admin.run_ok(&["account", "create", "cy"]).await;
    let log_in = async |account, number| {
        let token = admin.run_ok(&["token", "create", account]).await;
        Page::of(&world, "c1").log_in(secret(number), Proof::ApiToken(token)).await.unwrap()
    };
    let (bo, cy) = (log_in("bo", 1).await, log_in("cy", 2).await);
    api.wait_for_phase("web", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    assert!(read(&mut cy.attach("web").await.unwrap()).await.unwrap_err().contains("BE-4005"));

    let mut screen = bo.attach("web").await.unwrap();
    let greeting = read(&mut screen).await.unwrap();
    assert_eq!(greeting, b"RFB 003.008\n");
    let answer = v1::AttachInput { input: Some(v1::attach_input::Input::Data(greeting)) };
    screen.send(Message::binary(answer.encode_to_vec())).await.unwrap();
    assert_eq!(read(&mut screen).await.unwrap()[0], 1, "QEMU offers one kind of security");
    let watch = bo.start_call("VmService/WatchVms", &v1::WatchVmsRequest::default()).await;
    assert!(!watch.headers().contains_key("grpc-status"));

    admin.run_ok(&["auth", "revoke", "operator/bo"]).await;
    assert_eq!(bo.who().await.unwrap_err(), "BE-4011");
    let events = timeout(TIMEOUT, watch.collect()).await.unwrap().unwrap().to_bytes();
    assert!(String::from_utf8_lossy(&events).contains("berth-code:BE-4011"), "{events:?}");
    assert!(read(&mut screen).await.unwrap_err().contains("BE-4011"));
}
