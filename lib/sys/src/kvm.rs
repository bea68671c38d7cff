//! Tests whether KVM on this machine can run guest code, by running some.
//!
//! A machine may have `/dev/kvm`, create VMs and virtual CPUs, and run a BIOS, but still fail to run an ordinary kernel,
//! because its KVM emulates guest code and supports only some instructions. So this test relies only on what it sees: a
//! tiny guest switches from real mode to long mode with paging, moves data with SSE and handles exceptions, and reports
//! each step. CPU name, flags and kernel configuration do not matter.
//!
//! The guest runs on its own thread. At the deadline, a signal interrupts it. If even that has no effect, the thread is
//! abandoned, so that the caller always gets an answer.

mod guest;

use std::ffi::CString;
use std::fmt;
use std::os::unix::thread::JoinHandleExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use berth_model::host::AcceleratorReport;
use berth_model::vm::Accelerator;
use kvm_bindings::{KVM_MAX_CPUID_ENTRIES, kvm_regs, kvm_userspace_memory_region};
use kvm_ioctls::{Kvm, VcpuExit, VcpuFd};
use nix::sys::pthread::pthread_kill;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

/// Timeout of the whole preflight: it needs milliseconds where KVM works. The limit is generous, because a host that is
/// overloaded while its daemon starts would otherwise emulate all VMs until the next start.
pub const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(45);

/// After the deadline: interval of signals to the guest's thread, and total time before the thread is abandoned.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(10);
const ABANDON_TIMEOUT: Duration = Duration::from_secs(1);

/// What KVM must be able to do, in the order of the tests.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PreflightStep {
    /// Open `/dev/kvm` and check that it has the stable API.
    Open,
    /// Create a VM with memory and one virtual CPU.
    CreateVm,
    RealMode,
    ProtectedMode,
    LongMode,
    Movaps,
    /// Handle a trap and a fault through an interrupt descriptor table, and return from both.
    Exception,
}

impl PreflightStep {
    pub const ALL: [Self; 7] = [
        Self::Open,
        Self::CreateVm,
        Self::RealMode,
        Self::ProtectedMode,
        Self::LongMode,
        Self::Movaps,
        Self::Exception,
    ];

    /// The steps that the guest reports, with their numbers.
    const REPORTED_BY_GUEST: [(u8, Self); 5] =
        [(1, Self::RealMode), (2, Self::ProtectedMode), (3, Self::LongMode), (4, Self::Movaps), (5, Self::Exception)];

    /// The step's name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::CreateVm => "create-vm",
            Self::RealMode => "real-mode",
            Self::ProtectedMode => "protected-mode",
            Self::LongMode => "long-mode",
            Self::Movaps => "movaps",
            Self::Exception => "exception",
        }
    }
}

impl fmt::Display for PreflightStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Result of the preflight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preflight {
    pub passed: Vec<PreflightStep>,
    /// The first failed step and what happened; `None` if all steps passed.
    pub failure: Option<(PreflightStep, String)>,
}

impl Preflight {
    /// The accelerator to use: KVM only if every step passed, otherwise QEMU's emulation (TCG) with the reason.
    pub fn report(&self) -> AcceleratorReport {
        match &self.failure {
            None => AcceleratorReport { accelerator: Accelerator::Kvm, failed_step: None, detail: None },
            Some((step, detail)) => AcceleratorReport {
                accelerator: Accelerator::Tcg,
                failed_step: Some(step.name().to_owned()),
                detail: Some(detail.clone()),
            },
        }
    }
}

/// Runs the preflight. Returns at most about one second after `deadline`.
///
/// Meanwhile, SIGURG has an empty handler in this process; the previous handler is restored afterwards.
pub fn preflight(deadline: Duration) -> Preflight {
    run("/dev/kvm", guest::PROGRAM, deadline)
}

/// Messages of the guest's thread.
enum GuestEvent {
    Passed(PreflightStep),
    /// The guest has ended: all steps passed, or the error in the step after the last one that passed.
    Ended(Result<(), String>),
}

