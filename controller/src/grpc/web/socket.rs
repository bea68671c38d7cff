//! `AccessService.Attach` over a websocket, because gRPC-Web has no stream from the client.
//!
//! The client's first message is its token as text: browsers can add no header, and an address may be logged. All others are
//! binary, one `AttachInput` or `AttachOutput` each. An error is sent as JSON text.

use std::time::{Duration, Instant};

use berth_model::{Actor, ActorRole};
use berth_pki::Token;
use berth_proto::status::from_status;
use berth_proto::v1;
use berth_proto::v1::attach_input::Input;
use futures::channel::mpsc;
use futures::{SinkExt as _, Stream, StreamExt as _};
use http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use prost::Message as _;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tonic::body::Body;
use tonic::{Code, Status};

use super::{Web, empty_response};
use crate::grpc::auth::{ConnectionInfo, EndsWithToken};
use crate::grpc::limits::{CallerKey, RESPONSE_TIMEOUT};
use crate::grpc::{access, error};

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// What a host accepts at once, and the bytes around it.
const MAX_MESSAGE_BYTES: usize = (64 << 10) + 16;
/// A slow guest slows the client down.
const MAX_QUEUED_INPUTS: usize = 4;
/// Time for each of the first two messages, and for the last ones.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pings keep proxies from closing an idle connection. A client that answers none is gone, and must free its console.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const MAX_SILENCE: Duration = Duration::from_secs(65);

impl Web {
    pub(super) fn upgrade(self, info: ConnectionInfo, mut request: Request<Body>) -> Response<Body> {
        let headers = request.headers();
        let is_websocket = headers.get(UPGRADE).is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let Some(key) = headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_websocket) else {
            return empty_response(StatusCode::UPGRADE_REQUIRED);
        };
        let mut response = empty_response(StatusCode::SWITCHING_PROTOCOLS);
        response.headers_mut().extend([
            (CONNECTION, HeaderValue::from_static("Upgrade")),
            (UPGRADE, HeaderValue::from_static("websocket")),
            (SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()).try_into().expect("base64 is a valid header")),
        ]);
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let Ok(connection) = upgrade.await else { return };
            let limit = Some(MAX_MESSAGE_BYTES);
            let config =
                WebSocketConfig::default().read_buffer_size(8 << 10).max_message_size(limit).max_frame_size(limit);
            let mut socket =
                WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;
            let outcome = Box::pin(self.attach(&info, &mut socket)).await;
            if let Err(refusal) = &outcome
                && matches!(refusal.code(), Code::Unauthenticated | Code::PermissionDenied | Code::ResourceExhausted)
            {
                self.record_refusal(&info, "AccessService/Attach", refusal);
            }
            drop(timeout(MESSAGE_TIMEOUT, close(socket, outcome)).await);
        });
        response
    }

    async fn attach(&self, info: &ConnectionInfo, socket: &mut Socket) -> Result<(), Status> {
        let Ok(Some(Ok(Message::Text(token)))) = timeout(MESSAGE_TIMEOUT, socket.next()).await else {
            return Err(error::no_certificate());
        };
        let token: Token = token.as_str().parse().map_err(|reason| error::invalid_token(&reason))?;
        let holder = self.authenticate(&token).await?;
        if let Err(connection) = &info.peer {
            connection.authorise();
            self.0.token_connections.record_token_use(connection, &token, Some(EndsWithToken));
        }
        let _permit = self.0.rate_limits.admit(&CallerKey::Token(token.secret_hash()), Instant::now())?;
        let first = match timeout(MESSAGE_TIMEOUT, socket.next()).await {
            Ok(Some(Ok(Message::Binary(bytes)))) => v1::AttachInput::decode(bytes).ok().and_then(|first| first.input),
            _ => None,
        };
        let Some(Input::Target(target)) = first else { return Err(error::missing("the target in the second message")) };
        let actor = Actor { role: ActorRole::Operator, name: holder.account.to_string() };
        let (input, typed) = mpsc::channel(MAX_QUEUED_INPUTS);
        let service = access::Service(self.0.context.clone());
        let opening = timeout(RESPONSE_TIMEOUT, service.open(actor, info.client_address.to_string(), target, typed));
        let output = opening.await.map_err(|_| Status::unavailable("the host did not respond in time"))??;
        tokio::select! {
            biased;
            status = self.clone().until_invalid(token) => Err(status),
            ended = relay(socket, input, output) => ended,
        }
    }
}

/// Passes messages in both directions until one side ends.
async fn relay(
    socket: &mut Socket,
    mut input: mpsc::Sender<Input>,
    mut output: impl Stream<Item = Result<v1::AttachOutput, Status>> + Unpin,
) -> Result<(), Status> {
    let (mut to_client, mut from_client) = socket.split();
    let to_guest = async {
        while let Ok(Some(Ok(message))) = timeout(MAX_SILENCE, from_client.next()).await {
            let Message::Binary(bytes) = message else { continue };
            let piece = v1::AttachInput::decode(bytes).ok().and_then(|piece| piece.input);
            // If the host takes no more, its last message says why.
            drop(input.send(piece.ok_or_else(|| error::missing("input"))?).await);
        }
        Ok(())
    };
    let from_guest = async {
        let mut pings = tokio::time::interval_at(tokio::time::Instant::now() + PING_INTERVAL, PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
                _ = pings.tick() => Message::Ping(bytes::Bytes::new()),
                next = output.next() => match next {
                    Some(piece) => Message::Binary(piece?.encode_to_vec().into()),
                    None => return Ok(()),
                },
            };
            if to_client.send(message).await.is_err() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        ended = to_guest => ended,
        ended = from_guest => ended,
    }
}

/// Sends the error, if there is one, and waits for the client to close too: unread input would reset the connection.
async fn close(mut socket: Socket, outcome: Result<(), Status>) {
    if let Err(status) = outcome {
        let error = from_status(&status);
        let text = serde_json::json!({
            "grpcCode": error.grpc_code as i32, "code": error.code, "message": error.message, "hint": error.hint,
        });
        drop(socket.send(Message::text(text.to_string())).await);
    }
    drop(socket.close(None).await);
    while let Some(Ok(_)) = socket.next().await {}
}
