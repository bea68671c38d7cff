//! Why a VM cannot migrate, whatever the target.

use berth_model::vm::Vm;
use berth_state::Cluster;

/// Why a VM cannot migrate to any host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Obstacle {
    /// A clause about the VM, such as `it is being deleted`.
    pub reason: String,
    /// Whether it is expected to pass without anybody's help.
    pub is_temporary: bool,
}

/// The reason of [`find_obstacle`].
pub fn obstacle(view: &Cluster, vm: &Vm) -> Option<String> {
    find_obstacle(view, vm).map(|obstacle| obstacle.reason)
}

/// Lasting obstacles come first, so that nobody waits in vain. A migration of the VM is no obstacle.
pub fn find_obstacle(view: &Cluster, vm: &Vm) -> Option<Obstacle> {
    if let Some(reason) = view.migration_obstacle(vm) {
        return Some(Obstacle { reason, is_temporary: false });
    }
    view.migration_delay(vm).map(|reason| Obstacle { reason, is_temporary: true })
}
