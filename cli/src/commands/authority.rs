//! `berth authority`.

use berth_proto::v1;
use berth_view::AuthorityStatusView;

use super::token::service_client;
use super::{Session, WriteOptions, require_field};
use crate::args::token::AuthorityVerb;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Runs the command, and prints the resulting state of the authority.
pub(super) async fn run(mut session: Session<'_>, verb: AuthorityVerb) -> Result<ExitStatus, Failure> {
    let check = "berth authority show".to_owned();
    let answer = match verb {
        AuthorityVerb::Show => {
            let request = v1::GetAuthorityRequest { consistency: session.consistency() };
            let call = |channel, request| async move { service_client(channel).get_authority(request).await };
            session.client.call(&RequestKind::Read, request, call).await?
        }
        AuthorityVerb::Replace => {
            let WriteOptions { write, request_kind } = WriteOptions::new(None, None, None, check);
            let request = v1::ReplaceAuthorityRequest { write: Some(write) };
            let call = |channel, request| async move { service_client(channel).replace_authority(request).await };
            session.client.call(&request_kind, request, call).await?
        }
        AuthorityVerb::Reseal => {
            let WriteOptions { write, request_kind } = WriteOptions::new(None, None, None, check);
            let request = v1::ReplaceSealingKeyRequest { write: Some(write) };
            let call = |channel, request| async move { service_client(channel).replace_sealing_key(request).await };
            session.client.call(&request_kind, request, call).await?
        }
        AuthorityVerb::Retire { leave_behind } => {
            let WriteOptions { write, request_kind } = WriteOptions::new(None, None, None, check);
            let request = v1::RetireAuthorityRequest { write: Some(write), leave_behind };
            let call = |channel, request| async move { service_client(channel).retire_authority(request).await };
            session.client.call(&request_kind, request, call).await?
        }
    };
    let v1::AuthorityAnswer { authority, behind, revision: _, request_id: _ } = answer;
    let shown = AuthorityStatusView::new(require_field(authority, "authority")?, behind);
    session.print(&shown, |style| render::account::authority_status(&shown, style))?;
    Ok(ExitStatus::Ok)
}
