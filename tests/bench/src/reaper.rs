//! Runs the benchmark below a process that adopts orphaned processes and reaps them immediately.
//!
//! libvirt reports the end of a QEMU process only after its parent has reaped it. QEMU's parent is the init
//! process. That of a container may need seconds, which would be counted as Berth's time.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use nix::sys::prctl;
use nix::sys::wait::{WaitStatus, wait};

/// Environment variable that marks the inner process.
const INNER: &str = "BERTH_BENCH_INNER";

/// Runs this program again as a child of a process that reaps orphans. Returns true in the outer process, when the
/// child has finished.
pub(crate) fn run_as_reaper() -> Result<bool> {
    if std::env::var_os(INNER).is_some() {
        return Ok(false);
    }
    prctl::set_child_subreaper(true).context("cannot make this process a subreaper")?;
    let mut inner = Command::new(std::env::current_exe()?);
    let inner = inner.args(std::env::args_os().skip(1)).env(INNER, "1").spawn()?;
    loop {
        match wait()? {
            WaitStatus::Exited(pid, code) if u32::try_from(pid.as_raw()) == Ok(inner.id()) => {
                ensure!(code == 0, "the benchmark failed with exit code {code}");
                return Ok(true);
            }
            WaitStatus::Signaled(pid, signal, _) if u32::try_from(pid.as_raw()) == Ok(inner.id()) => {
                anyhow::bail!("the benchmark was killed by {signal}");
            }
            _ => {}
        }
    }
}
