//! API service for manifests (decision 44).

mod command;
mod kubernetes;

use berth_control::admit;
use berth_control::settings::invalid;
use berth_kube::Api;
use berth_model::Name;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::manifest_service_server::ManifestService;
use tonic::{Code, Request, Response, Status};

use self::command::{CommandLine, Turns};
use super::{ServiceContext, auth, caller, error};
use crate::access_log::AccessLogEntry;

type Answer = Result<Response<v1::ManifestsAnswer>, Status>;

pub(super) struct Service {
    context: ServiceContext,
    kubernetes: Api,
    turns: Turns,
}

fn parse_project(text: &str) -> Result<Option<Name>, Status> {
    (!text.is_empty()).then(|| admit::parse_name("project", text)).transpose().map_err(error::status)
}

fn not_run(message: String, hint: &str) -> Status {
    to_status(Code::FailedPrecondition, "BE-2171", message, Some(hint))
}

impl Service {
    pub(super) fn new(context: ServiceContext, kubernetes: Api) -> Self {
        Self { context, kubernetes, turns: Turns::default() }
    }

    async fn run<T: Sync>(&self, request: &Request<T>, method: &str, arguments: Vec<String>, input: String) -> Answer {
        let (actor, own) = (caller::actor(request)?, &self.context.own_member);
        let mut token = auth::token_of(request.metadata().as_ref())
            .ok_or_else(|| not_run("this call needs a session or a token".into(), "use the command line"))?;
        token.pin = self
            .context
            .authority_pin()
            .map_err(|reason| error::internal("cannot read the CA certificate", &reason))?;
        let program = std::env::current_exe()?.with_file_name("berth");
        if !program.exists() {
            return Err(not_run(
                format!("controller {} lacks the command line", own.name),
                "install the package berth there",
            ));
        }
        let turn = self.turns.take(&actor.name).ok_or_else(|| {
            not_run("other manifests are still being applied or exported".into(), "try again when they are done")
        })?;
        // The history shows the changes as coming from this controller.
        self.context.access_log.record(AccessLogEntry {
            actor: actor.to_string(),
            from: auth::client_address(request),
            method: format!("ManifestService/{method}"),
            about: arguments.join(" "),
            outcome: "ok".into(),
            ..AccessLogEntry::default()
        });
        let command = CommandLine { program, endpoint: own.api_addr.clone(), token, arguments, input };
        // In a task, so that a closed tab does not leave a VM stopped in the middle of its restart.
        let ended =
            tokio::spawn(command.run(turn)).await.map_err(|reason| error::internal("a task has failed", &reason))?;
        ended.map(Response::new).map_err(|reason| {
            not_run(
                format!("the command has not finished: {reason}"),
                "repeat it with fewer objects; what was changed stays so",
            )
        })
    }
}

impl ManifestService for Service {
    async fn apply_manifests(&self, request: Request<v1::ApplyManifestsRequest>) -> Answer {
        let v1::ApplyManifestsRequest { text, project, dry_run, restart } = request.get_ref();
        let mut arguments = vec!["apply".to_owned(), "--file=-".to_owned()];
        arguments.extend(parse_project(project)?.map(|name| format!("--project={name}")));
        arguments.extend(dry_run.then(|| "--diff".to_owned()));
        arguments.extend(restart.then(|| "--restart".to_owned()));
        self.run(&request, "ApplyManifests", arguments, text.clone()).await
    }

    async fn render_manifests(&self, request: Request<v1::RenderManifestsRequest>) -> Answer {
        let v1::RenderManifestsRequest { project, kind } = request.get_ref();
        if kind.len() > 63 || !kind.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            return Err(error::status(invalid("a kind is one word, such as VirtualMachine")));
        }
        let mut arguments = vec!["export".to_owned()];
        arguments.extend(parse_project(project)?.map(|name| format!("--project={name}")));
        arguments.extend((!kind.is_empty()).then(|| format!("--kind={kind}")));
        self.run(&request, "RenderManifests", arguments, String::new()).await
    }

    async fn list_kubernetes_objects(
        &self,
        request: Request<v1::ListKubernetesObjectsRequest>,
    ) -> Result<Response<v1::ListKubernetesObjectsResponse>, Status> {
        let (actor, project) = (caller::actor(&request)?, parse_project(&request.get_ref().project)?);
        let found = kubernetes::written(&self.kubernetes, &actor, &request.get_ref().kind, project.as_ref()).await?;
        Ok(Response::new(v1::ListKubernetesObjectsResponse { paths: found.into_iter().collect() }))
    }
}