fn run(device: &str, program: &'static [u8], deadline: Duration) -> Preflight {
    // The signal handler belongs to the whole process, so only one preflight may run at a time.
    static PREFLIGHT_LOCK: Mutex<()> = Mutex::new(());
    let _alone = PREFLIGHT_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let _handler = match EmptyHandler::install() {
        Ok(handler) => handler,
        Err(error) => return PassedSteps::default().into_failure(format!("cannot set a signal handler: {error}")),
    };

    let (sender, receiver) = mpsc::channel();
    let overdue = Arc::new(AtomicBool::new(false));
    let device = device.to_owned();
    let thread = std::thread::Builder::new().name("kvm-preflight".to_owned()).spawn({
        let overdue = Arc::clone(&overdue);
        move || {
            let ended = run_steps(&device, program, &overdue, &mut |step| drop(sender.send(GuestEvent::Passed(step))));
            drop(sender.send(GuestEvent::Ended(ended)));
        }
    });
    let thread = match thread {
        Ok(thread) => thread,
        Err(error) => {
            return PassedSteps::default().into_failure(format!("cannot start a thread for the guest: {error}"));
        }
    };

    let mut collected = PassedSteps::default();
    let mut until = Instant::now() + deadline;
    let mut kicks_left = ABANDON_TIMEOUT.as_millis() / SIGNAL_INTERVAL.as_millis();
    loop {
        match receiver.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(GuestEvent::Passed(step)) => collected.passed.push(step),
            Ok(GuestEvent::Ended(Ok(()))) => return collected.into_result(),
            Ok(GuestEvent::Ended(Err(detail))) => return collected.into_failure(detail),
            Err(RecvTimeoutError::Timeout) if kicks_left > 0 => {
                overdue.store(true, Ordering::Relaxed);
                // A signal that arrives just before the thread enters the guest has no effect, so it is repeated.
                if thread.is_finished() || pthread_kill(thread.as_pthread_t(), Signal::SIGURG).is_err() {
                    kicks_left = 1;
                }
                kicks_left -= 1;
                until = Instant::now() + SIGNAL_INTERVAL;
            }
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                tracing::warn!("the thread of the KVM preflight does not respond; abandoning it");
                return collected.into_failure(format!("no response within {deadline:?}, not even to signals"));
            }
        }
    }
}

#[derive(Default)]
struct PassedSteps {
    passed: Vec<PreflightStep>,
}

impl PassedSteps {
    fn into_failure(self, detail: String) -> Preflight {
        let step =
            PreflightStep::ALL.into_iter().find(|step| !self.passed.contains(step)).unwrap_or(PreflightStep::Exception);
        Preflight { passed: self.passed, failure: Some((step, detail)) }
    }

    fn into_result(self) -> Preflight {
        if self.passed == PreflightStep::ALL {
            Preflight { passed: self.passed, failure: None }
        } else {
            self.into_failure("the guest ended without reporting this step".to_owned())
        }
    }
}

