//! Consoles, screens and ports over websockets, with the subprotocol `plain.kubevirt.io`: bytes in binary messages.
//!
//! A connection can last for days, so the right to it is checked again at intervals, not only when it is opened.

use bytes::Bytes;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{SinkExt as _, StreamExt as _};
use http::HeaderValue;
use http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::Subject;
use super::guest::GuestEndpoint;
use crate::access::Access;
use crate::status::{Result, Status};
use crate::watch::CHECK_INTERVAL;
use crate::wire::request::{Call, Path};
use crate::wire::response::{self, Response};
use crate::{Api, Client};

const SUBPROTOCOL: &str = "plain.kubevirt.io";
/// Clients send a few kilobytes at a time.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// What a host accepts at once.
const MAX_INPUT_BYTES: usize = 64 << 10;
/// A slow guest slows the client down.
const MAX_QUEUED_INPUTS: usize = 4;

impl Api {
    pub(super) async fn connect(
        &self,
        call: &Call,
        path: &Path,
        subject: &Subject,
        access: Access,
        upgrade: Option<OnUpgrade>,
    ) -> Result<Response> {
        let devices = &subject.found.object["spec"]["domain"]["devices"];
        let endpoint = match path.rest.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["console"] if devices["autoattachSerialConsole"] == false => {
                return Err(Status::bad_request("No serial consoles are present."));
            }
            ["vnc"] if devices["autoattachGraphicsDevice"] == false => {
                return Err(Status::bad_request("No graphics devices are present."));
            }
            ["console"] => GuestEndpoint::Console,
            ["vnc"] => GuestEndpoint::Screen,
            ["portforward", port] | ["portforward", port, "tcp"] if let Ok(port @ 1..) = port.parse() => {
                GuestEndpoint::Port(port)
            }
            ["portforward", ..] => return Err(Status::bad_request("only TCP ports from 1 to 65535 can be forwarded")),
            _ => return Err(Status::no_such_path()),
        };
        // `virtctl console` waits for the boot as long as it gets 400.
        let has_ended = matches!(subject.found.object["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        let vm = subject
            .running()
            .map_err(|status| if has_ended { status } else { Status::bad_request("VMI is not running") })?;
        let key =
            call.headers.get(SEC_WEBSOCKET_KEY).filter(|_| call.header(&UPGRADE).eq_ignore_ascii_case("websocket"));
        let (key, upgrade) =
            key.zip(upgrade).ok_or_else(|| Status::bad_request("this needs a websocket, over HTTP/1.1"))?;
        let (sender, input) = mpsc::channel(MAX_QUEUED_INPUTS);
        let output = self.guests.attach(&call.client, &vm.meta, endpoint, input.boxed()).await?;
        let (api, client) = (self.clone(), call.client.clone());
        tokio::spawn(async move {
            if let Ok(connection) = upgrade.await {
                let config = WebSocketConfig::default()
                    .max_message_size(Some(MAX_MESSAGE_BYTES))
                    .max_frame_size(Some(MAX_MESSAGE_BYTES));
                let socket =
                    WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;
                api.relay(&client, &access, socket, sender, output).await;
            }
        });
        let mut response = response::empty(101);
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(
            SEC_WEBSOCKET_ACCEPT,
            derive_accept_key(key.as_bytes()).try_into().expect("base64 is a valid header"),
        );
        if call.header(&SEC_WEBSOCKET_PROTOCOL).split(',').any(|offered| offered.trim() == SUBPROTOCOL) {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(SUBPROTOCOL));
        }
        Ok(response)
    }

    /// Passes bytes in both directions until one side ends, or the client loses its right.
    async fn relay(
        &self,
        client: &Client,
        access: &Access,
        socket: WebSocketStream<TokioIo<Upgraded>>,
        mut input: mpsc::Sender<Bytes>,
        mut output: BoxStream<'static, Bytes>,
    ) {
        let (mut to_client, mut from_client) = socket.split();
        let to_guest = async move {
            while let Some(Ok(message)) = from_client.next().await {
                let Message::Binary(mut bytes) = message else { continue };
                while !bytes.is_empty() && input.send(bytes.split_to(bytes.len().min(MAX_INPUT_BYTES))).await.is_ok() {}
            }
            // The end of the input gives the guest time to get the rest of it, and to close the connection.
            drop(input);
            tokio::time::sleep(CHECK_INTERVAL).await;
        };
        let from_guest = async {
            // Pings keep proxies from closing an idle connection, and show when the client is gone.
            loop {
                let message = match tokio::time::timeout(CHECK_INTERVAL, output.next()).await {
                    Ok(Some(bytes)) => Message::Binary(bytes),
                    Ok(None) => return,
                    Err(_) => Message::Ping(Bytes::new()),
                };
                if to_client.send(message).await.is_err() {
                    return;
                }
            }
        };
        let revoked = async {
            while self.is_still_allowed(client, access) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = to_guest => {}
            () = from_guest => {}
            () = revoked => {}
        }
        let close = to_client.send(Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })));
        drop(tokio::time::timeout(CHECK_INTERVAL, close).await);
    }
}
