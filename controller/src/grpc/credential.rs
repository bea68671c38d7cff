//! API service for tokens, revocations, the certificate authority and the sealing key.

use berth_control::credentials::{self, CreateToken, PurposeRequest, TokenHolder};
use berth_control::reader::Reader;
use berth_control::{Answer, Caller, Consistency, lockout};
use berth_model::ActorRole;
use berth_model::access::Right;
use berth_pki::SealingKey;
use berth_proto::convert::{authority_to_wire, identity_from_wire, identity_to_wire, token_to_wire};
use berth_proto::v1;
use berth_proto::v1::create_token_request::Purpose;
use berth_proto::v1::credential_service_server::CredentialService;
use berth_state::{Cluster, Rejection};
use tonic::{Request, Response, Status};

use super::auth::ConnectionInfo;
use super::certificate::issue_error_status;
use super::{ServiceContext, caller, error, page};
use crate::authority::{self, OutdatedPeer};

pub(super) struct Service(pub(super) ServiceContext);

fn token_answer(caller: Caller, answer: &Answer, name: &str, request_id: String) -> Response<v1::TokenAnswer> {
    let reader = Reader::of(caller.actor, answer.view.clone());
    let token = answer.view.tokens.get(name).filter(|stored| credentials::may_read_token(&reader, &stored.purpose));
    let token = token.map(|stored| token_to_wire(stored));
    Response::new(v1::TokenAnswer { token, revision: answer.revision.0, request_id })
}

/// As many names as people want to read, and how many more there are.
fn first_names(names: &[String]) -> String {
    const MAX_NAMES: usize = 10;
    let rest = names.len().saturating_sub(MAX_NAMES);
    let listed = names.iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", ");
    if rest == 0 { listed } else { format!("{listed}, and {rest} more") }
}

async fn authority_answer(
    shared: &ServiceContext,
    view: &Cluster,
    request_id: String,
) -> Result<Response<v1::AuthorityAnswer>, Status> {
    let token = view.authority.as_ref().map(|token| authority_to_wire(token));
    let outdated_to_wire =
        |OutdatedPeer { peer, reason }| v1::Laggard { who: Some(identity_to_wire(peer.role, &peer.name)), why: reason };
    let behind = authority::outdated_peers(&shared.raft_handle, &shared.credentials, view)
        .await
        .into_iter()
        .map(outdated_to_wire)
        .collect();
    Ok(Response::new(v1::AuthorityAnswer { authority: token, behind, revision: view.revision.0, request_id }))
}

impl CredentialService for Service {
    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Result<Response<v1::ListTokensResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let page = page::OptionalPage::parse(request.page_size, &request.page_token, &request.text)?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let visible = view
            .tokens
            .values()
            .filter(|token| !token.purpose.is_for_web() && credentials::may_read_token(&reader, &token.purpose));
        let visible = visible.map(|token| (&token.meta, token_to_wire(token)));
        let (tokens, next_page_token) = page.take(visible.filter(|(meta, token)| {
            let holder = token.purpose.as_ref().and_then(|purpose| match purpose {
                v1::token::Purpose::Account(name) | v1::token::Purpose::Join(v1::IdentityRef { name, .. }) => {
                    name.parse().ok()
                }
            });
            page.wants(meta, holder.as_slice())
        }));
        Ok(Response::new(v1::ListTokensResponse { tokens, next_page_token, revision: view.revision.0 }))
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::TokenAnswer>, Status> {
        super::session::authorise_credential(&self.0, &request, &request.get_ref().confirmation).await?;
        let (caller, id, request) = caller::parse_write_request("CreateToken", request)?;
        let v1::CreateTokenRequest { write: _, name, hash, lasting_seconds, purpose, hosts, confirmation: _ } = request;
        let purpose = match purpose.ok_or_else(|| error::missing("purpose"))? {
            Purpose::Account(account) => PurposeRequest::Account(account),
            Purpose::Join(identity) => {
                let identity = identity_from_wire(identity, "join").map_err(|reason| error::malformed(&reason))?;
                match (hosts, identity.role, &*identity.name) {
                    (0 | 1, _, _) => PurposeRequest::Join(identity),
                    (count, ActorRole::Host, "") => PurposeRequest::JoinHosts(count),
                    _ => return Err(error::one_member_per_token()),
                }
            }
        };
        let requested = CreateToken { name: name.clone(), secret_hash: hash, lifetime_secs: lasting_seconds, purpose };
        let done = self.0.cluster_handle.create_token(&caller, &requested).await.map_err(error::status)?;
        Ok(token_answer(caller, &done, &name, id))
    }

