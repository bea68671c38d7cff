//! Implements the trait `UpdatePort` of berth-control with gRPC.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use berth_control::update::{Delivery, Destination, Survey, SurveyedController, UpdatePort};
use berth_model::HostUid;
use berth_model::host::Host;
use berth_model::update::{ChannelIndex, System, UpdateFile, UpdateSpec};
use berth_proto::v1;
use berth_proto::v1::host_system_service_client::HostSystemServiceClient;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

use super::{ServiceContext, cluster, drain};
use crate::update_source;

const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Each is a TLS handshake.
const PARALLEL_READS: usize = 64;
/// Entries that a healthy member of a busy cluster may lack.
const MAX_LAG: u64 = 100;
/// Parts of a file that wait for a slower machine.
const QUEUE_LENGTH: usize = 2;

pub(crate) struct GrpcUpdatePort {
    context: ServiceContext,
    /// The directory for the update file. It is locked during a download, so that deliveries wait for that one.
    cache: Mutex<PathBuf>,
}

impl GrpcUpdatePort {
    pub(crate) fn new(context: ServiceContext) -> Self {
        Self { cache: Mutex::new(context.updates_dir.join("cache")), context }
    }

    async fn cached(&self, spec: &UpdateSpec, file: &UpdateFile) -> anyhow::Result<PathBuf> {
        update_source::fetch(spec, file, &self.cache.lock().await).await
    }

    async fn send(&self, spec: &UpdateSpec, Delivery { to, order, file }: Delivery) -> anyhow::Result<()> {
        let mut file = match file {
            Some(file) => Some(tokio::fs::File::open(self.cached(spec, &file).await?).await?),
            None => None,
        };
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let reading = async move {
            // If the machine has ended the call, its answer says why.
            while let Some(file) = file.as_mut().filter(|_| !sender.is_closed())
                && let Some(data) = update_source::read_part(file).await?
            {
                drop(sender.send(v1::OrderUpdateInput { data, order: None }).await);
            }
            drop(sender.send(v1::OrderUpdateInput { data: Vec::new(), order: Some(order.into()) }).await);
            anyhow::Ok(())
        };
        tokio::try_join!(reading, self.call(to, ReceiverStream::new(receiver))).map(drop)
    }

    async fn call(&self, to: Destination, parts: ReceiverStream<v1::OrderUpdateInput>) -> anyhow::Result<()> {
        let ServiceContext { peers, raft_handle, .. } = &self.context;
        let answer = match to {
            Destination::Host(host) => {
                let channel = peers.connect_host(&host.address, host.meta.name.as_str()).await?;
                HostSystemServiceClient::new(channel).order_update(parts).await
            }
            Destination::Controller(name) => {
                let found = raft_handle.status().members.into_iter().find(|one| one.member.name == name.as_str());
                let address = found.context("it is no member")?.member.api_addr;
                PeerServiceClient::new(peers.controller_channel(&address)).order_update(parts).await
            }
        };
        answer.map(drop).map_err(|status| anyhow::anyhow!("{}", status.message()))
    }
}

#[async_trait]
impl UpdatePort for GrpcUpdatePort {
    async fn read_index(&self, spec: &UpdateSpec) -> Result<ChannelIndex, String> {
        update_source::read_index(spec).await.map_err(|error| format!("{error:#}"))
    }

    async fn fetch(&self, spec: &UpdateSpec, file: &UpdateFile) -> Result<(), String> {
        self.cached(spec, file).await.map(drop).map_err(|error| format!("{error:#}"))
    }

    async fn survey(&self, hosts: Vec<Arc<Host>>) -> Survey {
        survey(&self.context, hosts).await
    }

    async fn deliver(&self, spec: &UpdateSpec, delivery: Delivery) -> Result<(), String> {
        let sending = timeout(Duration::from_millis(spec.machine_timeout.0), self.send(spec, delivery));
        let sent = sending.await.map_err(anyhow::Error::from).flatten();
        sent.map_err(|error| format!("it has not received the update: {error:#}"))
    }
}

/// The controllers come last, because their health must be the most recent.
pub(super) async fn survey(context: &ServiceContext, hosts: Vec<Arc<Host>>) -> Survey {
    let reads: Vec<_> = hosts.into_iter().map(|host| read_host(context, host)).collect();
    let answers: Vec<_> = futures::stream::iter(reads).buffer_unordered(PARALLEL_READS).collect().await;
    let (members, _) = cluster::query_members(context, &context.raft_handle.status()).await;
    let controllers = join_all(members.into_iter().map(|member| read_controller(context, member))).await;
    Survey { controllers, hosts: answers.into_iter().flatten().collect() }
}

async fn read_host(context: &ServiceContext, host: Arc<Host>) -> Option<(HostUid, System)> {
    let reading = async {
        let channel = context.peers.connect_host(&host.address, host.meta.name.as_str()).await.ok()?;
        HostSystemServiceClient::new(channel).read_system(v1::ReadSystemRequest {}).await.ok()
    };
    Some((host.uid(), timeout(READ_TIMEOUT, reading).await.ok()??.into_inner().into()))
}

async fn read_controller(context: &ServiceContext, mut member: v1::Member) -> SurveyedController {
    let mut client = PeerServiceClient::new(context.peers.controller_channel(&member.api_address));
    let answer = timeout(READ_TIMEOUT, client.read_system(v1::ReadSystemRequest {})).await;
    let is_leader = member.role() == v1::MemberRole::Leader;
    // Its API may answer while its log is cut off.
    let is_heard = member.silent_ms.is_some_and(|silent| u128::from(silent) < READ_TIMEOUT.as_millis());
    let follows = is_leader || is_heard && member.lag.is_some_and(|lag| lag < MAX_LAG);
    member.reachable &= follows && member.trouble.is_empty();
    let system = answer.ok().and_then(Result::ok).map(|answer| answer.into_inner().into());
    SurveyedController { has_vote: member.voter, is_leader, system, member: drain::to_voter(member) }
}
