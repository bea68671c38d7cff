//! API service for the directories of networks: moves messages between a host and the [`DirectoryHub`].
//!
//! [`DirectoryHub`]: crate::directory_hub::DirectoryHub

use std::collections::BTreeMap;

use berth_control::leader::NewStream;
use berth_control::network::{AddressClaim, AnnouncementReport, HeldDirectory, HostReport};
use berth_model::network::PartDigests;
use berth_model::{Name, NetworkUid, Timestamp};
use berth_proto::convert::parse_field;
use berth_proto::{ConvertError, v1};
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Status, Streaming};

use super::host_stream::{HostStream, Outgoing};
use super::{ServiceContext, caller, error};

pub(super) struct Service(pub(super) ServiceContext);

/// Updates that may wait for a slow host: those of half a minute.
const MAX_WAITING_UPDATES: usize = 32;
/// What a host reports goes into the log, so it has limits.
const MAX_TEXT_CHARS: usize = 400;
const MAX_UNHEALTHY_ENDPOINTS: usize = 256;
/// Length of a key of WireGuard in Base64.
const KEY_CHARS: usize = 44;

fn parse_digests<T>(
    wire: &v1::DirectoryReport,
    pick: impl Fn(&v1::ProgrammedNetwork) -> T,
) -> Result<BTreeMap<NetworkUid, T>, ConvertError> {
    wire.networks
        .iter()
        .map(|network| Ok((parse_field(&network.network, "networks.network")?, pick(network))))
        .collect()
}

fn parse_report(wire: v1::DirectoryReport) -> Result<HostReport, ConvertError> {
    let rules_digests = parse_digests(&wire, |network| network.rules_digest)?;
    let v1::DirectoryReport { networks: _, problem, announcements, claims, public_key, bgp } = wire;
    let shortened = |text: String| berth_text::terminal::excerpt(&text, MAX_TEXT_CHARS);
    let announcement = |v1::AnnouncementReport { uid, problem, unhealthy_endpoints }| {
        let endpoints = unhealthy_endpoints.iter().take(MAX_UNHEALTHY_ENDPOINTS);
        let endpoints = endpoints.map(|address| parse_field(address, "announcements.unhealthy_endpoints"));
        let report = AnnouncementReport {
            problem: shortened(problem),
            unhealthy_endpoints: endpoints.collect::<Result<_, _>>()?,
        };
        Ok((parse_field(&uid, "announcements.uid")?, report))
    };
    let claim = |v1::AddressClaim { address, mac, at_ms }| {
        let (address, mac) = (parse_field(&address, "claims.address")?, parse_field(&mac, "claims.mac")?);
        Ok(AddressClaim { address, mac, at: Timestamp::from_millis(at_ms) })
    };
    if ![0, KEY_CHARS].contains(&public_key.len()) {
        return Err(ConvertError::new("public_key", "it is not a key"));
    }
    let mut bgp = berth_model::network::BgpReport::try_from(bgp.unwrap_or_default())?;
    for (_, _, problem) in &mut bgp.sessions {
        *problem = shortened(std::mem::take(problem));
    }
    Ok(HostReport {
        bgp,
        rules_digests,
        problem: shortened(problem),
        announcements: announcements.into_iter().map(announcement).collect::<Result<_, ConvertError>>()?,
        claims: claims.into_iter().map(claim).collect::<Result<_, ConvertError>>()?,
        public_key,
    })
}

impl HostStream for Service {
    const SERVICE: &str = v1::directory_service_server::SERVICE_NAME;
    const METHOD: &str = "SyncDirectories";
    const MAX_INCOMING_BYTES: usize = super::MAX_OPERATOR_REQUEST_BYTES;
    type Incoming = v1::DirectoryReport;

    async fn open(&self, request: Request<Streaming<v1::DirectoryReport>>) -> Result<Outgoing, Status> {
        let malformed = |problem: ConvertError| error::malformed(&problem);
        let host: Name =
            parse_field(&caller::actor(&request)?.name, "the name in the certificate").map_err(malformed)?;
        let (mut reports, hub) = (request.into_inner(), self.0.hosts.directories.clone());
        let first = reports.message().await?.ok_or_else(|| error::missing("the first report"))?;
        let held = parse_digests(&first, |network| HeldDirectory {
            digest: network.digest,
            parts: PartDigests(network.part_digests.clone()),
        })
        .map_err(malformed)?;
        let first = parse_report(first).map_err(malformed)?;
        // Only a leader empties the hub. A stream that ends makes the host try again.
        if !self.0.cluster_handle.leadership().is_leader {
            return Ok(futures::stream::empty().boxed());
        }
        let (queue, outgoing) = mpsc::channel(MAX_WAITING_UPDATES);
        hub.open(host.clone(), NewStream { held, queue }, first);
        let reading = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok(Some(report)) = reports.message().await {
                match parse_report(report) {
                    Ok(report) => hub.report(host.clone(), report),
                    Err(problem) => {
                        return tracing::warn!(host.name = %host, "invalid report about networks: {problem}");
                    }
                }
            }
        }));
        let outgoing = ReceiverStream::new(outgoing).then(async |(message, due)| {
            tokio::time::sleep_until(due).await;
            message
        });
        let outgoing = outgoing.take_until(reading).take_until(self.0.shutdown.clone().cancelled_owned());
        Ok(outgoing.boxed())
    }
}
