//! A compromised host: an attacker with its key can neither affect nor read other hosts.

use berth_integration::{Api, World, is_process_running, wait_until};
use berth_pki::Role;
use berth_proto::v1;
use berth_proto::v1::agent_service_client::AgentServiceClient;
use berth_proto::v1::to_controller::Word;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use crate::{DOMAIN_CHANGE_TIMEOUT, status, uid};

const SECRET: &str = "correct-horse-battery";

/// A host session in which the test sends the host's messages.
struct Session {
    message_sender: mpsc::Sender<v1::ToController>,
    responses: Streaming<v1::ToHost>,
}

impl Session {
    async fn open(api: &Api, hello: v1::Hello) -> Result<Self, Status> {
        let (message_sender, receiver) = mpsc::channel(64);
        message_sender.send(to_controller_message(Word::Hello(hello))).await.unwrap();
        let mut client = AgentServiceClient::new(api.channel()).max_decoding_message_size(64 << 20);
        let responses = client.session(Request::new(ReceiverStream::new(receiver))).await?.into_inner();
        Ok(Self { message_sender, responses })
    }

    /// Reads messages until one matches, and returns all of them; none if the session ended first.
    async fn receive_until(&mut self, is_wanted: impl Fn(&v1::to_host::Word) -> bool) -> Option<Vec<v1::ToHost>> {
        let mut all = Vec::new();
        while let Ok(Some(word)) = self.responses.message().await {
            let last = word.word.as_ref().is_some_and(&is_wanted);
            all.push(word);
            if last {
                return Some(all);
            }
        }
        None
    }
}

const fn to_controller_message(word: Word) -> v1::ToController {
    v1::ToController { word: Some(word) }
}

fn controller_memory_kib(world: &World, name: &str) -> u64 {
    let processes = world.lab().status().unwrap().processes;
    let pid = processes.iter().find(|process| process.name == name).and_then(|process| process.pid).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    resident.unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn compromised_host_cannot_affect_or_read_others() {
    let world = World::up(2).await;
    world.add_idle_image().await;
    let cli = world.cli();
    let data = tempfile::tempdir().unwrap();
    let data = data.path().join("seed");
    std::fs::write(&data, format!("#cloud-config\npassword: {SECRET}\n")).unwrap();
    cli.run_ok(&["host", "cordon", "h1"]).await;
    let create = ["vm", "create", "web", "--image", "tiny", "--cpus", "1", "--memory", "64MiB", "--user-data"];
    cli.run_ok(&[&create[..], &[data.to_str().unwrap()]].concat()).await;
    let leader = world.leader().await;
    let web = world.api(&leader).vm("web").await.unwrap();
    let qemu = world.host("h2").vm_domain(&uid(&web));
    let (known, other) = (world.api(&leader).host("h1").await.unwrap(), world.api(&leader).host("h2").await.unwrap());

    // Stop the daemon and use its certificate.
    world.stop("h1");
    let thief = world.api_as(&leader, &world.issue_credentials(Role::Host, "h1"));
    let of = |host: &v1::Host| host.meta.as_ref().unwrap().uid.clone();
    let hello = |host: &v1::Host, name: &str| v1::Hello {
        cluster: Some(world.lab().cluster().to_owned()),
        protocol: Some(v1::ProtocolRange { oldest: 1, newest: 1 }),
        host: of(host),
        name: name.to_owned(),
        address: known.address.clone(),
        boot: "b".to_owned(),
        start: 1,
        version: "0".to_owned(),
        ..v1::Hello::default()
    };

    // The certificate does not work with the UID or name of another host.
    for (host, name) in [(&other, "h2"), (&other, "h1"), (&known, "h2")] {
        let received = thief.send_hello(hello(host, name)).await;
        let is_refused = match &received {
            Ok(Some(v1::ToHost { word: Some(v1::to_host::Word::Refuse(_)) })) | Err(_) => true,
            Ok(_) => false,
        };
        // A host with another host's UID is rejected at its first report.
        assert!(is_refused || name == "h1", "{received:?}");
    }

    // It receives only its own desired set.
    let mut session = Session::open(&thief, hello(&known, "h1")).await.unwrap();
    let observed = |vm: String, report| v1::VmReport { vm, report: Some(report) };
    let gone = v1::Gone { stamp: Some(v1::Stamp { incarnation: 0, epoch: u64::MAX }) };
    let stopped = v1::Observed {
        epoch: u64::MAX,
        state: v1::DomainState::Stopped.into(),
        stop_reason: v1::StopReason::Crashed.into(),
        ..v1::Observed::default()
    };
    let honest = v1::Report { number: 1, full: true, ..v1::Report::default() };
    session.message_sender.send(to_controller_message(Word::Report(honest))).await.unwrap();
    let received = session.receive_until(|word| matches!(word, v1::to_host::Word::DesiredSet(_))).await;
    for word in received.expect("the session sends the desired set") {
        let bytes = word.encode_to_vec();
        assert!(
            !bytes.windows(SECRET.len()).any(|some| some == SECRET.as_bytes()),
            "the secret of another host's VM was sent: {word:?}"
        );
    }

    // Send false reports about a VM of another host.
    let lies = [v1::vm_report::Report::Gone(gone), v1::vm_report::Report::Seen(stopped)];
    for (number, lie) in (2..).zip(lies) {
        let report = v1::Report { number, vms: vec![observed(uid(&web), lie)], ..v1::Report::default() };
        // The first report may already have ended the session.
        let _ = session.message_sender.send(to_controller_message(Word::Report(report))).await;
    }
    drop(session);

    // Send huge reports: the session ends, and the leader neither uses much more memory nor stops responding.
    let before = controller_memory_kib(&world, &leader);
    let huge = v1::Orphan { called: "x".repeat(100 << 20), ..v1::Orphan::default() };
    let flood = v1::Report { number: 1, orphans: Some(v1::Orphans { items: vec![huge] }), ..v1::Report::default() };
    for _ in 0..3 {
        let mut session = Session::open(&thief, hello(&known, "h1")).await.unwrap();
        let _ = session.message_sender.send(to_controller_message(Word::Report(flood.clone()))).await;
        assert!(session.receive_until(|_| false).await.is_none(), "the session must end");
    }
    let after = controller_memory_kib(&world, &leader);
    assert!(after < before + (64 << 10), "the leader's memory grew from {before} to {after} KiB");

    let web_now = wait_until("the cluster still works", DOMAIN_CHANGE_TIMEOUT, async || {
        cli.run_ok(&["vm", "label", "web", "still=there"]).await;
        world.api(&leader).vm("web").await.map_err(|status| status.to_string())
    });
    let (web_now, _) = web_now.await;
    assert_eq!(status(&web_now).phase, status(&web).phase);
    assert_eq!(status(&web_now).host, status(&web).host);
    assert!(is_process_running(qemu.pid), "the VM of the other host was stopped");
    cli.run_ok(&["vm", "stop", "web", "--force"]).await;
}
