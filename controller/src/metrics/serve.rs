//! Serves metrics on a port of their own.

use std::io;

use berth_pki::{Accepted, Role};
use berth_telemetry::MetricsPage;
use futures::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;

use crate::expiry::MemberCertificates;

/// Serves clients until the program stops.
pub(crate) async fn serve(
    page: MetricsPage,
    incoming: impl Stream<Item = io::Result<Accepted>> + Send + 'static,
    certificates: MemberCertificates,
    shutdown: CancellationToken,
) {
    let mut incoming = std::pin::pin!(incoming.take_until(shutdown.clone().cancelled_owned()));
    while let Some(accepted) = incoming.next().await {
        let Ok(accepted) = accepted else { continue };
        if accepted.peer.role() == Role::Scraper {
            certificates.record_scraper(accepted.validity);
        }
        tokio::spawn(page.clone().serve(accepted, shutdown.clone()));
    }
}
