//! Access to VMs over real connections. Only QEMU and the guest are simulated.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use berth_host::backend::BackendError;
use berth_hostd::access::{Options, serve};
use berth_hostd::clock::now;
use berth_hostd::console::{self, Consoles};
use berth_hostd::guests::GuestAccess;
use berth_hostd::placements::{GuestAddress, Placement};
use berth_model::{Epoch, Incarnation, Stamp, VmUid};
use berth_pki::ticket::{Right, Ticket, fresh_nonce, sign};
use berth_pki::{Credentials, ExpectedPeer, Role};
use berth_proto::status::from_status;
use berth_proto::v1;
use berth_proto::v1::AttachEndReason as Reason;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::door::Door;
use berth_proto::v1::host_access_service_client::HostAccessServiceClient;
use berth_proto::v1::host_attach_input::Input;
use berth_proto::v1::operation::Operation;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

use crate::trust::TestAuthority;

pub(crate) fn vm() -> VmUid {
    "vm1".parse().unwrap()
}

/// The placement of the VM. The tests' guest listens on the loopback, at the second address that is tried.
fn placement() -> Placement {
    let address = |address: &str| GuestAddress { bridge: "lo".into(), address: address.parse().unwrap() };
    Placement {
        stamp: Stamp { incarnation: Incarnation(1), epoch: Epoch(5) },
        project: "default".parse().unwrap(),
        name: "web-1".parse().unwrap(),
        exclusive_threads: 0,
        addresses: vec![address("127.0.0.2"), address("127.0.0.1")],
        is_arriving: false,
        entitlement: berth_hostd::placements::Entitlement::default(),
    }
}

/// A VM whose guest agent gives the configured answers in order, and then none.
struct FakeGuest {
    consoles: Consoles,
    dir: PathBuf,
    answers: Mutex<Vec<Result<&'static str, &'static str>>>,
    command_sender: Mutex<mpsc::UnboundedSender<String>>,
}

fn backend_error(reason: &'static str) -> BackendError {
    BackendError::Failed { reason, operation: "asking".into(), message: "as it was told to".into() }
}

impl GuestAccess for FakeGuest {
    fn consoles(&self) -> Option<&Consoles> {
        Some(&self.consoles)
    }
    fn vnc_socket(&self, _: VmUid) -> Option<PathBuf> {
        Some(self.dir.join("vnc"))
    }
    fn send_agent_command(&self, _: VmUid, command: String, _: Duration) -> Result<String, BackendError> {
        let _ = self.command_sender.lock().unwrap().send(command);
        let mut answers = self.answers.lock().unwrap();
        let answer = if answers.is_empty() { Err("AgentSilent") } else { answers.remove(0) };
        answer.map(str::to_owned).map_err(backend_error)
    }
    fn reboot_guest(&self, _: VmUid) -> Result<(), BackendError> {
        Ok(())
    }
    fn screenshot(&self, _: VmUid) -> Result<Vec<u8>, BackendError> {
        Ok(b"no picture".to_vec())
    }
    fn frozen_guests_dir(&self) -> Option<PathBuf> {
        Some(self.dir.join("frozen"))
    }
}

pub(crate) struct TestServer {
    trust: TestAuthority,
    address: SocketAddr,
    guests: Arc<FakeGuest>,
    received_commands: mpsc::UnboundedReceiver<String>,
    console_socket: PathBuf,
    stop: CancellationToken,
    dir: Arc<tempfile::TempDir>,
}

impl TestServer {
    pub(crate) async fn start() -> Self {
        Self::start_in_dir(Arc::new(tempfile::tempdir().unwrap())).await
    }

