//! Start, stop, restart, reset, pause and resume: with each run strategy, repeated, and in a wrong state.

use berth_model::host::Liveness;
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, host_uid, observed, vm_spec};
use berth_model::vm::{DomainState, Observed, RunStrategy, StopReason, VmSpec};
use berth_model::{Bytes, Epoch, VmUid};

use crate::command::{Body, Precondition};
use crate::outcome::Rejection;
use crate::testing::{World, report_host_command};

const ANY_REVISION: Precondition = Precondition { revision: None };
const RUNNING: DomainState = DomainState::Running;
const SHUT_DOWN: DomainState = DomainState::Stopped(StopReason::GuestShutdown);

/// A VM with this run strategy on a host that is alive.
struct PowerFixture {
    world: World,
    vm: VmUid,
    epoch: Epoch,
}

impl PowerFixture {
    fn new(run: RunStrategy) -> Self {
        let mut world = World::new();
        let host = world.add_host(1, MachineShape::with_cores(8).inventory());
        let vm = world.add_vm(1, VmSpec { run, ..vm_spec(2, Bytes::mib(128)) });
        let epoch = world.assign(vm, host, [0, 1], 0);
        Self { world, vm, epoch }
    }

    /// The host reports this state, and that this many requested runs have started.
    fn report_state(&mut self, state: DomainState, restart_count: u64) {
        let vm_report = VmReport::Seen(Observed { restart_count, ..observed(self.epoch, state) });
        let vms = vec![(self.vm, vm_report)];
        self.world.apply_ok(report_host_command(1, Report { number: 2, vms, ..Report::default() }));
    }

    fn start(&self) -> Body {
        Body::StartVm { vm: self.vm, expect: ANY_REVISION }
    }

    fn stop(&self, force: bool) -> Body {
        Body::StopVm { vm: self.vm, force, expect: ANY_REVISION }
    }

    fn restart(&self) -> Body {
        Body::RestartVm { vm: self.vm, force: false, expect: ANY_REVISION }
    }

    fn restart_count(&self) -> u64 {
        self.world.current_vm(self.vm).restart_count
    }

    fn assert_no_change(&mut self, body: Body) {
        let before = self.world.cluster.revision;
        self.world.apply_ok(body);
        assert_eq!(self.world.cluster.revision, before);
    }

