//! Client for the API of one member, with any certificate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_pki::{ClientConfig, ConnectionProblem, Credentials, ExpectedPeer, Role};
use berth_proto::status::from_status;
use berth_proto::v1;
use berth_proto::v1::access_service_client::AccessServiceClient;
use berth_proto::v1::agent_service_client::AgentServiceClient;
use berth_proto::v1::cluster_service_client::ClusterServiceClient;
use berth_proto::v1::history_service_client::HistoryServiceClient;
use berth_proto::v1::host_service_client::HostServiceClient;
use berth_proto::v1::image_service_client::ImageServiceClient;
use berth_proto::v1::instance_type_service_client::InstanceTypeServiceClient;
use berth_proto::v1::pool_service_client::PoolServiceClient;
use berth_proto::v1::vm_service_client::VmServiceClient;
use berth_proto::v1::volume_service_client::VolumeServiceClient;
use berth_proto::v1::watch_vms_event::Event;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a response: longer than the deadlines of the servers.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The API of one member. It connects on the first call, and reconnects when the connection is lost.
#[derive(Clone, Debug)]
pub struct Api {
    /// Name of the member.
    pub member: String,
    channel: Channel,
    /// Token that [`crate::call_for_first_message`] sends.
    pub(crate) token: Option<String>,
}

/// A request that can be sent without naming its service and method.
#[expect(async_fn_in_trait, reason = "only these tests call it")]
pub trait ApiRequest: Clone {
    type Answer;
    async fn call(self, api: &Api) -> Result<Self::Answer, Status>;
}

macro_rules! calls {
    ($($request:ident, $service:ident, $method:ident, $answer:ident;)*) => {$(
        impl ApiRequest for v1::$request {
            type Answer = v1::$answer;
            async fn call(self, api: &Api) -> Result<v1::$answer, Status> {
                $service::new(api.channel.clone()).$method(self).await.map(tonic::Response::into_inner)
            }
        }
    )*};
}

calls! {
    CreateVmRequest, VmServiceClient, create_vm, VmAnswer;
    GetVmRequest, VmServiceClient, get_vm, VmAnswer;
    ListVmsRequest, VmServiceClient, list_vms, ListVmsResponse;
    UpdateVmRequest, VmServiceClient, update_vm, VmAnswer;
    StartVmRequest, VmServiceClient, start_vm, VmAnswer;
    StopVmRequest, VmServiceClient, stop_vm, VmAnswer;
    RestartVmRequest, VmServiceClient, restart_vm, VmAnswer;
    ResetVmRequest, VmServiceClient, reset_vm, VmAnswer;
    PauseVmRequest, VmServiceClient, pause_vm, VmAnswer;
    ResumeVmRequest, VmServiceClient, resume_vm, VmAnswer;
    DeleteVmRequest, VmServiceClient, delete_vm, VmAnswer;
    UpdateLabelsRequest, VmServiceClient, update_labels, VmAnswer;
    AttachDiskRequest, VmServiceClient, attach_disk, VmAnswer;
    DetachDiskRequest, VmServiceClient, detach_disk, VmAnswer;
    AttachNicRequest, VmServiceClient, attach_nic, VmAnswer;
    DetachNicRequest, VmServiceClient, detach_nic, VmAnswer;
    CreateVolumeRequest, VolumeServiceClient, create_volume, VolumeAnswer;
    ListVolumesRequest, VolumeServiceClient, list_volumes, ListVolumesResponse;
    DeleteVolumeRequest, VolumeServiceClient, delete_volume, VolumeAnswer;
    CreateImageRequest, ImageServiceClient, create_image, ImageAnswer;
    GetImageRequest, ImageServiceClient, get_image, ImageAnswer;
    DeleteImageRequest, ImageServiceClient, delete_image, ImageAnswer;
    ListInstanceTypesRequest, InstanceTypeServiceClient, list_instance_types, ListInstanceTypesResponse;
    ListHistoryRequest, HistoryServiceClient, list_history, ListHistoryResponse;
    ListHostsRequest, HostServiceClient, list_hosts, ListHostsResponse;
    GetHostRequest, HostServiceClient, get_host, HostAnswer;
    GetPoolRequest, PoolServiceClient, get_pool, PoolAnswer;
    GetStatusRequest, ClusterServiceClient, get_status, ClusterStatus;
}

impl Api {
    pub(crate) fn new(member: &str, address: SocketAddr, credentials: &Credentials) -> Self {
        Self::with_timeout(member, address, credentials, RESPONSE_TIMEOUT)
    }

    /// Like [`Self::new`], with another timeout for responses.
    pub(crate) fn with_timeout(member: &str, address: SocketAddr, credentials: &Credentials, answer: Duration) -> Self {
        Self::with_config(
            member,
            address,
            credentials.client_config(ExpectedPeer::with_name(Role::Controller, member)),
            None,
            answer,
        )
    }

