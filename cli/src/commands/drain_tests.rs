//! Drains and budgets, against a controller that answers as each test prescribes.

use berth_proto::v1;
use berth_proto::v1::DrainState::{Done, Expired, Running};
use berth_view::spec::{BudgetSpec, Share};
use insta::assert_snapshot;
use tonic::Code;

use super::testing::{Step, answer, error, run_line, run_with_text, unknown};
use crate::exit::ExitStatus;

fn meta(name: &str) -> v1::Meta {
    v1::Meta { project: "default".into(), name: name.into(), uid: "u1".into(), revision: 7, ..v1::Meta::default() }
}

fn plan(endangers_majority: bool) -> Step {
    let vm = |name: &str| v1::PlannedEvacuation { project: "shop".into(), name: name.into(), ..Default::default() };
    let evacuation = v1::Evacuation::LiveMigration.into();
    let vms = vec![
        v1::PlannedEvacuation { evacuation, target: "h2".into(), duration_ms: 4000, ..vm("web-1") },
        v1::PlannedEvacuation { reason: "it has a PCI device".into(), ..vm("gpu-1") },
    ];
    let plan = v1::DrainPlan { vms, duration_ms: 4000, warnings: vec!["take care".into()], endangers_majority };
    answer("PlanDrain", &v1::PlanDrainResponse { plan: Some(plan), revision: 7 })
}

fn wire_drain(state: v1::DrainState) -> v1::Drain {
    let stuck = v1::DrainedVm {
        project: "shop".into(),
        name: "gpu-1".into(),
        waits_for: "it has a PCI device".into(),
        ..Default::default()
    };
    v1::Drain {
        meta: Some(meta("h1")),
        deadline_at_ms: 3_600_000,
        state: state.into(),
        state_since_ms: 125_000,
        remaining: if state == Done { Vec::new() } else { vec![stuck] },
        evacuated: 1,
        partial: false,
        waits_for: String::new(),
        staying: Vec::new(),
        owners: Vec::new(),
    }
}

fn drain(method: &'static str, drain: Option<v1::Drain>) -> Step {
    answer(method, &v1::DrainAnswer { drain, ..Default::default() })
}

fn budget(method: &'static str) -> Step {
    let spec =
        BudgetSpec { vms: "app=web".parse().unwrap(), min_available: Some(Share::Percent(75)), max_unavailable: None };
    let status = v1::DisruptionBudgetStatus { selected: 4, available: 4, disruptions_allowed: 1 };
    let budget = v1::DisruptionBudget { meta: Some(meta("web")), spec: spec.into_wire().ok(), status: Some(status) };
    answer(method, &v1::DisruptionBudgetAnswer { budget: Some(budget), ..Default::default() })
}

