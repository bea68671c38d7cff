//! API service for accounts and roles.

use std::sync::Arc;

use berth_control::admit::{self, CreateAccount, GrantRequest, Target, UpdateAccount};
use berth_control::reader::Reader;
use berth_control::{Answer, Caller};
use berth_model::Name;
use berth_model::access::{Account, BUILT_IN_ROLES, Right};
use berth_proto::convert::{account_to_wire, built_in_role_to_wire, grant_to_wire, role_to_wire};
use berth_proto::v1;
use berth_proto::v1::account_service_server::AccountService;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, page};

pub(super) struct Service(pub(super) ServiceContext);

fn grants_from_wire(grants: Vec<v1::Grant>) -> Vec<GrantRequest> {
    grants.into_iter().map(|v1::Grant { role, project }| GrantRequest { role, project }).collect()
}

fn account_answer(caller: Caller, answer: &Answer, target: &Target, request_id: String) -> Response<v1::AccountAnswer> {
    let reader = Reader::of(caller.actor, Arc::clone(&answer.view));
    let account = admit::find_account(&answer.view, target).ok().and_then(|stored| visible_account(&reader, stored));
    Response::new(v1::AccountAnswer { account, revision: answer.revision.0, request_id })
}

fn role_answer(answer: &Answer, name: &str, request_id: String) -> Response<v1::RoleAnswer> {
    let role = answer.view.roles.get(name).map(|account| role_to_wire(account));
    Response::new(v1::RoleAnswer { role, revision: answer.revision.0, request_id })
}

/// The part of an account that the reader may see: all of it, or only its roles in projects whose members the reader may see.
/// `None` if there is nothing to see.
fn visible_account(reader: &Reader, account: &Account) -> Option<v1::Account> {
    let is_own = reader.actor().name == account.meta.name.as_str();
    if is_own || reader.allows(Right::AccountRead, None) {
        return Some(account_to_wire(account));
    }
    let is_visible = |project: &Option<Name>| {
        project.as_ref().is_some_and(|project| reader.allows(Right::MemberRead, Some(project)))
    };
    let grants: Vec<_> = account.grants.iter().filter(|grant| is_visible(&grant.project)).map(grant_to_wire).collect();
    (!grants.is_empty()).then(|| v1::Account { grants, logins: None, ..account_to_wire(account) })
}

impl AccountService for Service {
    async fn list_accounts(
        &self,
        request: Request<v1::ListAccountsRequest>,
    ) -> Result<Response<v1::ListAccountsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let page = page::OptionalPage::parse(request.page_size, &request.page_token, &request.text)?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let visible =
            view.accounts.values().filter_map(|account| Some((&account.meta, visible_account(&reader, account)?)));
        let (accounts, next_page_token) = page.take(visible.filter(|(meta, account)| {
            let names = account.grants.iter().flat_map(|grant| [&grant.role, &grant.project]);
            page.wants(meta, &names.filter_map(|name| name.parse().ok()).collect::<Vec<_>>())
        }));
        Ok(Response::new(v1::ListAccountsResponse { accounts, next_page_token, revision: view.revision.0 }))
    }

    async fn create_account(
        &self,
        request: Request<v1::CreateAccountRequest>,
    ) -> Result<Response<v1::AccountAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateAccount", request)?;
        let v1::CreateAccountRequest { write: _, name, labels, grants } = request;
        let target = caller::target(None, "", &name);
        let requested = CreateAccount { name, labels, grants: grants_from_wire(grants) };
        let done = self.0.cluster_handle.create_account(&caller, &requested).await.map_err(error::status)?;
        Ok(account_answer(caller, &done, &target, id))
    }

    async fn update_account(
        &self,
        request: Request<v1::UpdateAccountRequest>,
    ) -> Result<Response<v1::AccountAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateAccount", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let requested =
            UpdateAccount { add_grants: grants_from_wire(request.give), remove_grants: grants_from_wire(request.take) };
        let done = self.0.cluster_handle.update_account(&caller, &target, &requested).await.map_err(error::status)?;
        Ok(account_answer(caller, &done, &target, id))
    }

    async fn delete_account(
        &self,
        request: Request<v1::DeleteAccountRequest>,
    ) -> Result<Response<v1::AccountAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteAccount", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self.0.cluster_handle.delete_account(&caller, &target).await.map_err(error::status)?;
        Ok(account_answer(caller, &done, &target, id))
    }

    async fn list_roles(
        &self,
        request: Request<v1::ListRolesRequest>,
    ) -> Result<Response<v1::ListRolesResponse>, Status> {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let built_in = BUILT_IN_ROLES.iter().filter_map(|(name, _)| {
            let rights = view.role_rights(&name.parse().ok()?)?;
            Some(built_in_role_to_wire(name, &rights))
        });
        let roles = built_in.chain(view.roles.values().map(|account| role_to_wire(account))).collect();
        Ok(Response::new(v1::ListRolesResponse { roles, revision: view.revision.0 }))
    }

    async fn create_role(&self, request: Request<v1::CreateRoleRequest>) -> Result<Response<v1::RoleAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateRole", request)?;
        let done =
            self.0.cluster_handle.create_role(&caller, &request.name, &request.rights).await.map_err(error::status)?;
        Ok(role_answer(&done, &request.name, id))
    }

    async fn update_role(&self, request: Request<v1::UpdateRoleRequest>) -> Result<Response<v1::RoleAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateRole", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self.0.cluster_handle.update_role(&caller, &target, &request.rights).await.map_err(error::status)?;
        Ok(role_answer(&done, &request.name, id))
    }

    async fn delete_role(&self, request: Request<v1::DeleteRoleRequest>) -> Result<Response<v1::RoleAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteRole", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self.0.cluster_handle.delete_role(&caller, &target).await.map_err(error::status)?;
        Ok(role_answer(&done, &request.name, id))
    }

    /// Answers every authenticated caller, even without any role, so that users can find out their rights.
    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let v1::WhoAmIRequest { consistency: _, right, project } = request;
        let allowed = match right.as_str() {
            "" => false,
            right => {
                let right = admit::parse_right(right).map_err(error::status)?;
                let project = (!project.is_empty()).then(|| admit::parse_project(&project)).transpose();
                reader.allows(right, project.map_err(error::status)?.as_ref())
            }
        };
        let (own, authority) = (reader.own_account(), self.0.cluster_handle.applied_state().authority.clone());
        Ok(Response::new(v1::WhoAmIResponse {
            actor: reader.actor().to_string(),
            grants: own.iter().flat_map(|account| &account.grants).map(grant_to_wire).collect(),
            accounts_decide: reader.has_accounts(),
            allowed,
            ca: authority.and_then(|authority| authority.trusted_certificates()).unwrap_or_default(),
            api_names: self.0.shared_addresses.clone(),
        }))
    }
}