    /// Like [`Self::new`], with any TLS configuration and an optional token.
    pub(crate) fn with_config(
        member: &str,
        address: SocketAddr,
        config: Arc<ClientConfig>,
        token: Option<String>,
        answer: Duration,
    ) -> Self {
        let connector = tower::service_fn(move |_: tonic::codegen::http::Uri| {
            let config = Arc::clone(&config);
            async move { berth_pki::connect(&address.to_string(), config, CONNECT_TIMEOUT).await.map(TokioIo::new) }
        });
        let endpoint = Endpoint::from_static("http://member.berth").timeout(answer);
        Self { member: member.to_owned(), channel: endpoint.connect_with_connector_lazy(connector), token }
    }

    /// The connection, for methods that have no [`ApiRequest`].
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub async fn send<C: ApiRequest>(&self, request: C) -> Result<C::Answer, Status> {
        request.call(self).await
    }

    /// Sends a request that must succeed.
    ///
    /// # Panics
    /// When it fails.
    pub async fn send_ok<C: ApiRequest>(&self, request: C) -> C::Answer {
        request.call(self).await.unwrap_or_else(|status| panic!("{} returned an error: {status}", self.member))
    }

    /// Status of the cluster, confirmed by the leader.
    pub async fn status(&self) -> Result<v1::ClusterStatus, Status> {
        self.send(v1::GetStatusRequest::default()).await
    }

    /// Revision of the cluster, confirmed by the leader.
    pub async fn revision(&self) -> u64 {
        self.send_ok(v1::GetStatusRequest::default()).await.revision
    }

    /// Revision of the latest change that a client requested, or 0. It shows whether a rejected request changed
    /// something. The revision of the cluster does not, because hosts report and controllers clean up at any time.
    pub async fn last_requested_revision(&self) -> u64 {
        let request = v1::ListHistoryRequest { limit: 500, ..v1::ListHistoryRequest::default() };
        let records = self.send_ok(request).await.records;
        records.into_iter().find(|record| !record.request_id.is_empty()).map_or(0, |record| record.revision)
    }

    /// Revision that this member has applied, without asking the leader.
    pub async fn local_revision(&self) -> Result<u64, Status> {
        let request =
            v1::ListVmsRequest { consistency: v1::Consistency::Stale.into(), ..v1::ListVmsRequest::default() };
        Ok(self.send(request).await?.revision)
    }

    /// Reads a VM in the default project.
    pub async fn vm(&self, name: &str) -> Result<v1::Vm, Status> {
        let answer = self.send(v1::GetVmRequest { name: name.to_owned(), ..v1::GetVmRequest::default() }).await?;
        Ok(answer.vm.expect("the response contains the VM"))
    }

    pub async fn host(&self, name: &str) -> Result<v1::Host, Status> {
        let answer = self.send(v1::GetHostRequest { name: name.to_owned(), ..v1::GetHostRequest::default() }).await?;
        Ok(answer.host.expect("the response contains the host"))
    }

    /// Watches the VMs of all projects.
    pub async fn watch_vms(&self, from_revision: Option<u64>) -> Result<Streaming<v1::WatchVmsEvent>, Status> {
        let request = v1::WatchVmsRequest { from_revision, ..v1::WatchVmsRequest::default() };
        VmServiceClient::new(self.channel()).watch_vms(request).await.map(tonic::Response::into_inner)
    }

    /// Sends a Hello as a host would, and returns the first message of the response.
    pub async fn send_hello(&self, hello: v1::Hello) -> Result<Option<v1::ToHost>, Status> {
        let word = v1::ToController { word: Some(v1::to_controller::Word::Hello(hello)) };
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        sender.send(word).await.expect("the receiver exists");
        let arguments = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let mut answers = AgentServiceClient::new(self.channel()).session(Request::new(arguments)).await?.into_inner();
        answers.message().await
    }