#[tokio::test]
async fn expired_drain_names_the_vms_that_stayed() {
    let steps = vec![
        drain("GetDrain", Some(wire_drain(Done))),
        plan(false),
        drain("StartDrain", Some(wire_drain(Running))),
        error("GetDrain", Code::Unavailable, "BE-5001"),
        drain("GetDrain", Some(wire_drain(Expired))),
    ];
    let run = run_line("host drain h1 --deadline 2m", steps).await;
    assert_eq!(run.request::<v1::StartDrainRequest>(2).deadline_ms, Some(120_000));
    assert_snapshot!(run.transcript(), @r"
    [stdout]
    VM          ACTION          TO  TIME  REASON
    shop/web-1  live migration  h2  4s
    shop/gpu-1  cannot leave    -   -     it has a PCI device
    2 VMs on h1: about 4s; 1 cannot leave
    [stderr]
    warning: take care
    h1: 1 evacuated, 1 left
    shop/gpu-1: it has a PCI device
    not now; trying again
    error[BE-6091]: h1 is not empty: the deadline has passed, and 1 VM stayed
      shop/gpu-1: it has a PCI device
    hint: remove the causes and repeat the command; 'berth host uncordon h1' lets it take VMs again
    [exit 1]
    ");
}

#[tokio::test]
async fn danger_to_a_majority_needs_confirmation() {
    let run = run_line("host drain h1", vec![drain("GetDrain", None), plan(true)]).await;
    assert_eq!(run.result.unwrap_err().status(), ExitStatus::Usage);
    let steps = vec![drain("GetDrain", None), plan(true), drain("StartDrain", Some(wire_drain(Running)))];
    assert_eq!(run_line("host drain h1 --yes --no-wait", steps).await.result, Ok(ExitStatus::Ok));
}

#[tokio::test]
async fn repeated_command_follows_the_running_drain() {
    let steps = vec![drain("GetDrain", Some(wire_drain(Running))), drain("GetDrain", Some(wire_drain(Done)))];
    let run = run_line("host drain h1", steps).await;
    assert_eq!(run.result, Ok(ExitStatus::Ok));
    assert_snapshot!(run.stdout, @"h1 is drained: 1 VM evacuated in 2m05s; 'berth host uncordon h1' lets it take VMs again");
}

#[tokio::test]
async fn eviction_of_single_vms_is_not_taken_for_a_drain() {
    let partial = v1::Drain { partial: true, ..wire_drain(Running) };
    let steps = vec![drain("GetDrain", Some(partial)), plan(false), drain("StartDrain", Some(wire_drain(Done)))];
    assert_eq!(run_line("host drain h1", steps).await.result, Ok(ExitStatus::Ok));
}

#[tokio::test]
async fn dry_run_starts_nothing_and_fails_for_a_stuck_vm() {
    assert_eq!(run_line("host drain h1 --dry-run", vec![plan(true)]).await.result, Ok(ExitStatus::Failed));
}

#[tokio::test]
async fn hosts_of_release_0_2_are_shown_without_drains() {
    let host = v1::Host { meta: Some(meta("h1")), ..v1::Host::default() };
    let shown = answer("GetHost", &v1::HostAnswer { host: Some(host.clone()), ..Default::default() });
    let listed = answer("ListHosts", &v1::ListHostsResponse { hosts: vec![host], ..Default::default() });
    for (command, steps) in
        [("host show h1", vec![shown, unknown("GetDrain")]), ("host list", vec![listed, unknown("ListDrains")])]
    {
        let run = run_line(command, steps).await;
        assert_eq!((run.result, &*run.stderr), (Ok(ExitStatus::Ok), ""));
    }
}

#[tokio::test]
async fn new_limit_of_a_budget_replaces_the_other() {
    let steps = vec![budget("GetDisruptionBudget"), budget("UpdateDisruptionBudget")];
    let run = run_line("budget update web --max-unavailable 2", steps).await;
    let request: v1::PutDisruptionBudgetRequest = run.request(1);
    let expected =
        BudgetSpec { vms: "app=web".parse().unwrap(), min_available: None, max_unavailable: Some(Share::Count(2)) };
    assert_eq!(BudgetSpec::from(request.spec.unwrap()), expected);
    assert_eq!(request.write.unwrap().expected_revision, Some(7));
    assert_eq!(run.stdout, "updated disruption budget web: 4 of 4 VMs available, 1 may be disturbed now\n");
}

#[tokio::test]
async fn exported_budget_can_be_applied_and_deleted() {
    let exported = run_line("budget show web -o yaml", vec![budget("GetDisruptionBudget")]).await.stdout;
    let run = run_with_text("apply -f FILE", &exported, vec![budget("GetDisruptionBudget")]).await;
    assert_eq!(run.stdout, "unchanged DisruptionBudget default/web\n");
    let checked = answer("DryRun", &v1::DryRunResponse { results: vec![v1::DryRunResult::default()], revision: 7 });
    let steps = vec![error("GetDisruptionBudget", Code::NotFound, "BE-2002"), checked];
    let run = run_with_text("apply --dry-run -f FILE", &exported, steps).await;
    assert_eq!(run.stdout, "would create DisruptionBudget default/web\n");
    let run = run_with_text("delete --yes -f FILE", &exported, vec![budget("DeleteDisruptionBudget")]).await;
    assert_eq!(run.stdout, "deleted DisruptionBudget default/web\n");
}
