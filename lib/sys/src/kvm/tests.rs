use std::process::{Command, Stdio};

use super::*;

#[test]
fn steps_are_in_order() {
    assert!(PreflightStep::ALL.is_sorted());
    assert_eq!(
        PreflightStep::ALL.map(PreflightStep::name),
        ["open", "create-vm", "real-mode", "protected-mode", "long-mode", "movaps", "exception"]
    );
    assert_eq!(PreflightStep::REPORTED_BY_GUEST.map(|(_, step)| step), PreflightStep::ALL[2..]);
}

#[test]
fn kvm_is_reported_only_if_all_steps_pass() {
    let all = PassedSteps { passed: PreflightStep::ALL.to_vec() }.into_result();
    assert_eq!(all.report(), AcceleratorReport { accelerator: Accelerator::Kvm, failed_step: None, detail: None });
    for count in 0..PreflightStep::ALL.len() {
        let some = PassedSteps { passed: PreflightStep::ALL[..count].to_vec() }.into_result();
        assert_eq!(some.report().accelerator, Accelerator::Tcg);
        assert_eq!(some.report().failed_step.as_deref(), Some(PreflightStep::ALL[count].name()));
        assert!(some.report().detail.is_some());
    }
}

#[test]
fn missing_device_fails_at_open() {
    let found = run("/dev/kvm-is-not-here", guest::PROGRAM, PREFLIGHT_TIMEOUT);
    assert_eq!(found.passed, []);
    let (step, detail) = found.failure.unwrap();
    assert_eq!(step, PreflightStep::Open);
    assert!(detail.contains("/dev/kvm-is-not-here"), "{detail}");
}

const DEVICE: &str = "/dev/kvm";

#[test]
fn local_preflight_ends_within_deadline() {
    let begin = Instant::now();
    let found = preflight(PREFLIGHT_TIMEOUT);
    assert!(begin.elapsed() < PREFLIGHT_TIMEOUT + ABANDON_TIMEOUT, "took {:?}", begin.elapsed());
    let tried = [PreflightStep::Open, PreflightStep::CreateVm, PreflightStep::RealMode];
    let is_usable = std::fs::File::options().read(true).write(true).open(DEVICE).is_ok();
    assert_eq!(found.passed.starts_with(&tried), is_usable, "{found:?}");
    assert_eq!(found.passed, PreflightStep::ALL[..found.passed.len()]);
    assert_eq!(found.failure.is_none(), found.passed == PreflightStep::ALL);
    if let Some((step, _)) = &found.failure {
        assert_eq!(*step, PreflightStep::ALL[found.passed.len()]);
    }
}

/// On a machine without KVM, `./x test` reports these as skipped.
mod with_device {
    use super::*;

    #[test]
    fn endless_guest_is_interrupted_at_deadline() {
        // mov al, 1; out 0xe9, al; jmp $
        let begin = Instant::now();
        let found = run(DEVICE, &[0xb0, 0x01, 0xe6, 0xe9, 0xeb, 0xfe], Duration::from_millis(300));
        assert!(begin.elapsed() < Duration::from_secs(2), "took {:?}", begin.elapsed());
        assert_eq!(found.passed, PreflightStep::ALL[..3]);
        let (step, detail) = found.failure.unwrap();
        assert_eq!(step, PreflightStep::ProtectedMode);
        assert!(detail.contains("deadline") && detail.contains("0x1004"), "{detail}");
    }

    #[test]
    fn wrong_result_or_step_order_is_a_failure() {
        // hlt
        let halted = run(DEVICE, &[0xf4], PREFLIGHT_TIMEOUT);
        assert_eq!(halted.failure.as_ref().unwrap().0, PreflightStep::RealMode, "{halted:?}");
        // mov al, 5; out 0xe9, al; hlt
        let skipping = run(DEVICE, &[0xb0, 0x05, 0xe6, 0xe9, 0xf4], PREFLIGHT_TIMEOUT);
        assert_eq!(skipping.failure.as_ref().unwrap().0, PreflightStep::RealMode, "{skipping:?}");
    }
}

/// Proves that the program itself is correct, on any processor. A failing KVM cannot show that.
#[test]
fn tcg_passes_all_steps() {
    let dir = tempfile::tempdir().unwrap();
    let memory = dir.path().join("memory");
    let firmware = dir.path().join("firmware");
    let words = dir.path().join("words");
    std::fs::write(&memory, guest::memory_image(guest::PROGRAM)).unwrap();
    // A firmware that only jumps to the program, from the reset vector 16 bytes before its end.
    let mut rom = vec![0xf4; 64 << 10];
    rom[(64 << 10) - 16..][..5].copy_from_slice(&[0xea, 0x00, 0x10, 0x00, 0x00]);
    std::fs::write(&firmware, rom).unwrap();

    let mut qemu = Command::new("qemu-system-x86_64")
        .args(["-accel", "tcg", "-machine", "pc", "-m", "16", "-nodefaults", "-display", "none", "-no-reboot"])
        .arg("-bios")
        .arg(&firmware)
        .arg("-device")
        .arg(format!("loader,file={},addr=0,force-raw=on", memory.display()))
        .arg("-debugcon")
        .arg(format!("file:{}", words.display()))
        .stdin(Stdio::null())
        .spawn()
        .expect("qemu-system-x86_64 is installed");
    let until = Instant::now() + Duration::from_secs(30);
    let mut messages = Vec::new();
    while messages.len() < PreflightStep::REPORTED_BY_GUEST.len()
        && Instant::now() < until
        && qemu.try_wait().unwrap().is_none()
    {
        std::thread::sleep(Duration::from_millis(10));
        messages = std::fs::read(&words).unwrap_or_default();
    }
    qemu.kill().unwrap();
    qemu.wait().unwrap();
    assert_eq!(messages, PreflightStep::REPORTED_BY_GUEST.map(|(number, _)| number));
}
