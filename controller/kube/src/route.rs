//! Finds the handler of a request.
//!
//! Each handler checks rights itself, against the same state from which it computes its answer. Checking them here
//! would use another state, in which the client may still have had them.

use http::Method;
use hyper::upgrade::OnUpgrade;
use serde_json::Value;

use crate::access::{Access, Permissions};
use crate::json::Json as _;
use crate::resource::{Resource, SUBRESOURCES_GROUP};
use crate::schema::Schema;
use crate::status::{Result, Status};
use crate::wire::request::{Call, Path, Target};
use crate::wire::response::{self, Response};
use crate::wire::{body, discovery, openapi, validate};
use crate::{Api, token};

const TOKEN_REQUEST: &str = "TokenRequest";

impl Api {
    /// Answers what needs no credentials, for load balancers and for clients that check the version first.
    pub(crate) fn answer_public(&self, segments: &[&str]) -> Option<Result<Response>> {
        let ok = || response::bytes(200, "text/plain", "ok");
        Some(match segments {
            ["version"] => Ok(response::json(200, &discovery::kubernetes_version())),
            ["livez"] => Ok(ok()),
            ["healthz" | "readyz"] if self.control.leadership().leader_api.is_some() => Ok(ok()),
            ["healthz" | "readyz"] => Err(Status::new(503, "this controller knows no leader")),
            _ => return None,
        })
    }

    pub(crate) async fn route(&self, call: &Call, segments: &[&str], upgrade: Option<OnUpgrade>) -> Result<Response> {
        let ok = |value: Value| Ok(response::json(200, &value));
        let (group, version, rest) = match segments {
            ["api", version, rest @ ..] => ("", *version, rest),
            ["apis", group, version, rest @ ..] => (*group, *version, rest),
            _ if call.method != Method::GET => return Err(Status::no_such_path()),
            [root @ ("api" | "apis")] => return discovery::root(call, *root == "api"),
            ["apis", group] => return ok(discovery::group(group)?),
            ["openapi", "v2"] if call.header(&http::header::ACCEPT).contains("protobuf") => {
                return Ok(response::bytes(200, "application/octet-stream", openapi::V2_AS_PROTOBUF.clone()));
            }
            ["openapi", "v2"] => return Ok(response::bytes(200, "application/json", openapi::V2.clone())),
            ["openapi", "v3", path @ ..] => {
                let document = openapi::document(&path.join("/")).ok_or_else(Status::no_such_path)?;
                return Ok(response::bytes(200, "application/json", document));
            }
            _ => return Err(Status::no_such_path()),
        };
        match rest {
            _ if !discovery::groups().contains(&(group, version)) => Err(Status::no_such_path()),
            [] if call.method == Method::GET => ok(discovery::resource_list(group, version)),
            ["version"] if group == SUBRESOURCES_GROUP => ok(discovery::kubevirt_version()),
            _ if group == SUBRESOURCES_GROUP => self.subresource(call, &Path::parse(rest)?, upgrade).await,
            _ => self.route_resource(call, group, Path::parse(rest)?).await,
        }
    }

    async fn route_resource(&self, call: &Call, group: &str, path: Path) -> Result<Response> {
        let resource = Resource::find(group, &path.plural).ok_or_else(Status::no_such_path)?;
        let verb = path.verb(&call.method, call.flag("watch")).unwrap_or_default();
        let is_across_namespaces = path.name.is_empty() && matches!(verb, "list" | "watch");
        if path.namespace.is_some() != resource.is_namespaced() && !(resource.is_namespaced() && is_across_namespaces) {
            return Err(Status::no_such_path());
        }
        let target = &Target { resource, namespace: path.namespace, name: path.name };
        match (path.rest.iter().map(String::as_str).collect::<Vec<_>>().as_slice(), verb) {
            (["token"], _) if resource == Resource::ServiceAccount && call.method == Method::POST => {
                self.create_token(call, target).await
            }
            (["eviction"], _) if resource == Resource::Pod && call.method == Method::POST => {
                self.evict(call, target).await
            }
            ([], "get") if resource == Resource::UploadConfig => self.upload_config(call, target).await,
            ([], "create") if resource == Resource::UploadToken => self.create_upload_token(call, target).await,
            ([] | ["status"], "get") if !resource.is_review() => self.get(call, target).await,
            (["status"], _) => Err(Status::new(405, "the status is computed by Berth, and cannot be written")),
            ([_, ..], _) => Err(Status::no_such_path()),
            ([], _) if !resource.verbs().contains(&verb) => {
                let hint = match resource {
                    Resource::Pod => "; a Pod stands for a VM, so evict it, or change its VirtualMachine",
                    Resource::DisruptionBudget => "; use 'berth budget'",
                    _ => "",
                };
                Err(Status::new(
                    405,
                    format!("{} does not allow the method {} here{hint}", resource.full_name(), call.method),
                ))
            }
            ([], "create") if resource.is_review() => self.review(call, resource).await,
            ([], "create") => self.create(call, target).await,
            ([], "list") => self.list(call, target).await,
            ([], "watch") => self.watch(call, target).await,
            ([], "update") => self.replace(call, target).await,
            ([], "patch") if resource == Resource::Node => self.patch_node(call, target).await,
            ([], "patch") => self.patch(call, target).await,
            ([], "delete") => self.delete(call, target).await,
            ([], _) => self.delete_collection(call, target).await,
        }
    }

    async fn review(&self, call: &Call, resource: Resource) -> Result<Response> {
        let mut review = decode_unstored(call, &resource.api_version(), resource.kind())?;
        let view = self.view_since(None).await?;
        review["status"] =
            Permissions::of(&view, self.control.seal(), &call.client.actor).review(resource, &review["spec"]);
        Ok(response::json(201, &review))
    }

    async fn create_token(&self, call: &Call, target: &Target) -> Result<Response> {
        let (view, seal) = (self.view_since(None).await?, self.control.seal());
        Permissions::of(&view, seal, &call.client.actor)
            .check(&Access { subresource: "token".into(), ..Access::to(target, "create") })?;
        let mut request = decode_unstored(call, "authentication.k8s.io/v1", TOKEN_REQUEST)?;
        let found = crate::show::find(&view, seal, target).ok_or_else(|| target.not_found())?;
        let account = found.source.stored(target.resource).ok_or_else(|| target.not_found())?;
        request["status"] = token::answer(&view, seal, account, &request["spec"], self.control.now())?;
        let warning = (!request["spec"]["audiences"].is_blank())
            .then(|| "spec.audiences has no effect: the token is valid for this API, and nowhere else".to_owned());
        Ok(response::with_warnings(response::json(201, &request), warning.as_slice()))
    }
}

/// Decodes an object that is answered and not stored.
pub(crate) fn decode_unstored(call: &Call, api_version: &str, kind: &str) -> Result<Value> {
    let mut object = body::decode(&call.media_type(), &call.body, Some(kind))?.value;
    validate::check_as(Schema::named(kind), true, &mut object)?;
    object.set("apiVersion", api_version);
    object.set("kind", kind);
    Ok(object)
}
