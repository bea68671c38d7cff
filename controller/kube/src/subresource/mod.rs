//! The group `subresources.kubevirt.io`, through which virtctl acts on VMs.
//!
//! An action runs in a transaction like any write, so its refusal, such as "VM is already running", is decided on the
//! same state that it would change.

pub(crate) mod guest;
mod migrate;
pub(crate) mod power;
mod volumes;
mod websocket;

use berth_control::Draft;
use berth_state::Cluster;
use hyper::upgrade::OnUpgrade;
use serde_json::{Value, json};

use crate::Api;
use crate::access::{Access, Permissions};
use crate::json::Json as _;
use crate::resource::{Resource, Subresource};
use crate::show::{self, Found};
use crate::source::{Source, VmSource};
use crate::status::{Result, Status};
use crate::translate::catalog;
use crate::wire::request::{self, Call, Path, Target};
use crate::wire::response::{self, Response};
use crate::wire::{body, validate};

/// The VM or instance that a request is about.
struct Subject {
    target: Target,
    found: Found,
    source: VmSource,
}

impl Api {
    pub(crate) async fn subresource(&self, call: &Call, path: &Path, upgrade: Option<OnUpgrade>) -> Result<Response> {
        let namespace = path.namespace.as_ref().ok_or_else(Status::no_such_path)?;
        if (path.plural.as_str(), call.method.as_str()) == ("expand-vm-spec", "PUT") {
            let view = self.view_since(None).await?;
            self.authorise(&view, call, &Target::new(Resource::Instancetype, namespace, ""), "list")?;
            let mut vm = body::decode_yaml(&call.body)?.value;
            validate::check(Resource::VirtualMachine, &mut vm)?;
            return self.expand(&view, &Target::new(Resource::VirtualMachine, namespace, ""), vm, None);
        }
        let subresource = Subresource::find(&path.plural, path.subresource()).ok_or_else(Status::no_such_path)?;
        if call.method != if subresource.verb == "get" { "GET" } else { "PUT" } {
            return Err(Status::new(405, format!("{} is not allowed for {}", call.method, subresource.name)));
        }
        let target = Target::new(subresource.of, namespace, &path.name);
        let access = Access::to_subresource(&target, subresource);
        // Clients send these with any content type, or none.
        let options = if call.body.is_empty() { Value::Null } else { body::decode_yaml(&call.body)?.value };
        let is_dry_run = request::is_dry_run(options["dryRun"].texts())?;
        let (actor, name) = (&call.client.actor, subresource.name);
        let change: fn(&mut Draft, &berth_model::Actor, &Subject, &Value) -> Result<()> = match name {
            "start" => power::start,
            "stop" => power::stop,
            "restart" => power::restart,
            "pause" => power::pause,
            "unpause" => power::unpause,
            "reset" => power::reset,
            "addvolume" => volumes::add,
            "removevolume" => volumes::remove,
            "migrate" => migrate::migrate,
            _ => {
                let view = self.view_since(None).await?;
                let subject = self.subject(&view, call, &target, &access)?;
                return match name {
                    "expand-spec" => self.expand(&view, &target, subject.found.object, subject.source.vm.as_deref()),
                    "console" | "vnc" | "portforward" => self.connect(call, path, &subject, access, upgrade).await,
                    _ => self.ask_guest(call, name, &subject, &options).await,
                };
            }
        };
        self.transact(is_dry_run, |draft| {
            change(draft, actor, &self.subject(draft.view(), call, &target, &access)?, &options)
        })
        .await?;
        Ok(response::empty(if matches!(name, "pause" | "unpause" | "reset") { 200 } else { 202 }))
    }

    fn subject(&self, view: &Cluster, call: &Call, target: &Target, access: &Access) -> Result<Subject> {
        Permissions::of(view, self.control.seal(), &call.client.actor).check(access)?;
        let found = show::find(view, self.control.seal(), target).ok_or_else(|| target.not_found())?;
        let Source::Vm(source) = found.source.clone() else { return Err(target.not_found()) };
        Ok(Subject { target: target.clone(), found, source })
    }

    /// The VM with the values of its instance type and preference in place of their names.
    fn expand(
        &self,
        view: &Cluster,
        target: &Target,
        mut vm: Value,
        existing: Option<&berth_model::vm::Vm>,
    ) -> Result<Response> {
        let namespace = target.namespace.as_ref().ok_or_else(Status::no_such_path)?;
        let expanded = catalog::expand(view, self.control.seal(), namespace, &vm["spec"], existing)?;
        if let Some((field, object)) = expanded.catalog.missing.filter(|_| existing.is_none()) {
            return Err(Status::invalid(&format!("spec.{field}.name"), format!("{object} does not exist")));
        }
        vm["spec"]["template"]["spec"] = expanded.spec;
        if !expanded.annotations.is_null() {
            vm["spec"]["template"]["metadata"]["annotations"] = expanded.annotations;
        }
        for matcher in ["instancetype", "preference"] {
            vm["spec"].remove(matcher);
        }
        vm["status"] = json!({});
        Ok(response::json(200, &vm))
    }
}