    async fn start_in_dir(dir: Arc<tempfile::TempDir>) -> Self {
        let (trust, below) = (TestAuthority::new(), dir.path().to_owned());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sockets, logs) = (below.join("sockets"), below.join("logs"));
        let consoles =
            Consoles::open(console::Options { sockets_dir: sockets, logs_dir: logs, log_size: 1 << 20 }).unwrap();
        let console = consoles.prepare(vm()).unwrap();
        let (sender, requests) = mpsc::unbounded_channel();
        let guests =
            Arc::new(FakeGuest { consoles, dir: below, answers: Mutex::default(), command_sender: Mutex::new(sender) });
        let stop = CancellationToken::new();
        let options = Options {
            host: "h1".into(),
            credentials: trust.credentials(Role::Host, "h1"),
            placement_of: Arc::new(|requests| (requests == vm()).then(placement)),
            guests: Arc::clone(&guests) as Arc<dyn GuestAccess>,
            metrics_page: berth_telemetry::Metrics::new("berth-hostd").into(),
            usage: None,
            storage: None,
            updates_dir: "/nonexistent".into(),
            agent: None,
            migrations: mpsc::channel(1).0,
        };
        tokio::spawn(serve(listener, options, stop.clone()));
        Self { trust, address, guests, received_commands: requests, console_socket: console, stop, dir }
    }

    /// Connects as the VM's QEMU, and waits until the daemon has read its first output.
    pub(crate) async fn connect_qemu(&self) -> UnixStream {
        let mut qemu = UnixStream::connect(&self.console_socket).unwrap();
        let mut watch = self.guests.consoles.of(vm()).unwrap().watch();
        let before = watch.borrow().end;
        qemu.write_all(b"hello\n").unwrap();
        watch.wait_for(|state| state.is_running && state.end == before + 6).await.unwrap();
        qemu
    }

    fn controller_credentials(&self) -> Credentials {
        self.trust.credentials(Role::Controller, "c1")
    }

    pub(crate) fn ticket(&self, right: Right, change: impl FnOnce(&mut Ticket)) -> Vec<u8> {
        let mut ticket = Ticket {
            vm_uid: vm().to_string(),
            epoch: 5,
            incarnation: 1,
            right,
            holder: "c1".into(),
            nonce: fresh_nonce().unwrap(),
            expires_at_ms: now().wall.as_millis() + 30_000,
        };
        change(&mut ticket);
        sign(&self.controller_credentials(), &ticket).unwrap()
    }

    async fn client(&self) -> HostAccessServiceClient<Channel> {
        HostAccessServiceClient::new(connect(self.address, &self.controller_credentials()).await)
    }

    pub(crate) async fn attach(&self, first: Input) -> Result<AttachedStream, Status> {
        let (typed, receiver) = mpsc::channel(16);
        typed.send(v1::HostAttachInput { input: Some(first) }).await.unwrap();
        let shown = self.client().await.attach(ReceiverStream::new(receiver)).await?.into_inner();
        Ok(AttachedStream { input_sender: typed, output: shown })
    }

    /// Opens a stream with a valid ticket.
    pub(crate) async fn attach_with_ticket(
        &self,
        right: Right,
        endpoint: Door,
        actor: &str,
    ) -> Result<AttachedStream, Status> {
        self.attach(open_input(self.ticket(right, |_| {}), endpoint, actor)).await
    }

    async fn attach_console(&self, endpoint: v1::ConsoleDoor) -> Result<AttachedStream, Status> {
        let right = if endpoint.read_only || endpoint.log { Right::ConsoleRead } else { Right::Console };
        self.attach_with_ticket(right, Door::Console(endpoint), "operator/ann").await
    }

    pub(crate) async fn attach_error(&self, first: Input) -> String {
        error_text(self.attach(first).await.err().expect("the request was accepted"))
    }

    async fn operate(&self, right: Right, operation: Operation) -> Result<v1::operate_response::Result, String> {
        let request = v1::HostOperateRequest {
            ticket: self.ticket(right, |_| {}),
            operation: Some(v1::Operation { operation: Some(operation) }),
            actor: "operator/ann".into(),
            within_ms: 0,
        };
        let answer = self.client().await.operate(request).await;
        answer.map(|answer| answer.into_inner().result.unwrap()).map_err(error_text)
    }
}

pub(crate) fn open_input(ticket: Vec<u8>, endpoint: Door, actor: &str) -> Input {
    Input::Open(v1::HostAttachOpen { ticket, door: Some(v1::Door { door: Some(endpoint) }), actor: actor.into() })
}

#[expect(clippy::needless_pass_by_value, reason = "it is what an error is mapped by")]
pub(crate) fn error_text(status: Status) -> String {
    let details = from_status(&status);
    format!("{}: {}", details.code.unwrap_or_default(), details.message)
}

pub(crate) struct AttachedStream {
    pub(crate) input_sender: mpsc::Sender<v1::HostAttachInput>,
    pub(crate) output: Streaming<v1::AttachOutput>,
}

impl AttachedStream {
    pub(crate) async fn send_data(&self, bytes: &[u8]) {
        self.send_input(Input::Data(bytes.to_vec())).await;
    }

    pub(crate) async fn finish(&self) {
        self.send_input(Input::Finished(v1::AttachFinished {})).await;
    }

