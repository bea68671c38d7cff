//! `berth apply --dry-run`: collects the requests that the real command would send, and has a controller check them together.

use berth_proto::v1::dry_run_service_client::DryRunServiceClient;
pub(in crate::commands) use berth_proto::v1::dry_run_step::Request as Step;
use berth_proto::{MAX_DRY_RUN_BYTES, MAX_DRY_RUN_STEPS, v1};

use super::{AppliedObject, FailedPolicies, Outcome};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::commands::request::send;
use crate::commands::vm::update::MUST_BE_STOPPED_CODE;
use crate::commands::{Session, capacity};
use crate::failure::Failure;
use crate::field_names;

/// Sends a request and returns its answer; in a dry run, adds it to the plan and returns none.
macro_rules! change {
    ($session:expr, $options:expr, $kind:expr, $service:path, $method:ident as $step:ident, $request:expr) => {
        match &mut $options.dry_run {
            Some(plan) => {
                plan.steps.push($crate::commands::apply::dry_run::Step::$step($request));
                Ok(None)
            }
            None => $crate::commands::request::send!($session, $kind, $service, $method, $request).map(Some),
        }
    };
}
pub(super) use change;

/// The same for a request that controllers cannot try. It returns no answer.
macro_rules! unchecked_change {
    ($session:expr, $options:expr, $kind:expr, $service:path, $method:ident, $request:expr) => {
        match &mut $options.dry_run {
            Some(plan) => {
                plan.is_incomplete = true;
                Ok(())
            }
            None => $crate::commands::request::send!($session, $kind, $service, $method, $request).map(drop),
        }
    };
}
pub(super) use unchecked_change;

/// What the real command would do for one object.
#[derive(Debug, Default)]
pub(in crate::commands) struct Plan {
    pub(in crate::commands) steps: Vec<Step>,
    /// With `--restart`: whether the VM could be restarted if its change needs that.
    pub(super) restart: Option<Result<(), Failure>>,
    /// Whether the real command would send more than the steps.
    pub(in crate::commands) is_incomplete: bool,
}

impl Plan {
    fn new_vm(&self) -> Option<&v1::CreateVmRequest> {
        if let [Step::CreateVm(request)] = &self.steps[..] { Some(request) } else { None }
    }
}

