//! Reads, writes and watches ConfigMaps: as JSON in the Kubernetes API, or as values of etcd with the same bytes.
//!
//! Both use the same HTTP/2 client. Measured requests receive their whole response, but do not parse the objects in it.

use std::fmt::Write as _;

use anyhow::{Context, Result, bail, ensure};
use berth_rng::Rng;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use tonic::Streaming;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use crate::wire::proto::etcdserverpb::kv_client::KvClient;
use crate::wire::proto::etcdserverpb::watch_client::WatchClient;
use crate::wire::proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};

/// Size of the data in a ConfigMap, in bytes.
const DATA_BYTES: usize = 1024;
const JSON: &str = "application/json";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Kubernetes,
    /// The key of an object is its path in the Kubernetes API.
    Etcd,
}

/// A client with a single connection to the server.
pub(super) struct Client {
    channel: Channel,
    protocol: Protocol,
}

/// The stream of events of an open watch.
pub(super) enum Events {
    Kubernetes { body: Body, unread: BytesMut },
    Etcd(Box<Streaming<WatchResponse>>),
}

impl Client {
    pub(super) fn new(channel: Channel, protocol: Protocol) -> Self {
        Self { channel, protocol }
    }

    pub(super) async fn create_namespace(&self, name: &str) -> Result<()> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        match self.protocol {
            Protocol::Kubernetes => self.call(Method::POST, "/api/v1/namespaces", namespace.to_string()).await,
            Protocol::Etcd => Ok(()),
        }
    }

    pub(super) async fn create(&self, namespace: &str, number: usize) -> Result<()> {
        let object = config_map(number, 0);
        match self.protocol {
            Protocol::Kubernetes => self.call(Method::POST, &collection(namespace), object).await,
            Protocol::Etcd => self.put(path(namespace, number), object).await,
        }
    }

    /// Replaces an object without a precondition. Each `serial` gives other content.
    pub(super) async fn update(&self, namespace: &str, number: usize, serial: usize) -> Result<()> {
        let (path, object) = (path(namespace, number), config_map(number, serial));
        match self.protocol {
            Protocol::Kubernetes => self.call(Method::PUT, &path, object).await,
            Protocol::Etcd => self.put(path, object).await,
        }
    }

    pub(super) async fn get(&self, namespace: &str, number: usize) -> Result<()> {
        let path = path(namespace, number);
        match self.protocol {
            Protocol::Kubernetes => self.call(Method::GET, &path, String::new()).await,
            Protocol::Etcd => {
                let found = self.range(RangeRequest { key: path.clone().into(), ..RangeRequest::default() }).await?;
                ensure!(found == 1, "etcd has no key {path}");
                Ok(())
            }
        }
    }

    pub(super) async fn list(&self, namespace: &str, may_be_stale: bool) -> Result<()> {
        match self.protocol {
            Protocol::Kubernetes => {
                let query = if may_be_stale { "?resourceVersion=0" } else { "" };
                self.call(Method::GET, &(collection(namespace) + query), String::new()).await
            }
            Protocol::Etcd => self.range(RangeRequest { serializable: may_be_stale, ..all(namespace) }).await.map(drop),
        }
    }

    /// Number of objects in a list.
    pub(super) async fn count(&self, namespace: &str) -> Result<usize> {
        match self.protocol {
            Protocol::Kubernetes => {
                Ok(read_json(&self.channel, &collection(namespace)).await?["items"].as_array().map_or(0, Vec::len))
            }
            Protocol::Etcd => self.range(all(namespace)).await,
        }
    }

    /// Watches the changes from now on.
    pub(super) async fn watch(&self, namespace: &str) -> Result<Events> {
        match self.protocol {
            Protocol::Kubernetes => {
                let path = watch_path(&self.channel, &collection(namespace)).await?;
                Events::open(&self.channel, &path).await
            }
            Protocol::Etcd => {
                let RangeRequest { key, range_end, .. } = all(namespace);
                let request = WatchRequest { create_request: Some(WatchCreateRequest { key, range_end }) };
                let requests = stream::iter([request]).chain(stream::pending());
                let mut responses = WatchClient::new(self.channel.clone()).watch(requests).await?.into_inner();
                ensure!(responses.message().await?.is_some_and(|first| first.created), "etcd created no watch");
                Ok(Events::Etcd(Box::new(responses)))
            }
        }
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<()> {
        send(&self.channel, method, path, body).await?.collect().await?;
        Ok(())
    }

    async fn put(&self, key: String, value: String) -> Result<()> {
        KvClient::new(self.channel.clone()).put(PutRequest { key: key.into(), value: value.into() }).await?;
        Ok(())
    }

    /// Returns the number of values.
    async fn range(&self, request: RangeRequest) -> Result<usize> {
        Ok(KvClient::new(self.channel.clone()).range(request).await?.into_inner().kvs.len())
    }
}

