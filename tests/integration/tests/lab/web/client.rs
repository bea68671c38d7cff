//! Sends the requests of the console's page, each on a connection of its own.

use std::sync::Arc;
use std::time::Duration;

use berth_integration::World;
use berth_pki::ClientConfig;
use berth_proto::v1;
use berth_proto::v1::open_session_request::Proof;
use bytes::Bytes;
use futures::{Sink, SinkExt as _, Stream};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Page {
    address: String,
    tls: Arc<ClientConfig>,
    /// Where the page was loaded from.
    pub(crate) origin: String,
    pub(crate) token: String,
}

/// The secret of a new session.
pub(crate) fn secret(number: u8) -> String {
    format!("{number:040x}")
}

impl Page {
    pub(crate) fn of(world: &World, controller: &str) -> Self {
        let address = world.lab().member(controller).unwrap().api_address().to_string();
        let mut tls = berth_pki::pinned_client_config(world.lab().authority().unwrap().fingerprint());
        Arc::make_mut(&mut tls).alpn_protocols = vec![b"http/1.1".to_vec()];
        Self { origin: format!("https://{address}"), address, tls, token: String::new() }
    }

    /// The same page, when it calls another controller.
    pub(super) fn calling(&self, world: &World, controller: &str) -> Self {
        Self { address: Self::of(world, controller).address, ..self.clone() }
    }

    pub(super) fn on_origin(&self, origin: &str) -> Self {
        Self { origin: origin.to_owned(), ..self.clone() }
    }

    pub(super) async fn send(
        &self,
        method: &str,
        path: &str,
        header: (&str, &str),
        body: Vec<u8>,
    ) -> Response<Incoming> {
        let stream = berth_pki::connect(&self.address, self.tls.clone(), TIMEOUT).await.unwrap();
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let mut request = Request::builder().method(method).uri(path).header(header.0, header.1);
        request = request.header("host", &self.address).header("origin", &self.origin);
        if !self.token.is_empty() {
            request = request.header("authorization", format!("Bearer {}", self.token));
        }
        sender.send_request(request.body(Full::<Bytes>::from(body)).unwrap()).await.unwrap()
    }

    pub(super) async fn start_call(&self, method: &str, request: &impl prost::Message) -> Response<Incoming> {
        let message = request.encode_to_vec();
        let body = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
        self.send("POST", &format!("/berth.v1.{method}"), ("content-type", "application/grpc-web+proto"), body).await
    }

    /// The response, or the error code.
    pub(crate) async fn call<A: prost::Message + Default>(
        &self,
        method: &str,
        request: &impl prost::Message,
    ) -> Result<A, String> {
        let response = self.start_call(method, request).await;
        if let Some(code) = response.headers().get("berth-code") {
            return Err(code.to_str().unwrap().to_owned());
        }
        let body = response.collect().await.unwrap().to_bytes();
        let length = u32::from_be_bytes(body[1..5].try_into().unwrap()) as usize;
        let (message, trailers) = body[5..].split_at(length);
        assert!(String::from_utf8_lossy(trailers).contains("grpc-status:0"), "{body:?}");
        Ok(A::decode(message).unwrap())
    }

    pub(crate) async fn log_in(&self, secret: String, proof: Proof) -> Result<Self, String> {
        let request = v1::OpenSessionRequest { secret, proof: Some(proof), confirmation: String::new() };
        let opened: v1::OpenSessionResponse = self.call("LoginService/OpenSession", &request).await?;
        Ok(Self { token: opened.token, ..self.clone() })
    }

    pub(crate) async fn who(&self) -> Result<String, String> {
        let answer = self.call("AccountService/WhoAmI", &v1::WhoAmIRequest::default()).await;
        answer.map(|answer: v1::WhoAmIResponse| answer.actor)
    }

    /// Asks for the screen of a VM.
    pub(super) async fn attach(
        &self,
        vm: &str,
    ) -> Result<impl Stream<Item = Result<Message, Error>> + Sink<Message, Error = Error> + Unpin + use<>, Box<Error>>
    {
        let mut request = format!("wss://{}/attach", self.address).into_client_request().unwrap();
        request.headers_mut().insert("origin", self.origin.parse().unwrap());
        let stream = berth_pki::connect(&self.address, self.tls.clone(), TIMEOUT).await.unwrap();
        let (mut socket, _) = Box::pin(tokio_tungstenite::client_async(request, stream)).await?;
        let door = Some(v1::Door { door: Some(v1::door::Door::Vnc(v1::VncDoor {})) });
        let target = v1::attach_input::Input::Target(v1::AttachTarget { name: vm.into(), door, ..Default::default() });
        socket.send(Message::text(&self.token)).await?;
        socket.send(Message::binary(v1::AttachInput { input: Some(target) }.encode_to_vec())).await?;
        Ok(socket)
    }
}