/// Kind and name of an object that the manifests would create.
type NewObject = (&'static str, String);

fn service_client(channel: Channel) -> DryRunServiceClient<Channel> {
    DryRunServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

/// Adds to the results what the cluster would reject, and the hosts of new VMs. There is one plan for each result.
pub(super) async fn check(
    session: &mut Session<'_>,
    results: &mut [AppliedObject],
    plans: &[Plan],
) -> Result<(), Failure> {
    for (applied, _) in results.iter().zip(plans).filter(|(_, plan)| plan.is_incomplete) {
        session
            .printer
            .print_note(&format!("not checked for {}: whether the cluster accepts the change", applied.title()));
    }
    let is_new = |applied: &&AppliedObject| applied.outcome == Outcome::Created && applied.kind != "VirtualMachine";
    let new: Vec<NewObject> =
        results.iter().filter(is_new).map(|applied| (applied.kind, applied.name.clone())).collect();
    let planned: Vec<_> = plans.iter().enumerate().filter(|(_, plan)| !plan.steps.is_empty()).collect();
    if planned.is_empty() {
        return Ok(());
    }
    let only_plans: Vec<_> = planned.iter().map(|(_, plan)| *plan).collect();
    let answers = match check_together(session, &only_plans).await? {
        Ok(answers) => answers,
        Err(reason) => {
            session.printer.print_note(&format!(
                "not checked: whether the cluster accepts anything but new VMs, because {reason}"
            ));
            check_new_vms(session, &only_plans, &new).await?
        }
    };
    let mut failed_policies = FailedPolicies::default();
    for ((position, plan), answer) in planned.into_iter().zip(answers) {
        let applied = &mut results[position];
        let result = failed_policies.check(applied).and_then(|()| evaluate(session, applied, plan, answer, &new));
        if let Err(failure) = result.map_err(field_names::as_in_manifest) {
            session.printer.print_failure(&failure.clone().note(format!("this is about {}", applied.title())));
            applied.error.get_or_insert_with(|| failure.to_string());
            (applied.outcome, applied.changes) = (Outcome::Failed, Vec::new());
            failed_policies.note(applied);
        }
    }
    Ok(())
}

/// One answer for each plan, or why a controller cannot give them.
pub(in crate::commands) async fn check_together(
    session: &mut Session<'_>,
    plans: &[&Plan],
) -> Result<Result<Vec<v1::DryRunResult>, &'static str>, Failure> {
    let steps = || plans.iter().flat_map(|plan| &plan.steps);
    // Each step is wrapped in two messages, whose headers have at most this size together.
    let size: usize = steps().map(|step| step.encoded_len() + 16).sum();
    if steps().count() > MAX_DRY_RUN_STEPS || size > MAX_DRY_RUN_BYTES {
        return Ok(Err("the changes are too many or too large for one dry run"));
    }
    let to_wire = |plan: &&Plan| v1::DryRunChange {
        steps: plan.steps.iter().map(|step| v1::DryRunStep { request: Some(step.clone()) }).collect(),
    };
    let request = v1::DryRunRequest { changes: plans.iter().map(to_wire).collect() };
    match send!(session, &RequestKind::Read, service_client, dry_run, request) {
        Ok(answer) => Ok(Ok(answer.results)),
        Err(failure) if failure.code_text() == Some("BE-5062") => Ok(Err("the controller has an older release")),
        Err(failure) => Err(failure),
    }
}

pub(in crate::commands) fn to_failure(v1::PlanError { code, message, hint }: v1::PlanError) -> Failure {
    let failure = Failure::failed(message).code(code);
    if hint.is_empty() { failure } else { failure.hint(hint) }
}

/// Checks only the new VMs that need no other new object.
async fn check_new_vms(
    session: &mut Session<'_>,
    plans: &[&Plan],
    new: &[NewObject],
) -> Result<Vec<v1::DryRunResult>, Failure> {
    let mut answers = vec![v1::DryRunResult::default(); plans.len()];
    let (mut positions, mut vms) = (Vec::new(), Vec::new());
    for (position, request) in plans.iter().enumerate().filter_map(|(position, plan)| Some((position, plan.new_vm()?)))
    {
        match needed_object(request, new) {
            Some((kind, name)) => {
                answers[position].unchecked.push(format!("the VM, because {kind} {name} does not exist yet"));
            }
            None => {
                positions.push(position);
                vms.push(request.clone());
            }
        }
    }
    if !vms.is_empty() {
        let request = v1::PlanVmsRequest { vms };
        let planned = send!(session, &RequestKind::Read, capacity::service_client, plan_vms, request)?.vms;
        for (position, v1::VmPlan { explanation, error, warnings }) in positions.into_iter().zip(planned) {
            answers[position] =
                v1::DryRunResult { error, explanation, warnings, unchecked: Vec::new(), unchanged: false };
        }
    }
    Ok(answers)
}

/// Prints the notes about one object and records its host. Fails if the change would fail.
fn evaluate(
    session: &mut Session<'_>,
    applied: &mut AppliedObject,
    plan: &Plan,
    answer: v1::DryRunResult,
    new: &[NewObject],
) -> Result<(), Failure> {
    let v1::DryRunResult { error, explanation, warnings, mut unchecked, unchanged } = answer;
    if unchanged {
        applied.outcome = Outcome::Unchanged;
    }
    for warning in warnings {
        session.printer.print_warning(&warning);
    }
    match (error, &plan.restart) {
        // Admission gives this answer last, so only what the log checks is left.
        (Some(error), Some(restart)) if error.code == MUST_BE_STOPPED_CODE => {
            restart.clone()?;
            unchecked.push("the quota for the change, which needs a restart".into());
        }
        (Some(error), _) => return Err(to_failure(error)),
        (None, _) => {}
    }
    match (explanation, plan.new_vm().and_then(|request| needed_object(request, new))) {
        (Some(explanation), _) if !explanation.chosen.is_empty() => applied.host = Some(explanation.chosen),
        // Hosts get new images and volumes only when those exist.
        (Some(_), Some((kind, name))) => {
            unchecked.push(format!("its host: none was found, but {kind} {name} does not exist yet"));
        }
        (Some(explanation), None) => {
            let reasons: Vec<_> = explanation.hosts.iter().map(|host| format!("{}: {}", host.host, host.why)).collect();
            applied.error = Some(format!("no host can take this VM: {}", reasons.join("; ")));
            let failure = Failure::failed(format!("no host can take {}", applied.title())).code("BE-3002");
            return Err(reasons.into_iter().fold(failure, Failure::note));
        }
        (None, _) => {}
    }
    for what in unchecked {
        session.printer.print_note(&format!("not checked for {}: {what}", applied.title()));
    }
    Ok(())
}

/// One of the new objects that a VM refers to.
fn needed_object<'a>(request: &v1::CreateVmRequest, new: &'a [NewObject]) -> Option<&'a NewObject> {
    let spec = request.spec.as_ref()?;
    new.iter().find(|(kind, name)| match *kind {
        "Project" => request.project == *name,
        "InstanceType" => spec.instance_type == *name,
        "Preference" => spec.preference == *name,
        "Pool" | "StorageClass" => request.boot_disk.as_ref().is_some_and(|disk| disk.storage_class == *name),
        "Image" => {
            spec.image == *name
                || spec.guest.as_ref().is_some_and(|guest| guest.media.iter().any(|cd| cd.name == *name))
        }
        "Network" => spec.nics.iter().flat_map(|nics| &nics.nics).any(|nic| nic.network == *name),
        "Secret" => spec.user_data_secret == *name,
        "Volume" => spec.disks.iter().any(|disk| disk.name == *name),
        _ => false,
    })
}