impl Events {
    /// Opens a watch of the Kubernetes API.
    pub(super) async fn open(channel: &Channel, path: &str) -> Result<Self> {
        Ok(Self::Kubernetes { body: open(channel, path).await?, unread: BytesMut::new() })
    }

    /// The next event, or the value that it has set.
    pub(super) async fn next(&mut self) -> Result<Bytes> {
        loop {
            match self {
                Self::Kubernetes { body, unread } => {
                    if let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                        return Ok(unread.split_to(end + 1).freeze());
                    }
                    let frame = body.frame().await.context("the watch has ended")??;
                    unread.extend_from_slice(&frame.into_data().unwrap_or_default());
                }
                Self::Etcd(responses) => {
                    let mut response = responses.message().await?.context("the watch has ended")?;
                    if let Some(written) = response.events.pop().and_then(|event| event.kv) {
                        return Ok(written.value);
                    }
                }
            }
        }
    }
}

/// Sends a request of the Kubernetes API, and returns the body of a successful response.
async fn send(channel: &Channel, method: Method, path: &str, body: String) -> Result<Body> {
    let request = Request::builder().method(&method).uri(path).header(ACCEPT, JSON).header(CONTENT_TYPE, JSON);
    let request = request.body(Body::new(Full::new(Bytes::from(body))))?;
    let (head, body) = channel.clone().oneshot(request).await?.into_parts();
    if !head.status.is_success() {
        bail!("{method} {path}: {}: {}", head.status, String::from_utf8_lossy(&body.collect().await?.to_bytes()));
    }
    Ok(body)
}

pub(super) async fn open(channel: &Channel, path: &str) -> Result<Body> {
    send(channel, Method::GET, path, String::new()).await
}

async fn read_json(channel: &Channel, path: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&open(channel, path).await?.collect().await?.to_bytes())?)
}

/// Path and query of a watch that begins at the collection's current revision.
pub(super) async fn watch_path(channel: &Channel, collection: &str) -> Result<String> {
    let list = read_json(channel, &format!("{collection}?limit=1")).await?;
    let version = list["metadata"]["resourceVersion"].as_str().context("the list has no resourceVersion")?;
    Ok(format!("{collection}?watch=true&resourceVersion={version}"))
}

fn collection(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/configmaps")
}

fn name(number: usize) -> String {
    format!("map-{number:08}")
}

fn path(namespace: &str, number: usize) -> String {
    format!("{}/{}", collection(namespace), name(number))
}

/// The request for all keys of a namespace; `0` is the character after `/`.
fn all(namespace: &str) -> RangeRequest {
    let [key, range_end] = ["/", "0"].map(|last| (collection(namespace) + last).into());
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

fn marker(serial: usize) -> String {
    format!("serial-{serial}-")
}

/// Whether an event has the content of the update with this serial number.
pub(super) fn has_content(event: &[u8], serial: usize) -> bool {
    String::from_utf8_lossy(event).contains(&marker(serial))
}

fn config_map(number: usize, serial: usize) -> String {
    let (mut data, mut random) = (marker(serial), Rng::new((number as u64) << 32 | serial as u64));
    while data.len() < DATA_BYTES {
        write!(data, "{:016x}", random.next_u64()).expect("writing to a String cannot fail");
    }
    data.truncate(DATA_BYTES);
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name(number)}, "data": {"value": data}})
        .to_string()
}