/// Executes all steps in order and calls `passed` after each.
fn run_steps(
    device: &str,
    program: &[u8],
    overdue: &AtomicBool,
    passed: &mut dyn FnMut(PreflightStep),
) -> Result<(), String> {
    let path = CString::new(device).map_err(|error| error.to_string())?;
    let kvm = Kvm::new_with_path(&path).map_err(|error| format!("cannot open {device}: {error}"))?;
    if kvm.get_api_version() != 12 {
        return Err(format!("{device} has API version {}, not 12", kvm.get_api_version()));
    }
    passed(PreflightStep::Open);

    let memory = GuestMemory::new(&guest::memory_image(program));
    let vm = kvm.create_vm().map_err(|error| format!("KVM_CREATE_VM: {error}"))?;
    // Processors without "unrestricted guest" need three pages here. The address is far from the guest's memory.
    vm.set_tss_address(0xfffb_d000).map_err(|error| format!("KVM_SET_TSS_ADDR: {error}"))?;
    let region = kvm_userspace_memory_region {
        slot: 0,
        flags: 0,
        guest_phys_addr: 0,
        memory_size: guest::MEMORY as u64,
        userspace_addr: memory.address(),
    };
    #[expect(unsafe_code, reason = "guest memory is handed to the kernel by address")]
    // SAFETY: the region is page-aligned memory of this process with the given length. `memory` is declared before `vm`, so
    // it is dropped after it, and this process does not access it from here on.
    unsafe { vm.set_user_memory_region(region) }.map_err(|error| format!("KVM_SET_USER_MEMORY_REGION: {error}"))?;
    let mut vcpu = vm.create_vcpu(0).map_err(|error| format!("KVM_CREATE_VCPU: {error}"))?;
    let features =
        kvm.get_supported_cpuid(KVM_MAX_CPUID_ENTRIES).map_err(|error| format!("KVM_GET_SUPPORTED_CPUID: {error}"))?;
    vcpu.set_cpuid2(&features).map_err(|error| format!("KVM_SET_CPUID2: {error}"))?;
    let mut segments = vcpu.get_sregs().map_err(|error| format!("KVM_GET_SREGS: {error}"))?;
    segments.cs.base = 0;
    segments.cs.selector = 0;
    vcpu.set_sregs(&segments).map_err(|error| format!("KVM_SET_SREGS: {error}"))?;
    vcpu.set_regs(&kvm_regs { rip: guest::ENTRY_ADDRESS, rflags: 2, ..kvm_regs::default() })
        .map_err(|error| format!("KVM_SET_REGS: {error}"))?;
    passed(PreflightStep::CreateVm);

    let mut expected = PreflightStep::REPORTED_BY_GUEST.into_iter();
    loop {
        if overdue.load(Ordering::Relaxed) {
            return Err(format!(
                "the guest did not finish this step before the deadline; it is {}",
                current_address_text(&vcpu)
            ));
        }
        let ended = match vcpu.run() {
            Ok(VcpuExit::IoOut(guest::STEP_PORT, &[number])) => match expected.next() {
                Some((next, step)) if next == number => {
                    passed(step);
                    if step == PreflightStep::Exception {
                        return Ok(());
                    }
                    continue;
                }
                _ => format!("the guest reported step {number} out of order"),
            },
            Ok(VcpuExit::Hlt) => "the guest's check of its own result failed".to_owned(),
            Ok(VcpuExit::InternalError) => {
                "KVM could not run the guest's instruction (KVM_EXIT_INTERNAL_ERROR)".to_owned()
            }
            Ok(VcpuExit::Shutdown) => "the guest's processor shut down (triple fault)".to_owned(),
            Ok(VcpuExit::Intr) => continue,
            Ok(other) => format!("KVM left the guest unexpectedly: {other:?}"),
            Err(error) if [nix::libc::EINTR, nix::libc::EAGAIN].contains(&error.errno()) => continue,
            Err(error) => format!("KVM_RUN: {error}"),
        };
        return Err(format!("{ended}, {}", current_address_text(&vcpu)));
    }
}

/// The guest's current address, for error messages.
fn current_address_text(vcpu: &VcpuFd) -> String {
    vcpu.get_regs().map_or_else(
        |_| "at an unknown address".to_owned(),
        |registers| format!("at guest address {:#x}", registers.rip),
    )
}

/// Page-aligned memory for a guest.
struct GuestMemory(Vec<Page>);

#[derive(Clone)]
#[repr(C, align(4096))]
struct Page([u8; 4096]);

impl GuestMemory {
    fn new(image: &[u8]) -> Self {
        let (pages, rest) = image.as_chunks::<4096>();
        debug_assert!(rest.is_empty(), "guest memory is whole pages");
        Self(pages.iter().map(|page| Page(*page)).collect())
    }

    fn address(&self) -> u64 {
        self.0.as_ptr() as u64
    }
}

/// Installs an empty handler for SIGURG, because an ignored signal would interrupt nothing. Restores the previous handler
/// on drop.
struct EmptyHandler(SigAction);

impl EmptyHandler {
    fn install() -> nix::Result<Self> {
        extern "C" fn nothing(_: i32) {}
        let action = SigAction::new(SigHandler::Handler(nothing), SaFlags::empty(), SigSet::empty());
        #[expect(unsafe_code, reason = "signal handlers may run anywhere")]
        // SAFETY: the handler does nothing.
        unsafe { sigaction(Signal::SIGURG, &action) }.map(Self)
    }
}

impl Drop for EmptyHandler {
    fn drop(&mut self) {
        #[expect(unsafe_code, reason = "signal handlers may run anywhere")]
        // SAFETY: this restores the previous handler.
        let restored = unsafe { sigaction(Signal::SIGURG, &self.0) };
        restored.expect("the previous signal action is valid");
    }
}

#[cfg(test)]
mod tests;
