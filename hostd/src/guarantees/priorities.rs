//! Gives each running QEMU the [`Priority`] of its VM: after a start, a migration or a growth, and after a start of the daemon.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::Input;
use berth_host::priority::Priority;
use berth_hostsys::qemu::QemuProcess;
use berth_libvirt::metadata::domain_name;
use berth_model::{Condition, VmUid};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::run_blocking;
use crate::backend::HostBackend;
use crate::clock::now;
use crate::driver::Handle;
use crate::facts::condition;
use crate::placements::Placements;

/// Events can be lost, and calls fail.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// While hundreds of VMs start, one round serves many.
const MIN_PAUSE: Duration = Duration::from_millis(200);

struct Priorities {
    backend: Arc<HostBackend>,
    given: HashMap<VmUid, (QemuProcess, Priority)>,
}

pub(super) async fn run(backend: Arc<HostBackend>, handle: Handle, domain_events: Arc<Notify>) {
    let (mut state, mut changes) = (Priorities { backend, given: HashMap::new() }, handle.placement_changes());
    loop {
        let placements = Arc::clone(&changes.borrow_and_update());
        let has_weights;
        (state, has_weights) = run_blocking(state, move |state| state.give_all(&placements)).await;
        if let Some(has_weights) = has_weights {
            handle.send(Input::Conditions(vec![weights_condition(has_weights)])).await;
        }
        sleep(MIN_PAUSE).await;
        tokio::select! {
            () = domain_events.notified() => {}
            () = sleep(CHECK_INTERVAL) => {}
            result = changes.changed() => if result.is_err() { return },
        }
    }
}

impl Priorities {
    /// Returns whether libvirt has applied a weight, if it was asked for one.
    fn give_all(&mut self, placements: &Placements) -> Option<bool> {
        self.given.retain(|vm, (process, priority)| {
            placements.get(vm).is_some_and(|placed| placed.entitlement.priority == *priority)
                && process.resident_memory().is_some()
        });
        let mut has_weights = None;
        for (vm, placed) in placements {
            if self.given.contains_key(vm) {
                continue;
            }
            let Some(process) = QemuProcess::find(Path::new("/"), &domain_name(*vm)) else { continue };
            let priority = placed.entitlement.priority;
            if let Err(error) = process.set_kill_score(priority.kill_score) {
                tracing::info!(vm.id = %vm, %error, "cannot set the OOM score of the VM");
            }
            if placed.entitlement.is_migrating {
                continue;
            }
            match self.backend.libvirt().set_cpu_weight(*vm, priority.cpu_weight) {
                Ok(is_applied) => {
                    has_weights = Some(is_applied);
                    self.given.insert(*vm, (process, priority));
                }
                Err(error) => tracing::info!(vm.id = %vm, %error, "the VM has no CPU weight yet; retrying"),
            }
        }
        has_weights
    }
}

fn weights_condition(has_weights: bool) -> Condition {
    let (reason, message) = if has_weights {
        ("Applied", "VMs share CPU time in proportion to their bookings")
    } else {
        (
            "NoCgroups",
            "bookings do not change the CPU time of VMs, because libvirt does not use the cgroup controller cpu: \
             remove cgroup_controllers from /etc/libvirt/qemu.conf, then restart libvirt and the running VMs",
        )
    };
    condition("CpuWeights", has_weights, reason, message.to_owned(), now().wall)
}
