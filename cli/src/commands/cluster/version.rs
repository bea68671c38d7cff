//! `berth cluster raise-version`.

use berth_proto::v1;
use berth_proto::v1::cluster_service_client::ClusterServiceClient;
use serde::Serialize;

use super::super::Session;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ClusterVersionView {
    cluster_version: u32,
    previous_version: u32,
}

impl ClusterVersionView {
    fn text(&self) -> String {
        let Self { cluster_version, previous_version } = self;
        if cluster_version == previous_version {
            format!(
                "the cluster version is already {cluster_version}; all controllers must support a newer one first\n"
            )
        } else {
            format!("raised the cluster version to {cluster_version}; it was {previous_version}\n")
        }
    }
}

pub(super) async fn raise(mut session: Session<'_>, to: Option<u32>) -> Result<ExitStatus, Failure> {
    let request = v1::RaiseClusterVersionRequest { to: to.unwrap_or_default() };
    let request_kind = RequestKind::Idempotent { check_command: "berth cluster status".into() };
    let answer = session
        .client
        .call(&request_kind, request, |channel, request| async move {
            ClusterServiceClient::new(channel).raise_cluster_version(request).await
        })
        .await?;
    let v1::RaiseClusterVersionResponse { cluster_version, previous_version, warnings } = answer;
    session.print_warnings(&warnings);
    let raised = ClusterVersionView { cluster_version, previous_version };
    session.print(&raised, |_| raised.text())?;
    Ok(ExitStatus::Ok)
}