    /// Watches a VM until `expected` holds, which gets none if the VM does not exist; returns the VM and the time it
    /// took.
    ///
    /// # Panics
    /// When the time is over, with the last state of the VM.
    pub async fn wait_for_vm(
        &self,
        name: &str,
        what: &str,
        timeout: Duration,
        expected: impl Fn(Option<&v1::Vm>) -> bool,
    ) -> (Option<v1::Vm>, Duration) {
        let started = Instant::now();
        let mut last = None;
        let watching = async {
            loop {
                // A watch ends when its member stops; open it again.
                let Err(status) = self.watch_vm_until(name, &expected, &mut last).await else { return };
                last.get_or_insert_with(|| Err(status.to_string()));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let in_time = tokio::time::timeout(timeout, watching).await.is_ok();
        let limit = timeout.as_secs_f32();
        assert!(in_time, "timed out after {limit} s waiting until VM {name} {what}; last state: {last:#?}");
        (last.and_then(Result::ok).flatten(), started.elapsed())
    }

    /// Connects to the serial console of a VM and presses Enter from time to time, until the guest has written `text`;
    /// returns everything it wrote since.
    ///
    /// # Panics
    /// When the text does not appear in time.
    pub async fn wait_for_console_text(&self, name: &str, text: &str, timeout: Duration) -> String {
        let mut received = String::new();
        let mut trouble = None;
        let listening = async {
            loop {
                match self.read_console_until(name, text, &mut received).await {
                    Ok(()) => return,
                    // The VM is not running yet, or the connection was lost.
                    Err(status) => trouble = Some(status),
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        };
        let in_time = tokio::time::timeout(timeout, listening).await.is_ok();
        let limit = timeout.as_secs_f32();
        assert!(
            in_time,
            "timed out after {limit} s waiting for {text:?} on the console of {name}; last error: {trouble:?}; output:\n{received}"
        );
        received
    }

    async fn read_console_until(&self, name: &str, text: &str, received: &mut String) -> Result<(), Status> {
        let (typing, typed) = tokio::sync::mpsc::channel(8);
        let say = |input| v1::AttachInput { input: Some(input) };
        let start = v1::ConsoleStart::Now.into();
        let console = v1::ConsoleDoor { start, take_over: true, ..v1::ConsoleDoor::default() };
        let door = Some(v1::Door { door: Some(v1::door::Door::Console(console)) });
        let target = v1::AttachTarget { name: name.to_owned(), door, ..v1::AttachTarget::default() };
        typing.send(say(v1::attach_input::Input::Target(target))).await.expect("the receiver exists");
        let typed = tokio_stream::wrappers::ReceiverStream::new(typed);
        let mut shown = AccessServiceClient::new(self.channel()).attach(typed).await?.into_inner();
        let mut enter = tokio::time::interval(Duration::from_secs(2));
        loop {
            let output = tokio::select! {
                output = shown.message() => output?.and_then(|output| output.output),
                _ = enter.tick() => {
                    let _ = typing.send(say(v1::attach_input::Input::Data(b"\n".to_vec()))).await;
                    continue;
                }
            };
            match output {
                Some(v1::attach_output::Output::Data(data)) => received.push_str(&String::from_utf8_lossy(&data)),
                Some(
                    v1::attach_output::Output::Opened(_)
                    | v1::attach_output::Output::Lost(_)
                    | v1::attach_output::Output::Finished(_),
                ) => {}
                Some(v1::attach_output::Output::End(end)) => return Err(Status::unavailable(end.message)),
                None => return Err(Status::unavailable("the console stream ended without a reason")),
            }
            if received.contains(text) {
                return Ok(());
            }
        }
    }

    async fn watch_vm_until(
        &self,
        name: &str,
        expected: &impl Fn(Option<&v1::Vm>) -> bool,
        last: &mut Option<Result<Option<v1::Vm>, String>>,
    ) -> Result<(), Status> {
        let request = v1::WatchVmsRequest {
            project: "default".to_owned(),
            name: name.to_owned(),
            ..v1::WatchVmsRequest::default()
        };
        let mut events = VmServiceClient::new(self.channel()).watch_vms(request).await?.into_inner();
        let mut observed = None;
        let mut listed = false;
        loop {
            match events.message().await?.and_then(|event| event.event) {
                Some(Event::Added(vm) | Event::Modified(vm)) => observed = Some(vm),
                Some(Event::Deleted(_)) => observed = None,
                Some(Event::Bookmark(mark)) => listed |= mark.initial_list_done,
                None => return Err(Status::unavailable("the watch ended")),
            }
            *last = Some(Ok(observed.clone()));
            if listed && expected(observed.as_ref()) {
                return Ok(());
            }
        }
    }

    /// Waits until a VM is in this phase; returns the VM and the time it took.
    ///
    /// # Panics
    /// When the time is over.
    pub async fn wait_for_phase(&self, name: &str, phase: v1::VmPhase, timeout: Duration) -> (v1::Vm, Duration) {
        let is = |vm: Option<&v1::Vm>| {
            vm.and_then(|vm| vm.status.as_ref()).is_some_and(|status| status.phase == i32::from(phase))
        };
        let (vm, took) = self.wait_for_vm(name, &format!("is {}", phase.as_str_name()), timeout, is).await;
        (vm.expect("a VM with a phase exists"), took)
    }
}

/// The `BE-NNNN` code of an error, or the gRPC code if Berth did not set one.
pub fn error_code(status: &Status) -> String {
    from_status(status).code.unwrap_or_else(|| format!("no code, {:?}: {}", status.code(), status.message()))
}

/// Connects to a server of this role with these credentials, and returns why the connection was rejected.
///
/// # Panics
/// When it was accepted.
pub async fn connection_rejection(address: &str, server: Role, credentials: &Credentials) -> ConnectionProblem {
    match berth_pki::connect(address, credentials.client_config(ExpectedPeer::any(server)), CONNECT_TIMEOUT).await {
        Ok(_) => panic!("{address} accepted the certificate of {}", credentials.identity()),
        Err(error) => error.problem,
    }
}
