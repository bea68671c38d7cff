//! Failover, BMCs and power, against a controller that answers as each test prescribes.

use berth_proto::v1;
use berth_proto::v1::FailoverMode::{Bmc, Lease, Off};
use insta::assert_snapshot;
use tonic::Code;

use super::testing::{Step, answer, error, run_line};
use crate::exit::ExitStatus;

fn settings(mode: v1::FailoverMode) -> v1::FailoverSettings {
    v1::FailoverSettings { mode: mode.into(), lease_ms: 30_000, ..Default::default() }
}

fn settings_step(method: &'static str, settings: v1::FailoverSettings, armed: &[&str]) -> Step {
    let message = v1::FailoverSettingsAnswer {
        settings: Some(settings),
        armed_hosts: armed.iter().map(|host| (*host).to_owned()).collect(),
        hosts_without_keeper: vec!["h3".into()],
        hosts_without_bmc: (1..=12).map(|number| format!("h{number}")).collect(),
        ..Default::default()
    };
    answer(method, &message)
}

fn get_then_update(before: v1::FailoverMode, after: v1::FailoverMode) -> Vec<Step> {
    vec![
        settings_step("GetFailoverSettings", settings(before), &[]),
        settings_step("UpdateFailoverSettings", settings(after), &[]),
    ]
}

fn suspended(method: &'static str, armed: &[&str]) -> Step {
    settings_step(method, v1::FailoverSettings { suspended_until_ms: Some(3_600_000), ..settings(Lease) }, armed)
}

fn wire_bmc(check: v1::BmcCheck, failure: &str) -> v1::Bmc {
    let (url, secret) = ("https://bmc.example".into(), "ops/bmc".into());
    v1::Bmc { url, secret, fingerprint: String::new(), check: check.into(), failure: failure.into() }
}

fn bmc(method: &'static str, check: v1::BmcCheck, failure: &str) -> Step {
    answer(method, &v1::BmcAnswer { bmc: Some(wire_bmc(check, failure)), ..Default::default() })
}

