//! The generated messages, and connections with mutual TLS.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use berth_pki::{Credentials, ExpectedPeer, Role};
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};

/// Time limit to establish a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

#[expect(
    unreachable_pub,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    reason = "generated code; its documentation is in the .proto files"
)]
pub(crate) mod proto {
    pub(crate) mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    pub(crate) mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
    pub(crate) mod raft {
        tonic::include_proto!("berth.raft.v1");
    }
    pub(crate) mod counters {
        tonic::include_proto!("berth.bench.v1");
    }
}

/// Loads the credentials from a directory.
pub(crate) fn credentials(dir: &Path) -> Result<Credentials> {
    Credentials::load(dir).with_context(|| format!("cannot load the certificate in {}", dir.display()))
}

/// Creates a channel with one connection to a member. Members of all systems have the same kind of certificate. The channel
/// connects at its first use, and reconnects after a failure.
pub(crate) fn channel(address: &str, credentials: &Credentials) -> Channel {
    channel_with(&endpoint(), address, credentials)
}

/// The default settings of a channel.
pub(crate) fn endpoint() -> Endpoint {
    // The connector handles address and TLS; the origin only appears in the requests. Servers written in Go ignore the client's
    // certificate unless its scheme is https.
    Endpoint::from_static("http://member.bench.invalid").origin(Uri::from_static("https://member.bench.invalid"))
}

/// Like [`channel`], with other settings.
pub(crate) fn channel_with(endpoint: &Endpoint, address: &str, credentials: &Credentials) -> Channel {
    let config = credentials.client_config(ExpectedPeer::any(Role::Controller));
    let address = address.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let (address, config) = (address.clone(), Arc::clone(&config));
        async move { Ok::<_, io::Error>(TokioIo::new(berth_pki::connect(&address, config, CONNECT_WITHIN).await?)) }
    });
    endpoint.connect_with_connector_lazy(connector)
}
