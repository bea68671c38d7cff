//! `berth capacity` and `berth proposals`.

use crate::client::Channel;
use berth_proto::v1;
use berth_proto::v1::placement_service_client::PlacementServiceClient;
use berth_view::ListView;
use berth_view::capacity::{CapacityView, ProposalView, SurvivalView};

use super::Session;
use crate::args::Output;
use crate::args::catalog::Capacity;
use crate::client::{MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) fn service_client(channel: Channel) -> PlacementServiceClient<Channel> {
    PlacementServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn show_capacity(mut session: Session<'_>, args: Capacity) -> Result<ExitStatus, Failure> {
    let Capacity { survives, host, instancetype, cpus, memory, image, labels, placement } = args;
    if survives && !(placement.specified_fields().is_empty() && labels.is_empty()) {
        return Err(Failure::usage(
            "--survives checks the existing VMs, so it cannot be combined with options that describe other VMs",
        )
        .hint("remove --label and the placement options"));
    }
    if survives {
        return show_survival(session, host.unwrap_or_default()).await;
    }
    let mut spec = v1::VmSpec {
        instance_type: instancetype.unwrap_or_default(),
        cpus,
        memory_bytes: memory.map(|memory| memory.0),
        image: image.unwrap_or_default(),
        ..v1::VmSpec::default()
    };
    placement.put_into(&mut spec);
    let request = v1::GetCapacityRequest {
        consistency: session.consistency(),
        spec: Some(spec),
        project: session.global.project.clone(),
        labels: labels.into_iter().collect(),
    };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).get_capacity(request).await
        })
        .await?;
    let view = CapacityView::from(answer);
    session.print(&view, |style| render::capacity::capacity(&view, style))?;
    Ok(ExitStatus::Ok)
}

async fn show_survival(mut session: Session<'_>, host: String) -> Result<ExitStatus, Failure> {
    let request = v1::GetSurvivalRequest { consistency: session.consistency(), host };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).get_survival(request).await
        })
        .await?;
    let view = SurvivalView::from(answer);
    session.print(&view, |style| render::capacity::survival(&view, style))?;
    Ok(if view.survives { ExitStatus::Ok } else { ExitStatus::Failed })
}

pub(super) async fn list_proposals(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let request = v1::ListProposalsRequest { consistency: session.consistency() };
    let answer = session
        .client
        .call(&RequestKind::Read, request, |channel, request| async move {
            service_client(channel).list_proposals(request).await
        })
        .await?;
    let moves: Vec<_> = answer.proposals.into_iter().map(ProposalView::from).collect();
    if moves.is_empty() && session.global.output == Output::Table {
        session.printer.print_note(render::capacity::NO_PROPOSALS);
    }
    let list = ListView::new("Proposal", answer.revision, moves);
    session.print(&list, |style| render::capacity::proposals(&list.items, style))?;
    Ok(ExitStatus::Ok)
}