fn host_with_vms(vms: u32) -> Step {
    let host = v1::Host { r#use: Some(v1::HostUse { vms, ..Default::default() }), ..Default::default() };
    answer("GetHost", &v1::HostAnswer { host: Some(host), ..Default::default() })
}

fn status_host(name: &str, failover: v1::HostFailover) -> v1::FailoverHost {
    let liveness = if failover.delay == 0 { "Alive" } else { "Suspect" }.into();
    v1::FailoverHost {
        name: name.into(),
        liveness,
        protected_vms: 2,
        failover: Some(failover),
        obstacle: String::new(),
    }
}

fn stranded(name: &str, reason: &str) -> v1::StrandedVm {
    v1::StrandedVm { project: "shop".into(), name: name.into(), host: "h1".into(), reason: reason.into() }
}

fn armed() -> v1::HostFailover {
    v1::HostFailover { keeper: v1::KeeperState::Armed.into(), ..Default::default() }
}

#[tokio::test]
async fn enable_says_what_it_means_for_hosts() {
    let run = run_line("ha enable --lease-time 30s --reserve rack", get_then_update(Off, Lease)).await;
    let request: v1::UpdateFailoverSettingsRequest = run.request(1);
    assert_eq!((request.mode(), request.lease_ms, request.max_fenced), (Lease, Some(30_000), None));
    assert!(request.reserve.unwrap().rack);
    assert_snapshot!(run.transcript(), @r"
    [stdout]
    Failover:    on, mode lease
    Lease time:  30s
    Max fenced:  half of the hosts within 5 minutes
    Reserve:     none
    [stderr]
    a host that reaches neither the controllers nor its shared pools for 30s kills its protected VMs, and its watchdog resets it if they do not end; run 'berth ha suspend' before work on the network
    only protected VMs fail over: 'berth vm update NAME --protection on', then 'berth ha status'
    warning: no keeper, so VMs fail over only by a BMC from h3
    [exit 0]
    ");
}

#[tokio::test]
async fn repeated_enable_keeps_the_mode() {
    let run = run_line("ha enable", get_then_update(Bmc, Bmc)).await;
    assert_eq!(run.request::<v1::UpdateFailoverSettingsRequest>(1).mode(), Bmc);
    assert!(run.stderr.contains("no VM fails over from h1, h2, h3, h4, h5, h6, h7, h8, h9, h10 and 2 more"));
}

#[tokio::test]
async fn settings_do_not_enable_failover() {
    let run = run_line("ha settings --mode bmc", get_then_update(Off, Bmc)[..1].to_vec()).await;
    assert_eq!(run.result.unwrap_err().code_text(), Some("BE-2080"));
    let run = run_line("ha settings --max-fenced half", get_then_update(Off, Off)[1..].to_vec()).await;
    let request: v1::UpdateFailoverSettingsRequest = run.request(0);
    assert_eq!((request.mode, request.max_fenced), (0, Some(0)));
}

#[tokio::test]
async fn suspend_waits_until_keepers_are_disarmed() {
    let steps = vec![suspended("SuspendFailover", &["h1", "h2"]), suspended("GetFailoverSettings", &[])];
    let run = run_line("ha suspend --for 1h", steps).await;
    assert_eq!(run.request::<v1::SuspendFailoverRequest>(0).duration_ms, 3_600_000);
    assert_eq!((run.stderr.as_str(), run.result.unwrap()), ("no keeper is armed\n", ExitStatus::Ok));
    assert!(run.stdout.starts_with("Failover:    suspended until 1970-01-01T01:00:00"), "{}", run.stdout);
}

#[tokio::test]
async fn suspend_fails_if_failover_is_resumed_meanwhile() {
    let steps = vec![suspended("SuspendFailover", &["h1"]), settings_step("GetFailoverSettings", settings(Lease), &[])];
    assert_eq!(run_line("ha suspend --for 1h", steps).await.result.unwrap_err().code_text(), Some("BE-6095"));
}

#[tokio::test]
async fn disable_names_keepers_that_stay_armed() {
    let step = |method, armed| settings_step(method, settings(Off), armed);
    let steps = vec![step("UpdateFailoverSettings", &["h1", "h2"]), step("GetFailoverSettings", &["h2"])];
    let transcript = run_line("ha disable --wait-timeout 100ms", steps).await.transcript();
    assert!(
        transcript.contains("keepers may still be armed on h2") && transcript.ends_with("[exit 1]\n"),
        "{transcript}"
    );
}

#[tokio::test]
async fn status_shows_reserve_hosts_and_stranded_vms() {
    let failed = Some(wire_bmc(v1::BmcCheck::Failed, "it does not answer"));
    let status = v1::FailoverStatus {
        settings: Some(v1::FailoverSettings {
            reserve: Some(v1::CapacityReserve { hosts: 1, rack: false }),
            ..settings(Lease)
        }),
        reserve: vec![
            v1::ReservedResource { resource: "cpu".into(), reserved: 14_000, free_beyond: 2500, missing: 0 },
            v1::ReservedResource { resource: "memory".into(), reserved: 64 << 30, free_beyond: 0, missing: 1 << 30 },
        ],
        protected_vms: 6,
        stranded: vec![stranded("db-1", "its volume data is in the local pool fast")],
        hosts: vec![
            status_host("h1", armed()),
            status_host("h2", v1::HostFailover { bmc: failed, ..armed() }),
            status_host("h3", v1::HostFailover { delay: v1::FenceDelay::StillCounting.into(), ..armed() }),
        ],
        revision: 7,
        voters: 2,
    };
    assert_snapshot!(run_line("ha status", vec![answer("GetFailoverStatus", &status)]).await.stdout, @r"
    Failover:       on, mode lease
    Lease time:     30s
    Max fenced:     half of the hosts within 5 minutes
    Reserve:        the largest host
    Controllers:    only 2; nothing fails over while one is down, so a cluster needs 3
    Protected VMs:  6, of which 1 would not come back

    Reserve
      RESOURCE  RESERVED      FREE BEYOND  MISSING
      cpu       14.0 threads  2.5 threads  -
      memory    64.0GiB       -            1.0GiB

    Hosts
      NAME  LIVENESS  PROTECTED  KEEPER  BMC     NOTE
      h3    Suspect   2          Armed   -       cut off, but it still counts in its pool and keeps its VMs
      h2    Alive     2          Armed   Failed  BMC: it does not answer
      h1    Alive     2          Armed   -

    Would not come back
      VM         HOST  REASON
      shop/db-1  h1    its volume data is in the local pool fast
    ");
}

#[tokio::test]
async fn status_of_a_large_cluster_keeps_what_is_rare() {
    let mut hosts: Vec<_> = (0..999).map(|number| status_host(&format!("h{number}"), armed())).collect();
    let fence = Some(v1::Fence { since_ms: 0, proof: v1::FenceProof::Bmc.into() });
    hosts.push(status_host("last", v1::HostFailover { fence, ..armed() }));
    let mut vms: Vec<_> = (0..999).map(|number| stranded(&format!("vm-{number}"), "frequent")).collect();
    vms.push(stranded("zebra", "rare"));
    let status = v1::FailoverStatus { hosts, stranded: vms, protected_vms: 2000, voters: 3, ..Default::default() };
    let text = run_line("ha status", vec![answer("GetFailoverStatus", &status)]).await.stdout;
    assert!(text.lines().count() < 60, "{text}");
    for part in ["fenced by its BMC", "shop/zebra", "and 980 more hosts", "and 980 more VMs"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(
        run_line("ha status --all", vec![answer("GetFailoverStatus", &status)]).await.stdout.lines().count() > 2000
    );
}

#[tokio::test]
async fn explanation_adds_up_its_terms() {
    let case = |proof: v1::FenceProof, millis: u64, obstacle: &str| v1::WorstCase {
        proof: proof.into(),
        terms: [(4000, "silence"), (millis, "wait")]
            .map(|(duration_ms, text)| v1::WorstCaseTerm { duration_ms, description: text.into() })
            .into(),
        total_ms: 4000 + millis,
        obstacle: obstacle.into(),
    };
    let worst_cases =
        vec![case(v1::FenceProof::Lease, 30_000, ""), case(v1::FenceProof::Bmc, 2500, "host h1 has no BMC")];
    let explanation =
        v1::FailoverExplanation { host: "h1".into(), target: "h2".into(), worst_cases, ..Default::default() };
    assert_snapshot!(run_line("ha explain web-1", vec![answer("ExplainFailover", &explanation)]).await.stdout, @r"
    If host h1 died now, web-1 would start on host h2.

    Worst case by lease
       4s  silence
      30s  wait
      34s  in total

    Worst case by BMC (not now: host h1 has no BMC)
        4s  silence
      2.5s  wait
      6.5s  in total

    Not included
      the election of a new leader, if the leader dies too; the new one counts afresh
      the time that the BMC needs to switch the machine off
      the start of the VM, and the boot of its guest
    ");
}

#[tokio::test]
async fn bmc_set_reports_the_first_check() {
    let command = "-p ops host bmc set h1 --url https://bmc.example --secret bmc";
    let steps = |check, failure| vec![bmc("SetBmc", v1::BmcCheck::Pending, ""), bmc("GetBmc", check, failure)];
    let run = run_line(command, steps(v1::BmcCheck::Verified, "")).await;
    assert_eq!(run.request::<v1::SetBmcRequest>(0).secret, "ops/bmc");
    assert_eq!(run.stdout, "BMC of host h1: https://bmc.example with secret ops/bmc, verified\n");
    let transcript = run_line(command, steps(v1::BmcCheck::Failed, "its fingerprint is ab12")).await.transcript();
    assert!(transcript.contains("its fingerprint is ab12") && transcript.ends_with("[exit 1]\n"), "{transcript}");
}

#[tokio::test]
async fn power_off_of_a_host_with_vms_needs_confirmation() {
    let switched = |is_off| answer("SwitchPower", &v1::PowerAnswer { is_off });
    let refused = run_line("host power h1 off", vec![host_with_vms(2)]).await;
    assert_eq!(refused.result.unwrap_err().status(), ExitStatus::Usage);
    let run = run_line("host power h1 off --yes", vec![host_with_vms(2), switched(false)]).await;
    assert_eq!(run.request::<v1::SwitchPowerRequest>(1).action(), v1::PowerAction::Off);
    assert_eq!(run.stdout, "host h1 was on; its BMC switches it off\n");
    let run = run_line("host power h1 on", vec![host_with_vms(2), switched(true)]).await;
    assert_eq!(run.stdout, "host h1 was off; its BMC switches it on\n");
}

#[tokio::test]
async fn reset_is_not_sent_twice() {
    let steps = vec![host_with_vms(0), error("SwitchPower", Code::DeadlineExceeded, "BE-5002")];
    assert_eq!(run_line("host power h1 reset", steps).await.result.unwrap_err().status(), ExitStatus::OutcomeUnknown);
}

#[tokio::test]
async fn history_shows_earlier_failover_settings() {
    let object = Some(v1::get_at_revision_response::Object::ClusterMobility(v1::ClusterMobilitySpec::default()));
    let then = v1::GetAtRevisionResponse { object, failover_settings: Some(settings(Bmc)), ..Default::default() };
    let run = run_line("history ha-settings --revision 5", vec![answer("GetAtRevision", &then)]).await;
    assert!(run.stdout.starts_with("Failover:    on, mode bmc\n"), "{}", run.stdout);
}

#[tokio::test]
async fn host_shows_its_keeper_and_bmc() {
    let bmc = Some(wire_bmc(v1::BmcCheck::Pending, ""));
    let failover = Some(v1::HostFailover { witness_pools: vec!["nfs".into()], bmc, ..armed() });
    let host = v1::HostAnswer { host: Some(v1::Host { failover, ..Default::default() }), ..Default::default() };
    let steps = vec![answer("GetHost", &host), answer("GetDrain", &v1::DrainAnswer::default())];
    let text = run_line("host show h1", steps).await.stdout;
    assert_snapshot!(text.split("\n\n").find(|part| part.starts_with("Failover")).unwrap(), @r"
    Failover
      Keeper:         Armed
      Witness pools:  nfs
      Machine UUID:   -
      BMC:            https://bmc.example with secret ops/bmc, not checked yet
    ");
}