    fn rejection_reason(&mut self, body: Body) -> String {
        match self.world.apply_rejected(body) {
            Rejection::InvalidVmState { reason, .. } => reason,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn stop_and_start_switch_always_and_halted() {
    let mut case = PowerFixture::new(RunStrategy::Always);
    case.assert_no_change(case.start());
    case.world.apply_ok(case.stop(false));
    case.assert_no_change(case.stop(false));
    let current = case.world.current_vm(case.vm);
    assert_eq!(
        (current.spec.run, current.effective_run_strategy(), current.power.off),
        (RunStrategy::Halted, RunStrategy::Halted, false)
    );
    case.world.apply_ok(case.start());
    assert_eq!((case.world.current_vm(case.vm).spec.run, case.restart_count()), (RunStrategy::Always, 0));
}

#[test]
fn stop_keeps_other_run_strategies() {
    for run in [RunStrategy::RerunOnFailure, RunStrategy::Manual] {
        let mut case = PowerFixture::new(run);
        case.report_state(RUNNING, 0);
        case.world.apply_ok(case.stop(false));
        case.assert_no_change(case.stop(false));
        let current = case.world.current_vm(case.vm);
        assert_eq!((current.spec.run, current.effective_run_strategy()), (run, RunStrategy::Halted));
        case.world.apply_ok(case.start());
        let current = case.world.current_vm(case.vm);
        assert_eq!(
            (current.effective_run_strategy(), current.restart_count),
            (run, 1),
            "a start during a stop requests one more run"
        );
        case.assert_no_change(case.start());
    }
}

#[test]
fn start_requests_a_run_only_if_vm_is_down() {
    let mut manual = PowerFixture::new(RunStrategy::Manual);
    manual.world.apply_ok(manual.start());
    assert_eq!(manual.restart_count(), 1);
    manual.assert_no_change(manual.start());
    manual.report_state(RUNNING, 1);
    manual.assert_no_change(manual.start());
    manual.report_state(DomainState::Stopped(StopReason::Crashed), 1);
    manual.world.apply_ok(manual.start());
    assert_eq!(manual.restart_count(), 2);

    let mut rerun = PowerFixture::new(RunStrategy::RerunOnFailure);
    rerun.report_state(DomainState::Stopped(StopReason::Crashed), 0);
    rerun.assert_no_change(rerun.start());
    rerun.report_state(SHUT_DOWN, 7);
    rerun.world.apply_ok(rerun.start());
    assert_eq!(rerun.restart_count(), 8, "higher than the number of runs that the host has started");
}

#[test]
fn once_is_never_started_again() {
    let mut case = PowerFixture::new(RunStrategy::Once);
    case.assert_no_change(case.start());
    assert!(case.rejection_reason(case.restart()).contains("Once"));
    case.report_state(RUNNING, 0);
    case.assert_no_change(case.start());
    case.report_state(SHUT_DOWN, 0);
    assert!(case.rejection_reason(case.start()).contains("Once"));
    let mut stopped = PowerFixture::new(RunStrategy::Once);
    stopped.world.apply_ok(stopped.stop(true));
    assert!(stopped.rejection_reason(stopped.start()).contains("Once"));
}

#[test]
fn restart_of_stopped_vm_is_rejected() {
    let mut case = PowerFixture::new(RunStrategy::RerunOnFailure);
    case.report_state(SHUT_DOWN, 0);
    assert!(case.rejection_reason(case.restart()).contains("berth vm start"));
    case.world.apply_ok(case.start());
    case.world.apply_ok(Body::RestartVm { vm: case.vm, force: true, expect: ANY_REVISION });
    assert!(case.world.current_vm(case.vm).power.forced);
    case.world.apply_ok(case.restart());
    assert!(!case.world.current_vm(case.vm).power.forced, "the last request counts");
}

#[test]
fn guest_that_may_run_elsewhere_is_not_resumed() {
    let mut case = PowerFixture::new(RunStrategy::Always);
    let trouble = Some((Observed::UNDECIDED_REASON.into(), String::new()));
    let vms = vec![(case.vm, VmReport::Seen(Observed { trouble, ..observed(case.epoch, DomainState::Paused) }))];
    case.world.apply_ok(report_host_command(1, Report { number: 2, vms, ..Report::default() }));
    assert!(case.rejection_reason(Body::ResumeVm { vm: case.vm, expect: ANY_REVISION }).contains("undecided"));
}

#[test]
fn pause_and_reset_need_a_running_vm() {
    let mut case = PowerFixture::new(RunStrategy::Always);
    let (pause, resume) =
        (Body::PauseVm { vm: case.vm, expect: ANY_REVISION }, Body::ResumeVm { vm: case.vm, expect: ANY_REVISION });
    let reset = Body::ResetVm { vm: case.vm, expect: ANY_REVISION };
    for body in [&pause, &reset] {
        assert!(case.rejection_reason(body.clone()).contains("it is not running"));
    }
    assert!(case.rejection_reason(resume.clone()).contains("not paused"));
    case.report_state(RUNNING, 0);
    case.world.apply_ok(reset.clone());
    case.world.apply_ok(pause.clone());
    case.assert_no_change(pause.clone());
    assert!(case.rejection_reason(reset.clone()).contains("paused"));
    assert!(case.rejection_reason(case.start()).contains("berth vm resume"));
    case.world.apply_ok(resume.clone());
    let power = case.world.current_vm(case.vm).power;
    assert_eq!((power.paused, power.resume_count, power.reset_count), (false, 1, 1));
    case.report_state(DomainState::Paused, 0);
    case.world.apply_ok(resume);
    assert_eq!(case.world.current_vm(case.vm).power.resume_count, 2, "paused by QEMU, not by a request");

    case.report_state(RUNNING, 0);
    case.world.set_liveness(host_uid(1), Liveness::Suspect);
    for body in [pause, reset] {
        assert!(case.rejection_reason(body).contains("Suspect"));
    }
    case.world.apply_ok(case.stop(false));
}

#[test]
fn stop_and_restart_resume_a_paused_vm() {
    for restart in [false, true] {
        let mut case = PowerFixture::new(RunStrategy::Always);
        case.report_state(RUNNING, 0);
        case.world.apply_ok(Body::PauseVm { vm: case.vm, expect: ANY_REVISION });
        case.world.apply_ok(if restart { case.restart() } else { case.stop(false) });
        let power = case.world.current_vm(case.vm).power;
        assert_eq!((power.paused, power.resume_count), (false, 1));
    }
}

#[test]
fn evicted_vm_restarts_by_its_run_strategy() {
    let table = [
        (RunStrategy::Always, SHUT_DOWN, 0, false),
        (RunStrategy::RerunOnFailure, RUNNING, 0, false),
        (RunStrategy::RerunOnFailure, SHUT_DOWN, 0, true),
        (RunStrategy::Manual, RUNNING, 1, true),
        (RunStrategy::Manual, DomainState::Stopped(StopReason::NeverStarted), 0, false),
        (RunStrategy::Once, DomainState::Stopped(StopReason::NeverStarted), 0, true),
    ];
    for (run, state, started, rests) in table {
        let mut case = PowerFixture::new(run);
        if run == RunStrategy::Manual {
            case.world.apply_ok(case.start());
        }
        case.report_state(state, started);
        case.world.set_liveness(host_uid(1), Liveness::Lost);
        case.world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: ANY_REVISION });
        let current = case.world.current_vm(case.vm);
        assert_eq!((current.assignment.is_none(), current.power.off), (true, rests), "{run}, {state:?}");
    }
}
