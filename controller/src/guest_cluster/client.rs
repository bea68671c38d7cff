//! One connection with HTTPS and JSON to a server in a node.
//!
//! The server belongs to a user, so the size of its answers is limited, and its texts are cleaned before anyone reads them.

use std::sync::Arc;

use berth_model::VmUid;
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio_rustls::TlsConnector;

use super::{Infrastructure, console};

/// Kubernetes stores objects of up to 1.5 MiB, but Nodes and pods have some 10 KiB.
const MAX_ANSWER_BYTES: usize = 8 << 20;
const PAGE_ITEMS: usize = 50;
/// Several times as many Nodes as a cluster can have, and pods as a node can.
const MAX_PAGES: usize = 20;

#[derive(Clone, Copy)]
pub(super) struct Server {
    /// How error messages name this server.
    pub(super) title: &'static str,
    /// One of the names that kubeadm writes into its certificate.
    pub(super) name: &'static str,
    pub(super) port: u16,
}

pub(super) struct Client {
    server: Server,
    sender: SendRequest<Full<Bytes>>,
}

pub(super) struct Answer {
    pub(super) status: StatusCode,
    /// Null if it is no JSON.
    pub(super) body: Value,
}

impl Answer {
    /// The body of a success, or none if the object does not exist.
    pub(super) fn found(self) -> Result<Option<Value>, String> {
        if self.status == StatusCode::NOT_FOUND { Ok(None) } else { self.success().map(Some) }
    }

    pub(super) fn success(self) -> Result<Value, String> {
        if self.status.is_success() {
            return Ok(self.body);
        }
        Err(format!("the control plane answers {}: {}", self.status.as_u16(), text(&self.body["message"])))
    }
}

impl Client {
    pub(super) async fn connect(
        infrastructure: &dyn Infrastructure,
        vm: VmUid,
        server: Server,
        config: Arc<ClientConfig>,
    ) -> Result<Self, String> {
        let title = server.title;
        let stream = infrastructure.connect(vm, server.port).await;
        let stream = stream.map_err(|reason| format!("{title} cannot be reached: {reason}"))?;
        let name = ServerName::try_from(server.name).expect("the names of servers are constants");
        let stream = TlsConnector::from(config).connect(name, stream).await.map_err(|error| {
            match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                // The details contain the current time.
                Some(rustls::Error::InvalidCertificate(_)) => {
                    format!("{title} has no valid certificate of this cluster")
                }
                _ => broken(server, &error),
            }
        })?;
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| broken(server, &error))?;
        // It ends with the sender, which also gets its errors.
        tokio::spawn(connection);
        Ok(Self { server, sender })
    }

    pub(super) async fn get(&mut self, path: &str) -> Result<Option<Value>, String> {
        self.send(Method::GET, path, "application/json", None).await?.found()
    }

    /// Lists page by page, and keeps of each item what `keep` returns. `query` is empty or ends with `&`.
    pub(super) async fn list<T>(
        &mut self,
        path: &str,
        query: &str,
        mut keep: impl FnMut(&Value) -> Option<T>,
    ) -> Result<Vec<T>, String> {
        let (mut kept, mut next) = (Vec::new(), String::new());
        for _ in 0..MAX_PAGES {
            let page = self.get(&format!("{path}?{query}limit={PAGE_ITEMS}&continue={next}")).await?;
            let page = page.ok_or("the API server is starting")?;
            kept.extend(items(&page["items"]).iter().take(PAGE_ITEMS).filter_map(&mut keep));
            next = segment(page["metadata"]["continue"].as_str().unwrap_or_default());
            if next.is_empty() {
                return Ok(kept);
            }
        }
        Err(format!("the cluster has more than {} objects in {path}", MAX_PAGES * PAGE_ITEMS))
    }

    pub(super) async fn post(&mut self, path: &str, body: &Value) -> Result<Answer, String> {
        self.send(Method::POST, path, "application/json", Some(body)).await
    }

    /// Succeeds also if there is no such object.
    pub(super) async fn delete(&mut self, path: &str) -> Result<(), String> {
        self.send(Method::DELETE, path, "application/json", None).await?.found().map(drop)
    }

    /// Changes the named fields. Returns the object, or none if it does not exist.
    pub(super) async fn patch(&mut self, path: &str, fields: &Value) -> Result<Option<Value>, String> {
        self.send(Method::PATCH, path, "application/strategic-merge-patch+json", Some(fields)).await?.found()
    }

    /// Creates or changes an object, as `kubectl apply --server-side --force-conflicts` does.
    pub(super) async fn apply(&mut self, path: &str, object: &Value) -> Result<Answer, String> {
        let path = format!("{path}?fieldManager=berth&force=true");
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", Some(object)).await
    }

    /// For an answer of any length that has one message in each line.
    pub(super) async fn post_for_stream(mut self, path: &str) -> Result<Messages, String> {
        let response = self.request(Method::POST, path, "application/json", Some(&json!({}))).await?;
        Ok(Messages { body: response.into_body(), buffer: Vec::new(), client: self })
    }

    async fn send(&mut self, method: Method, path: &str, kind: &str, body: Option<&Value>) -> Result<Answer, String> {
        let (head, body) = self.request(method, path, kind, body).await?.into_parts();
        let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await.map_err(|error| broken(self.server, &error))?;
        Ok(Answer { status: head.status, body: serde_json::from_slice(&body.to_bytes()).unwrap_or_default() })
    }

    async fn request(
        &mut self,
        method: Method,
        path: &str,
        kind: &str,
        body: Option<&Value>,
    ) -> Result<Response<Incoming>, String> {
        let server = self.server;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, server.name)
            .header(USER_AGENT, "berth")
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, kind)
            .body(Full::from(body.map_or_default(Value::to_string)))
            .map_err(|error| format!("a request for {} is invalid: {error}", server.title))?;
        self.sender.ready().await.map_err(|error| broken(server, &error))?;
        self.sender.send_request(request).await.map_err(|error| broken(server, &error))
    }
}

pub(super) struct Messages {
    client: Client,
    body: Incoming,
    buffer: Vec<u8>,
}

impl Messages {
    /// None at the end. A line that is no JSON is null.
    pub(super) async fn next(&mut self) -> Result<Option<Value>, String> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=searched + at).collect();
                return Ok(Some(serde_json::from_slice(&line).unwrap_or_default()));
            }
            searched = self.buffer.len();
            if searched > MAX_ANSWER_BYTES {
                return Err(broken(self.client.server, &"a message is too long"));
            }
            match self.body.frame().await.transpose().map_err(|error| broken(self.client.server, &error))? {
                Some(frame) => self.buffer.extend(frame.into_data().unwrap_or_default()),
                None if self.buffer.is_empty() => return Ok(None),
                None => self.buffer.push(b'\n'),
            }
        }
    }
}

fn broken(server: Server, error: &dyn std::fmt::Display) -> String {
    format!("the connection to {} has failed: {error}", server.title)
}

/// The elements of a list; none of anything else.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// A string of the server, fit to be stored and shown.
pub(super) fn text(value: &Value) -> String {
    console::clean(value.as_str().unwrap_or_default())
}

/// Text as one part of a path or a query.
pub(super) fn segment(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}
