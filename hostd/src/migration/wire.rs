//! The messages between the two hosts of a migration: a length of four bytes, then protobuf.
//!
//! The source sends a [`Call`], and the target answers with a [`Reply`]. Each connection begins with [`Open`]. After the
//! reply to it, a connection for memory or disks carries only QEMU's bytes. Hosts of different releases meet here, so tags
//! never change.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// Maximum size of a message: a seed with all its user data, or the connections of a busy VM.
const MAX_MESSAGE_BYTES: u32 = 32 << 20;
/// The other host counts as unreachable after this time. TCP alone would need minutes.
pub(super) const SILENCE_LIMIT: Duration = Duration::from_secs(10);

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Purpose {
    Control = 0,
    Memory = 1,
    Disks = 2,
    /// A reply without an error is the target's promise.
    Promise = 3,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Open {
    #[prost(string, tag = "1")]
    pub(super) migration: String,
    #[prost(string, tag = "2")]
    pub(super) vm: String,
    #[prost(enumeration = "Purpose", tag = "3")]
    pub(super) purpose: i32,
}

/// The running domain, from libvirt's Begin. The reply has the cookie of Prepare.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Offer {
    #[prost(string, tag = "1")]
    pub(super) xml: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) cookie: Vec<u8>,
    /// As the guest has it. A new one would differ after a change of NICs.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub(super) seed: Option<Vec<u8>>,
    /// Whether the guest's spare PCI slots are on bridges, which its later starts must keep.
    #[prost(bool, tag = "4")]
    pub(super) has_bridges: bool,
    #[prost(bytes = "vec", optional, tag = "5")]
    pub(super) uefi_variables: Option<Vec<u8>>,
}

/// A [`berth_hoststorage::layers::Piece`] of the tree of a local disk.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LayerPiece {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) part: String,
    #[prost(uint64, tag = "3")]
    pub(super) offset: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) data: Vec<u8>,
    #[prost(uint64, tag = "5")]
    pub(super) size: u64,
}

/// The end of libvirt's Perform.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Performed {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) cookie: Vec<u8>,
    /// How long the guest is paused already. The target adds its own part, so no clocks are compared.
    #[prost(uint64, tag = "2")]
    pub(super) paused_for_ms: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Request {
    #[prost(message, tag = "1")]
    Open(Open),
    #[prost(message, tag = "2")]
    Offer(Offer),
    /// Shows that the link works.
    #[prost(message, tag = "3")]
    Ping(()),
    #[prost(message, tag = "4")]
    Performed(Performed),
    /// The guest's tracked connections, as JSON.
    #[prost(bytes, tag = "5")]
    Connections(Vec<u8>),
    /// Before the offer, for the volumes that the reply to [`Open`] lists as JSON.
    #[prost(message, tag = "6")]
    Layer(LayerPiece),
}

#[derive(Clone, PartialEq, Message)]
struct Call {
    #[prost(oneof = "Request", tags = "1, 2, 3, 4, 5, 6")]
    request: Option<Request>,
}

#[derive(Clone, PartialEq, Message)]
struct Reply {
    #[prost(string, optional, tag = "1")]
    error: Option<String>,
    #[prost(bytes = "vec", tag = "2")]
    cookie: Vec<u8>,
}

/// A connection between two hosts.
pub(super) trait Link: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Link for T {}

/// Sends a request, and returns the cookie of its reply.
pub(super) async fn call(link: &mut impl Link, request: Request, limit: Duration) -> Result<Vec<u8>> {
    let exchange = async {
        write(link, &Call { request: Some(request) }).await?;
        read::<Reply>(link).await
    };
    match within(limit, exchange).await? {
        Reply { error: Some(error), .. } => bail!(error),
        Reply { error: None, cookie } => Ok(cookie),
    }
}

pub(super) async fn receive(link: &mut impl Link) -> Result<Request> {
    within(SILENCE_LIMIT, read::<Call>(link)).await?.request.context("the request is unknown to this host")
}

/// Sends the result of a request to the source, and returns an error of either.
pub(super) async fn reply(link: &mut impl Link, result: Result<Vec<u8>>) -> Result<()> {
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    let cookie = result.as_ref().cloned().unwrap_or_default();
    let written = within(SILENCE_LIMIT, write(link, &Reply { error, cookie })).await;
    result.and(written)
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, work).await.ok().with_context(|| format!("the other host was silent for {} s", limit.as_secs()))?
}

async fn write(link: &mut impl Link, message: &impl Message) -> Result<()> {
    let mut frame = u32::try_from(message.encoded_len())?.to_be_bytes().to_vec();
    message.encode(&mut frame)?;
    link.write_all(&frame).await.context("the connection has ended")?;
    link.flush().await.context("the connection has ended")
}

async fn read<M: Message + Default>(link: &mut impl Link) -> Result<M> {
    let length = link.read_u32().await.ok().context("the connection has ended")?;
    ensure!(length <= MAX_MESSAGE_BYTES, "a message has {length} bytes, but at most {MAX_MESSAGE_BYTES} are allowed");
    // Grows with what really arrives, so a length alone takes no memory.
    let mut message = Vec::new();
    link.take(length.into()).read_to_end(&mut message).await.context("the connection has ended")?;
    ensure!(message.len() == length as usize, "the connection has ended");
    M::decode(&message[..]).context("a message is invalid")
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn source_gets_cookie_or_error_of_target() {
        let (mut source, mut target) = duplex(64);
        let serve = async {
            assert_eq!(receive(&mut target).await.unwrap(), Request::Ping(()));
            reply(&mut target, Ok(vec![7; 200])).await.unwrap();
            receive(&mut target).await.unwrap();
            reply(&mut target, Err(anyhow::anyhow!("no space"))).await.unwrap_err();
        };
        let ask = async {
            assert_eq!(call(&mut source, Request::Ping(()), SILENCE_LIMIT).await.unwrap(), vec![7; 200]);
            call(&mut source, Request::Ping(()), SILENCE_LIMIT).await.unwrap_err().to_string()
        };
        assert_eq!(tokio::join!(serve, ask).1, "no space");
    }

    #[tokio::test(start_paused = true)]
    async fn huge_cut_or_missing_message_is_an_error() {
        for (bytes, expected) in [
            (&[0xff; 4][..], "at most"),
            (&[0, 0, 0, 9, 1], "silent for 10 s"),
            (&[0, 0, 0, 2, 0x78, 1], "unknown to this host"),
        ] {
            let (mut source, mut target) = duplex(64);
            source.write_all(bytes).await.unwrap();
            let error = receive(&mut target).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
