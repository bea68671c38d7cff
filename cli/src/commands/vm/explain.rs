//! `berth vm explain`.

use berth_proto::v1;
use berth_view::VmView;
use berth_view::capacity::ExplanationView;
use berth_view::migration::ForecastView;

use super::super::{Session, require_field};
use super::service_client;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    let (consistency, project) = (session.consistency(), session.global.project.clone());
    let request = v1::ExplainVmRequest { consistency, project, name };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).explain_vm(request).await
        })
        .await?;
    let vm = VmView::from(require_field(answer.vm, "VM")?);
    let explanation = require_field(answer.explanation, "explanation")?;
    let mut view = ExplanationView::new(vm.metadata.name.clone(), vm.status.host, explanation, answer.revision);
    view.migration = answer.migration.map(|forecast| ForecastView::new(vm.metadata.name, forecast));
    session.print(&view, |style| render::capacity::explanation(&view, style))?;
    Ok(ExitStatus::Ok)
}
