//! Messages about real faults reach aiosmtpd, with STARTTLS and a password, and a webhook. Part of `./x soak failover`.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use berth_http::testing::{Server, respond};
use berth_integration::{World, wait_until};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

/// Prints its port, and appends the decoded body of each message to the file `mail`.
const MAIL_SERVER: &str = "
import asyncio, email, ssl, sys
from aiosmtpd.smtp import SMTP, AuthResult
class Inbox:
    async def handle_DATA(self, server, session, envelope):
        with open('mail', 'ab') as file:
            file.write(email.message_from_bytes(envelope.content).get_payload(decode=True))
        return '250 OK'
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain('mail.pem', 'mail.key')
check = lambda *given: AuthResult(success=given[-1] == (b'berth', b'sesame'), handled=False)
serve = lambda: SMTP(Inbox(), hostname='mail', tls_context=tls, require_starttls=True, auth_required=True, authenticator=check)
loop = asyncio.new_event_loop()
server = loop.run_until_complete(loop.create_server(serve, sys.argv[1], int(sys.argv[2])))
print(server.sockets[0].getsockname()[1], flush=True)
loop.run_forever()
";
const TIMEOUT: Duration = Duration::from_secs(180);

async fn start_mail_server(dir: &Path, address: &str, port: &str) -> (Child, String) {
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-c", MAIL_SERVER, address, port]).current_dir(dir).stdout(Stdio::piped()).kill_on_drop(true);
    let mut server = python.spawn().unwrap();
    let port = BufReader::new(server.stdout.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    (server, port)
}

fn certificate(name: &str, address: impl std::fmt::Display, days: u32) -> String {
    format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -keyout {name}.key -out {name}.pem -days {days} \
         -subj /CN={name} -addext subjectAltName=IP:{address} -addext basicConstraints=CA:false"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn each_fault_gives_one_message_and_its_end_another() {
    let world = World::up_with_liveness_percent(2, 40).await;
    let (lab, dir, address) = (world.lab(), world.lab().state_dir(), world.lab().machine_address());
    let shell = async |script: &str| {
        let output = world.cli().run_script(dir, &format!("set -e\n{script}")).await;
        assert_eq!(output.exit, Some(0), "{output:#?}");
        output.out
    };
    let c1 = lab.member("c1").unwrap().api_address().ip();
    shell(&[certificate("mail", address, 90), certificate("web", c1, 90)].join("\n")).await;
    let section = format!("\n[web]\ncert = '{0}/web.pem'\nkey = '{0}/web.key'\n", dir.display());
    fs::OpenOptions::new()
        .append(true)
        .open(lab.config_path("c1").unwrap())
        .unwrap()
        .write_all(section.as_bytes())
        .unwrap();
    world.stop("c1");
    world.start("c1");
    world.add_idle_image().await;
    let (mut mail_server, port) = start_mail_server(dir, &address.to_string(), "0").await;
    let hook = Server::start_at(&address.to_string(), |_, stream| respond(stream, 204, &[], b""));
    shell(&format!(
        "echo sesame | berth secret create mail --from-file -
        berth receiver set mail --url smtp://{address}:{port} --ca-file mail.pem --user berth --secret mail \
            --from berth@example.com --to 'Änne <ops@example.com>'
        berth receiver set hook --url {}
        berth receiver test mail
        berth silence create --kind HostImpaired --for 1h
        mkdir vault; berth pool create vault --kind backup-directory --path $PWD/vault
        berth host update h1 --label name=h1
        berth vm create web --image tiny --cpus 1 --memory 128MiB --performance density --no-network --on-hosts name=h1",
        hook.url
    ))
    .await;
    let counts = |title: &str| {
        let bodies: Vec<_> =
            hook.requests().into_iter().map(|request| String::from_utf8(request.body).unwrap()).collect();
        [
            fs::read_to_string(dir.join("mail")).unwrap().matches(title).count(),
            bodies.iter().filter(|body| body.contains(title)).count(),
        ]
    };
    let wait_for = async |title: &str, expected: [usize; 2]| {
        let check = async || {
            Some(counts(title)).filter(|found| *found != expected).map_or(Ok(()), |found| Err(format!("{found:?}")))
        };
        wait_until(&format!("{expected:?} messages say {title:?}"), TIMEOUT, check).await;
    };
    let titles @ [host, backup, expiry] =
        ["host h2 is lost", "the backup of VM default/web has failed", "a certificate of controller c1 expires"];

    shell(&certificate("web", c1, 3)).await;
    wait_for(expiry, [1, 1]).await;
    assert!(shell("berth health || [ $? = 1 ]").await.starts_with("WARNING"));
    shell("mv vault away; if berth backup create first --vm web --pool vault; then exit 1; fi; mv away vault").await;
    wait_for(backup, [1, 1]).await;

    mail_server.kill().await.unwrap();
    world.kill9("h2");
    wait_for(host, [0, 1]).await;
    assert!(shell("berth health || [ $? = 2 ]").await.starts_with("CRITICAL"));
    world.start("h2");
    wait_for(host, [0, 2]).await;
    // A leader that dies before it has committed a delivery causes a repetition.
    wait_until("the webhook waits for nothing", TIMEOUT, async || {
        let list = world.cli().run_json(&["receiver", "list"]).await["items"][0].to_string();
        if list.contains(r#""waiting":0"#) { Ok(()) } else { Err(list) }
    })
    .await;
    let leader = world.leader().await;
    world.kill9(&leader);
    let _mail_server = start_mail_server(dir, &address.to_string(), &port).await;
    wait_for(host, [2, 2]).await;

    world.start(&leader);
    shell(&format!("{}\nberth backup create second --vm web --pool vault", certificate("web", c1, 90))).await;
    wait_for(backup, [2, 2]).await;
    wait_for(expiry, [2, 2]).await;
    assert_eq!(titles.map(counts), [[2, 2]; 3]);
}