    async fn send_input(&self, input: Input) {
        self.input_sender.send(v1::HostAttachInput { input: Some(input) }).await.unwrap();
    }

    pub(crate) async fn next(&mut self) -> Output {
        self.output.message().await.unwrap().unwrap().output.unwrap()
    }

    /// Expects this output, in any number of messages.
    async fn expect_output(&mut self, text: &str) {
        let mut received = Vec::new();
        while received.len() < text.len() {
            let Output::Data(bytes) = self.next().await else { panic!("expected output") };
            received.extend(bytes);
        }
        assert_eq!(String::from_utf8_lossy(&received), text);
    }

    pub(crate) async fn expect_opened(&mut self) -> v1::AttachOpened {
        let Output::Opened(opened) = self.next().await else { panic!("expected the first message to be Opened") };
        opened
    }

    pub(crate) async fn wait_for_end(&mut self) -> (Reason, String) {
        loop {
            if let Output::End(end) = self.next().await {
                return (end.reason(), end.message);
            }
        }
    }
}

async fn connect(address: SocketAddr, credentials: &Credentials) -> Channel {
    let config = credentials.client_config(ExpectedPeer::with_name(Role::Host, "h1"));
    let stream = berth_pki::connect(&address.to_string(), config, Duration::from_secs(10)).await.unwrap();
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_: http::Uri| {
        let stream = stream.take().unwrap();
        async move { Ok::<_, io::Error>(stream) }
    });
    Endpoint::from_static("http://host").connect_with_connector(connector).await.unwrap()
}

fn console_door() -> Door {
    Door::Console(v1::ConsoleDoor::default())
}

#[tokio::test(flavor = "multi_thread")]
async fn console_shows_history_and_is_bidirectional() {
    let port = TestServer::start().await;
    let early = port.attach_console(v1::ConsoleDoor::default()).await.err().map(error_text).unwrap();
    assert!(early.starts_with("BE-6005"), "{early}");
    let mut qemu = port.connect_qemu().await;
    let mut ann = port.attach_console(v1::ConsoleDoor::default()).await.unwrap();
    let opened = ann.expect_opened().await;
    assert_eq!((opened.vm.as_str(), opened.host.as_str(), opened.position), ("vm1", "h1", Some(0)));
    assert_eq!(ann.next().await, Output::Data(b"hello\n".to_vec()));
    ann.send_data(b"ls\n").await;
    let mut received = [0; 3];
    qemu.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"ls\n");

    // Other clients can read, but not write.
    let mut reader = port.attach_console(v1::ConsoleDoor { read_only: true, ..Default::default() }).await.unwrap();
    reader.expect_opened().await;
    reader.send_data(b"rm\n").await;
    qemu.write_all(b"files\n").unwrap();
    reader.expect_output("hello\nfiles\n").await;
    ann.expect_output("files\n").await;

    // A client can reconnect at its next byte, even if the host has not noticed the broken connection.
    let again = v1::ConsoleDoor { position: Some(3), host: "h1".into(), read_only: true, ..Default::default() };
    let mut again = port.attach_console(again).await.unwrap();
    assert_eq!(again.expect_opened().await.position, Some(3));
    again.expect_output("lo\nfiles\n").await;

    // One that follows a migration gets all output of this host, although it began with new output only.
    let start = v1::ConsoleStart::Now.into();
    let moved = v1::ConsoleDoor { start, position: Some(3), host: "h2".into(), read_only: true, ..Default::default() };
    assert_eq!(port.attach_console(moved).await.unwrap().expect_opened().await.position, Some(0));

    drop(qemu);
    assert_eq!(ann.wait_for_end().await.0, Reason::VmStopped);
    let start = v1::ConsoleStart::All.into();
    let mut log = port.attach_console(v1::ConsoleDoor { log: true, start, ..Default::default() }).await.unwrap();
    log.expect_opened().await;
    log.expect_output("hello\nfiles\n").await;
    assert_eq!(log.wait_for_end().await.0, Reason::Done);
}

#[tokio::test(flavor = "multi_thread")]
async fn second_writer_is_rejected_unless_it_takes_over() {
    let port = TestServer::start().await;
    let _qemu = port.connect_qemu().await;
    let mut ann = port.attach_console(v1::ConsoleDoor::default()).await.unwrap();
    ann.expect_opened().await;
    let bob =
        port.attach_with_ticket(Right::Console, console_door(), "operator/bob").await.err().map(error_text).unwrap();
    assert!(bob.starts_with("BE-6020: operator/ann has been writing"), "{bob}");
    let take_over = Door::Console(v1::ConsoleDoor { take_over: true, ..Default::default() });
    let mut bob = port.attach_with_ticket(Right::Console, take_over, "operator/bob").await.unwrap();
    bob.expect_opened().await;
    assert_eq!(ann.wait_for_end().await, (Reason::TakenOver, "operator/bob took the console over".into()));
    port.stop.cancel();
    assert_eq!(bob.wait_for_end().await.0, Reason::GoingAway);
}