    async fn delete_token(
        &self,
        request: Request<v1::DeleteTokenRequest>,
    ) -> Result<Response<v1::TokenAnswer>, Status> {
        if let Some(holder) = request.extensions().get::<TokenHolder>() {
            let (view, now) = (self.0.cluster_handle.applied_state(), crate::environment::now());
            lockout::check_token_deletion(&view, holder, &request.get_ref().name, now).map_err(error::status)?;
        }
        let (caller, id, request) = caller::parse_write_request("DeleteToken", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self.0.cluster_handle.delete_token(&caller, &target).await.map_err(error::status)?;
        Ok(token_answer(caller, &done, &request.name, id))
    }

    async fn end_certificates(
        &self,
        request: Request<v1::EndCertificatesRequest>,
    ) -> Result<Response<v1::EndCertificatesResponse>, Status> {
        let (caller, request_id, request) = caller::parse_write_request("EndCertificates", request)?;
        let peer = request.who.ok_or_else(|| error::missing("who"))?;
        let peer = identity_from_wire(peer, "who").map_err(|reason| error::malformed(&reason))?;
        let done = self.0.cluster_handle.revoke_certificates(&caller, &peer).await.map_err(error::status)?;
        Ok(Response::new(v1::EndCertificatesResponse { revision: done.revision.0, request_id }))
    }

    async fn get_authority(
        &self,
        request: Request<v1::GetAuthorityRequest>,
    ) -> Result<Response<v1::AuthorityAnswer>, Status> {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::ClusterRead).map_err(error::status)?;
        authority_answer(&self.0, view, String::new()).await
    }

    async fn replace_authority(
        &self,
        request: Request<v1::ReplaceAuthorityRequest>,
    ) -> Result<Response<v1::AuthorityAnswer>, Status> {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let (caller, id, _) = caller::parse_write_request("ReplaceAuthority", request)?;
        let view = self.0.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
        let (pem, former) = authority::create_successor(&self.0.cluster_handle, &view).map_err(issue_error_status)?;
        let replaced = self.0.cluster_handle.replace_authority(&caller, pem.cert_pem, pem.key_pem.as_bytes(), former);
        let done = replaced.await.map_err(error::status)?;
        tracing::info!(actor = %caller.actor, "replaced the certificate authority");
        authority_answer(&self.0, &done.view, id).await
    }

    async fn replace_sealing_key(
        &self,
        request: Request<v1::ReplaceSealingKeyRequest>,
    ) -> Result<Response<v1::AuthorityAnswer>, Status> {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let (caller, id, _) = caller::parse_write_request("ReplaceSealingKey", request)?;
        let key = SealingKey::generate().map_err(|reason| error::internal("cannot generate a sealing key", &reason))?;
        let text = key.to_text();
        let replaced = self.0.cluster_handle.replace_sealing_key(&caller, key.key_id(), text.as_bytes());
        let done = replaced.await.map_err(error::status)?;
        tracing::info!(actor = %caller.actor, key = key.key_id(), "replacing the sealing key");
        authority_answer(&self.0, &done.view, id).await
    }

    async fn retire_authority(
        &self,
        request: Request<v1::RetireAuthorityRequest>,
    ) -> Result<Response<v1::AuthorityAnswer>, Status> {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        let own = request.extensions().get::<ConnectionInfo>().and_then(|connection| connection.certificate.clone());
        let (caller, id, request) = caller::parse_write_request("RetireAuthority", request)?;
        let view = self.0.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
        let former = view.authority.as_ref().and_then(|authority| authority.former.as_ref());
        if own.zip(former).is_some_and(|(own, former)| own.is_issued_by(&former.certificate)) {
            let reason = "you would lose access yourself; run 'berth auth renew' first".into();
            return Err(error::status(Rejection::AuthorityUnchanged { reason }.into()));
        }
        let behind = authority::outdated_peers(&self.0.raft_handle, &self.0.credentials, &view).await;
        let stays = |peer: &&OutdatedPeer| !request.leave_behind || peer.peer.role == ActorRole::Controller;
        let names: Vec<_> =
            behind.iter().filter(stays).map(|peer| format!("{} ({})", peer.peer, peer.reason)).collect();
        if !names.is_empty() {
            let reason = format!("these would lose access: {}", first_names(&names));
            return Err(error::status(Rejection::AuthorityUnchanged { reason }.into()));
        }
        let done = self.0.cluster_handle.retire_authority(&caller).await.map_err(error::status)?;
        tracing::info!(actor = %caller.actor, "retired the former certificate authority");
        authority_answer(&self.0, &done.view, id).await
    }
}
