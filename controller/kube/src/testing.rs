//! The API of a controller in memory.

use std::sync::Arc;

use async_trait::async_trait;
use berth_control::in_memory::TestController;
use berth_model::host::Host;
use berth_model::testing::operator_actor;
use berth_model::{Meta, Uid};
use berth_state::Cluster;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::status::Result;
use crate::{Api, Client, GuestCheck, GuestEndpoint, GuestInfo, GuestOperation, Guests, Journal, Response, Status};

#[derive(Debug)]
pub struct TestApi {
    pub api: Api,
    pub controller: TestController,
    /// The result of every probe.
    pub check_result: watch::Sender<Option<bool>>,
}

impl TestApi {
    pub fn new(cluster: &Cluster) -> Self {
        let journal = Journal::default();
        journal.reset(cluster);
        let recording = journal.clone();
        let controller = TestController::new(cluster, move |view, changes| recording.record(view, changes));
        let (check_result, results) = watch::channel(None);
        let api = Api::new(controller.control.clone(), journal, Arc::new(NoHosts(results)), CancellationToken::new());
        Self { api, controller, check_result }
    }

    /// A client with all rights, while the cluster has no accounts.
    pub fn operator() -> Client {
        Client::account(operator_actor(), "10.0.0.9:50000".into())
    }

    /// Sends a request that is written as `METHOD PATH [CONTENT-TYPE [ACCEPT]]`. None if that is no valid HTTP.
    pub async fn request(&self, client: Option<Client>, line: &str, body: &[u8]) -> Option<Response> {
        let mut words = line.split(' ');
        let request = Request::builder().method(words.next()?).uri(words.next()?);
        let request = request.header("Content-Type", words.next().unwrap_or("application/json"));
        let request = request.header("Accept", words.next().unwrap_or("application/json"));
        let request = request.header("Content-Length", body.len());
        let body = Full::new(Bytes::copy_from_slice(body)).map_err(|never| match never {}).boxed_unsync();
        Some(self.api.handle(client, request.body(body).ok()?).await)
    }
}

struct NoHosts(watch::Receiver<Option<bool>>);

#[async_trait]
impl Guests for NoHosts {
    async fn write_upload(&self, _: &Host, _: Uid, offset: u64, data: Vec<u8>) -> Result<u64> {
        Ok(offset + data.len() as u64)
    }

    async fn attach(
        &self,
        _: &Client,
        _: &Meta,
        _: GuestEndpoint,
        _: BoxStream<'static, Bytes>,
    ) -> Result<BoxStream<'static, Bytes>> {
        Err(Status::new(503, "no host is connected"))
    }

    async fn check(&self, _: &Meta, _: &GuestCheck, _: std::time::Duration) -> Option<bool> {
        *self.0.borrow()
    }

    async fn operate(&self, _: &Client, _: &Meta, _: GuestOperation) -> Result<GuestInfo> {
        Err(Status::new(503, "no host is connected"))
    }
}
