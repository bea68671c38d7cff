//! Faults of a whole host: it loses its power, gets it back, or freezes.

use std::fs;

use nix::sys::signal::Signal;

use crate::error::{Error, IoContext as _, Result};
use crate::plan::{Member, MemberKind, Process, Program};
use crate::process::{self, ProcessIdentity, poll};
use crate::{KILL_TIMEOUT, Lab, network};

impl Lab {
    /// Ends all processes of a host at once, with its VMs. Its peers get no error; they only stop receiving packets. Has no
    /// effect on a host that is off.
    pub fn power_off(&self, host: &str) -> Result<()> {
        let host = self.host(host)?;
        network::silence(&self.plan, host)?;
        // No process may see another one end, and react.
        self.freeze(&host.name)?;
        let mut killed = Vec::new();
        let ended = poll(KILL_TIMEOUT, || {
            let found = process::in_network_namespace(&self.plan.namespace(host));
            if let Err(error) = signal_all(&found, Signal::SIGKILL) {
                return Some(Err(error));
            }
            // A process leaves its namespace before all its threads have ended.
            killed.extend(found);
            killed.retain(|process: &ProcessIdentity| process.is_alive());
            killed.is_empty().then_some(Ok(()))
        });
        ended.unwrap_or_else(|| Err(self.timeout_error(&host.name, "off", KILL_TIMEOUT)))?;
        for watchdog in self.processes_of(host).filter(|process| process.program == Program::Watchdog) {
            // The watchdog itself may be the caller.
            let running = self.running_identity(&watchdog.name)?;
            if let Some(running) = running.filter(|running| Some(*running) != ProcessIdentity::current()) {
                running.signal(Signal::SIGKILL)?;
                self.wait_for_exit(&watchdog.name, running, KILL_TIMEOUT)?;
            }
        }
        Ok(())
    }

    /// Boots a host: it has its disks, but a new boot ID, an empty `/run`, and no bridges or packet filter. Has no effect on
    /// a host that is on.
    pub fn power_on(&self, host: &str) -> Result<()> {
        if self.has_power(host)? {
            return Ok(());
        }
        let host = self.host(host)?;
        let dir = self.plan.member_dir(host);
        let (run, boot_id) = (dir.join("run"), dir.join("boot_id"));
        fs::remove_dir_all(&run).and_then(|()| fs::create_dir(&run)).with_io_context("empty", &run)?;
        let random = fs::read("/proc/sys/kernel/random/uuid");
        random.and_then(|id| fs::write(&boot_id, id)).with_io_context("write", &boot_id)?;
        network::renew_namespace(&self.plan, host)?;
        for process in self.processes_of(host) {
            self.start(&process.name)?;
            self.wait_ready(&process.name)?;
        }
        Ok(())
    }

    /// False after [`Self::power_off`], and after the host's watchdog has expired.
    pub fn has_power(&self, host: &str) -> Result<bool> {
        for process in self.processes_of(self.host(host)?) {
            if self.running_identity(&process.name)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Pauses all processes of a host, with its VMs. Its watchdog goes on.
    pub fn freeze(&self, host: &str) -> Result<()> {
        signal_all(&process::in_network_namespace(&self.plan.namespace(self.host(host)?)), Signal::SIGSTOP)
    }

    /// Continues all processes of a host that [`Self::freeze`] has paused.
    pub fn wake(&self, host: &str) -> Result<()> {
        signal_all(&process::in_network_namespace(&self.plan.namespace(self.host(host)?)), Signal::SIGCONT)
    }

    fn host(&self, name: &str) -> Result<&Member> {
        let found = self.plan.members_of_kind(MemberKind::Host).find(|host| host.name == name);
        found.ok_or_else(|| Error::NotAHost(name.to_owned()))
    }

    fn processes_of(&self, host: &Member) -> impl Iterator<Item = Process> {
        self.plan.processes().into_iter().filter(move |process| process.member == *host)
    }
}

fn signal_all(processes: &[ProcessIdentity], signal: Signal) -> Result<()> {
    processes.iter().try_for_each(|process| process.signal(signal).map(drop))
}
