//! A simulated leader: accepts hosts, sends the desired set, and acknowledges heartbeats and reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use berth_model::session::{DesiredEntry, Hello, Report, ToController, ToHost, VmReport, Welcome};
use berth_model::{ClusterId, HostUid, Incarnation, Millis, Revision, Term, VmUid};
use berth_pki::{AcceptLimits, Accepted, AllowedRoles, Credentials, Role};
use berth_proto::v1;
use berth_proto::v1::agent_service_server::{AgentService, AgentServiceServer};
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// What the leader has received from hosts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReceivedMessages {
    pub(crate) hello: Option<Hello>,
    /// Name and UID of every host that sent a Hello.
    pub(crate) hosts: BTreeSet<(String, HostUid)>,
    pub(crate) reports: Vec<Report>,
    pub(crate) vms: BTreeMap<VmUid, VmReport>,
}

pub(crate) struct Leader {
    pub(crate) address: String,
    state: Arc<LeaderState>,
    received: watch::Receiver<ReceivedMessages>,
    stop: CancellationToken,
}

struct LeaderState {
    desired_set: Mutex<Vec<DesiredEntry>>,
    may_start_for: Mutex<Millis>,
    session: Mutex<Option<mpsc::Sender<Result<v1::ToHost, Status>>>>,
    received: watch::Sender<ReceivedMessages>,
}

/// Adapts a connection to the gRPC server.
fn to_duplex_stream(mut peer: Accepted) -> DuplexStream {
    let (near, mut far) = tokio::io::duplex(64 << 10);
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut peer, &mut far).await });
    near
}

impl Leader {
    pub(crate) async fn start(credentials: &Credentials, set: Vec<DesiredEntry>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let acceptor = credentials.acceptor_config(AllowedRoles::only([Role::Host]));
        let incoming =
            berth_pki::accept(listener, acceptor, AcceptLimits::default()).map(|peer| peer.map(to_duplex_stream));
        let (sender, received) = watch::channel(ReceivedMessages::default());
        let shared = Arc::new(LeaderState {
            desired_set: Mutex::new(set),
            may_start_for: Mutex::new(Millis(10_000)),
            session: Mutex::new(None),
            received: sender,
        });
        let stop = CancellationToken::new();
        let service = AgentServiceServer::new(Service(Arc::clone(&shared), stop.clone()));
        let served = tonic::transport::Server::builder()
            .add_service(service)
            .serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned());
        tokio::spawn(served);
        Self { address, state: shared, received, stop }
    }

    pub(crate) fn set_start_lease(&self, span: Millis) {
        *self.state.may_start_for.lock().unwrap() = span;
    }

    /// Changes the desired set, and sends the change if there is a session.
    pub(crate) async fn set_desired_entry(&self, entry: DesiredEntry) {
        {
            let mut set = self.state.desired_set.lock().unwrap();
            set.retain(|candidate| candidate.vm() != entry.vm());
            set.push(entry.clone());
        }
        let session = self.state.session.lock().unwrap().clone();
        if let Some(session) = session {
            let delta = ToHost::DesiredDelta { revision: Revision(2), entries: vec![entry], forgotten: vec![] };
            session.send(Ok((&delta).into())).await.unwrap();
        }
    }

    /// Sends the addresses of the controllers in the current session.
    pub(crate) async fn send_controller_addresses(&self, addresses: &[&str]) {
        let word = ToHost::Controllers { addresses: addresses.iter().map(|address| (*address).to_owned()).collect() };
        let session = self.state.session.lock().unwrap().clone().unwrap();
        session.send(Ok((&word).into())).await.unwrap();
    }

    /// Waits until the received data meets a condition.
    pub(crate) async fn wait_until(
        &self,
        what: &str,
        holds: impl FnMut(&ReceivedMessages) -> bool,
    ) -> ReceivedMessages {
        let mut received = self.received.clone();
        let waited = tokio::time::timeout(Duration::from_secs(60), received.wait_for(holds)).await;
        let last = self.received.borrow().clone();
        waited.unwrap_or_else(|_| panic!("timeout while waiting for: {what}; received: {last:#?}")).unwrap().clone()
    }
}

impl Drop for Leader {
    fn drop(&mut self) {
        *self.state.session.lock().unwrap() = None;
        self.stop.cancel();
    }
}

struct Service(Arc<LeaderState>, CancellationToken);

impl AgentService for Service {
    type SessionStream = ReceiverStream<Result<v1::ToHost, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::ToController>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (sender, receiver) = mpsc::channel(64);
        let (shared, stop) = (Arc::clone(&self.0), self.1.clone());
        let mut words = request.into_inner();
        tokio::spawn(async move {
            let exchange = async {
                while let Ok(Some(word)) = words.message().await {
                    for answer in shared.handle_message(ToController::try_from(word).unwrap(), &sender) {
                        if sender.send(Ok((&answer).into())).await.is_err() {
                            return;
                        }
                    }
                }
            };
            tokio::select! {
                () = exchange => {}
                () = stop.cancelled() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

impl LeaderState {
    fn handle_message(&self, word: ToController, session: &mpsc::Sender<Result<v1::ToHost, Status>>) -> Vec<ToHost> {
        match word {
            ToController::Hello(hello) => {
                self.received.send_modify(|current| {
                    current.hosts.insert((hello.name.to_string(), hello.host));
                    current.hello = Some(hello);
                });
                *self.session.lock().unwrap() = Some(session.clone());
                let cluster: ClusterId = "lab".parse().unwrap();
                let welcome = Welcome {
                    cluster,
                    incarnation: Incarnation(1),
                    term: Term(1),
                    protocol: 1,
                    // Hosts give up after three missed heartbeats. That must be longer than the delays on a busy test
                    // machine.
                    heartbeat_every: Millis(1000),
                    overrides: None,
                };
                let entries = self.desired_set.lock().unwrap().clone();
                vec![ToHost::Welcome(welcome), ToHost::DesiredSet { revision: Revision(1), entries }]
            }
            ToController::Heartbeat { number } => {
                let may_start_for = *self.may_start_for.lock().unwrap();
                vec![ToHost::HeartbeatAck { number, may_start_for }]
            }
            ToController::Report(report) => {
                let number = report.number;
                self.received.send_modify(|current| {
                    if report.full {
                        current.vms.clear();
                    }
                    current.vms.extend(report.vms.iter().cloned());
                    current.reports.push(*report);
                });
                vec![ToHost::ReportAck { number }]
            }
        }
    }
}
