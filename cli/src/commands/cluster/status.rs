//! `berth cluster status`.

use berth_proto::v1;
use berth_view::ClusterView;

use super::super::Session;
use super::fetch_status;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::settings::Settings;

/// Always accepts stale data, because this command must also work without a leader.
pub(super) async fn run(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let pin = Settings::load(&session.global)?.ca_fingerprint()?;
    let cluster = ClusterView::new(fetch_status(&mut session, v1::Consistency::Stale).await?, pin);
    session.print(&cluster, |style| render::cluster::status(&cluster, style))?;
    Ok(ExitStatus::Ok)
}