#[tokio::test(flavor = "multi_thread")]
async fn discarded_console_output_is_reported_as_lost() {
    let port = TestServer::start().await;
    let mut qemu = port.connect_qemu().await;
    qemu.write_all(&vec![b'x'; 1 << 20]).unwrap();
    let mut watch = port.guests.consoles.of(vm()).unwrap().watch();
    watch.wait_for(|state| state.end == (1 << 20) + 6).await.unwrap();
    let mut ann = port
        .attach_console(v1::ConsoleDoor { position: Some(0), host: "h1".into(), ..Default::default() })
        .await
        .unwrap();
    assert_eq!(ann.expect_opened().await.position, Some(0));
    assert_eq!(ann.next().await, Output::Lost((1 << 20) + 6 - (64 << 10)));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tickets_are_rejected() {
    let port = TestServer::start().await;
    let _qemu = port.connect_qemu().await;
    let refusal = async |right, change: fn(&mut Ticket)| {
        port.attach_error(open_input(port.ticket(right, change), console_door(), "operator/eve")).await
    };
    let other_epoch = refusal(Right::Console, |ticket| ticket.epoch = 4).await;
    assert!(other_epoch.starts_with("BE-4004") && other_epoch.contains("host h1 is 1/5"), "{other_epoch}");
    let other_vm = refusal(Right::Console, |ticket| ticket.vm_uid = "vm2".into()).await;
    assert!(other_vm.contains("host h1 is none"), "{other_vm}");
    for change in [
        |ticket: &mut Ticket| ticket.incarnation = 2,
        |ticket: &mut Ticket| ticket.holder = "c2".into(),
        |ticket: &mut Ticket| ticket.expires_at_ms -= 60_000,
    ] {
        let message = refusal(Right::Console, change).await;
        assert!(message.starts_with("BE-4004"), "{message}");
    }
    for right in [Right::ConsoleRead, Right::Vnc, Right::Port, Right::Agent, Right::Exec, Right::Screenshot] {
        let message = refusal(right, |_| {}).await;
        assert!(message.starts_with("BE-4004") && message.contains("not for the console"), "{message}");
    }
    let exec = Operation::Exec(v1::ExecInGuest { path: "id".into(), ..Default::default() });
    let message = port.operate(Right::Agent, exec).await.unwrap_err();
    assert!(message.contains("it is for the guest agent and not for running programs"), "{message}");
    assert!(port.attach_error(Input::Data(b"root\n".to_vec())).await.starts_with("BE-4004"));
    assert!(port.attach_error(open_input(vec![1, 2, 3], console_door(), "")).await.starts_with("BE-4004"));
}

#[tokio::test(flavor = "multi_thread")]
async fn used_ticket_is_rejected() {
    let port = TestServer::start().await;
    let _qemu = port.connect_qemu().await;
    let ticket = port.ticket(Right::Console, |_| {});
    drop(port.attach(open_input(ticket.clone(), console_door(), "")).await.unwrap());
    let again = port.attach_error(open_input(ticket, console_door(), "")).await;
    assert!(again.contains("used before"), "{again}");
}

#[tokio::test]
async fn certificate_of_another_host_is_rejected() {
    let port = TestServer::start().await;
    let channel = connect(port.address, &port.trust.credentials(Role::Host, "x")).await;
    let refusal = HostAccessServiceClient::new(channel).operate(v1::HostOperateRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn vnc_stream_is_forwarded_until_both_sides_close() {
    let port = TestServer::start().await;
    let closed =
        port.attach_with_ticket(Right::Vnc, Door::Vnc(v1::VncDoor {}), "").await.err().map(error_text).unwrap();
    assert!(closed.starts_with("BE-6005"), "{closed}");
    let vnc = UnixListener::bind(port.dir.path().join("vnc")).unwrap();
    let mut client = port.attach_with_ticket(Right::Vnc, Door::Vnc(v1::VncDoor {}), "").await.unwrap();
    let mut qemu = vnc.accept().unwrap().0;
    client.expect_opened().await;
    qemu.write_all(b"RFB 003.008\n").unwrap();
    assert_eq!(client.next().await, Output::Data(b"RFB 003.008\n".to_vec()));
    client.send_data(b"RFB").await;
    client.finish().await;
    let mut received = Vec::new();
    qemu.read_to_end(&mut received).unwrap();
    assert_eq!(received, b"RFB", "the end of the input is forwarded");
    drop(qemu);
    assert_eq!(client.wait_for_end().await.0, Reason::Done);
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_program_is_started_at_most_once() {
    let mut port = TestServer::start().await;
    let exec = || Operation::Exec(v1::ExecInGuest { path: "id".into(), arguments: vec!["-u".into()], input: vec![] });
    let set_answers =
        |answers: &[Result<&'static str, &'static str>]| *port.guests.answers.lock().unwrap() = answers.to_vec();
    set_answers(&[
        Ok(r#"{"return":{"pid":7}}"#),
        Ok(r#"{"return":{"exited":false}}"#),
        Ok(r#"{"return":{"exited":true,"exitcode":0,"out-data":"MAo="}}"#),
    ]);
    let Ok(v1::operate_response::Result::Executed(done)) = port.operate(Right::Exec, exec()).await else {
        panic!("not done")
    };
    assert_eq!((done.exit_code, &done.output[..]), (Some(0), &b"0\n"[..]));
    for (answers, code) in [
        (&[Err("AgentSilent")][..], "BE-6021"),
        (&[Err("AgentRefused")], "BE-6022"),
        (&[Err("AgentLate")], "BE-6023"),
        (&[Ok(r#"{"return":{"pid":7}}"#), Err("AgentSilent")], "BE-6023"),
        (&[Ok("nonsense")], "BE-6023"),
    ] {
        set_answers(answers);
        let status = port.operate(Right::Exec, exec()).await.unwrap_err();
        assert!(status.starts_with(code), "{answers:?}: {status}");
    }
    let mut started = 0;
    while let Ok(command) = port.received_commands.try_recv() {
        started += usize::from(command.contains(r#""guest-exec""#));
    }
    assert_eq!(started, 6, "each program was started once");
    let screenshot = port.operate(Right::Screenshot, Operation::Screenshot(v1::TakeScreenshot {})).await.unwrap_err();
    assert!(screenshot.starts_with("BE-6022") && screenshot.contains("no valid image"), "{screenshot}");
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_guest_is_thawed_after_daemon_restart() {
    let mut port = TestServer::start().await;
    let freeze = |thaw_after_ms| Operation::Freeze(v1::FreezeGuest { thaw_after_ms });
    *port.guests.answers.lock().unwrap() = vec![Ok(r#"{"return":2}"#), Ok(r#"{"return":2}"#)];
    let frozen = port.operate(Right::Agent, freeze(1)).await.unwrap();
    assert_eq!(frozen, v1::operate_response::Result::Filesystems(v1::GuestFilesystems { count: 2 }));
    assert!(port.received_commands.recv().await.unwrap().contains("guest-fsfreeze-freeze"));
    assert!(port.received_commands.recv().await.unwrap().contains("guest-fsfreeze-thaw"));
    while !port.guests.answers.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }

    // After a thaw by the client there is no second one, and a rejected freeze needs none.
    *port.guests.answers.lock().unwrap() = vec![Ok(r#"{"return":2}"#), Ok(r#"{"return":2}"#), Err("AgentRefused")];
    port.operate(Right::Agent, freeze(600_000)).await.unwrap();
    let written = || std::fs::read_dir(port.dir.path().join("frozen")).unwrap().count();
    assert_eq!(written(), 1);
    port.operate(Right::Agent, Operation::Thaw(v1::ThawGuest {})).await.unwrap();
    assert_eq!(written(), 0);
    port.operate(Right::Agent, freeze(600_000)).await.unwrap_err();
    assert_eq!(written(), 0);

    // The daemon stops while a guest is frozen. The next one thaws the guest after the time limit.
    *port.guests.answers.lock().unwrap() = vec![Ok(r#"{"return":2}"#)];
    port.operate(Right::Agent, freeze(600_000)).await.unwrap();
    let dir = Arc::clone(&port.dir);
    drop(port);
    std::fs::write(dir.path().join("frozen/vm1"), "1").unwrap();
    let mut next = TestServer::start_in_dir(dir).await;
    assert!(next.received_commands.recv().await.unwrap().contains("guest-fsfreeze-thaw"));
}
