//! Problems of updates.

use berth_model::problem::Problem;
use berth_model::update::RolloutState;
use berth_model::{Millis, Timestamp};
use berth_state::Cluster;

use super::Kind;

const LONGEST_STAGE: Millis = Millis::seconds(3 * 3600);

pub(super) fn find(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    let updates = &view.updates;
    let available = crate::update::available_version(view).filter(|_| !updates.is_active());
    found
        .extend(available.map(|version| Kind::UpdateAvailable.of("", format!("the channel offers version {version}"))));
    let failing = updates.settings.iter().filter(|settings| !settings.found.problem.is_empty());
    found.extend(failing.map(|settings| Kind::UpdateSourceFails.of("", &settings.found.problem)));
    if let Some(rollout) = &updates.rollout {
        let last_step = updates.machines.values().map(|machine| machine.stage_since).max().unwrap_or(now);
        if rollout.state == RolloutState::Failed {
            found.push(Kind::UpdateStuck.of("", &rollout.message));
        } else if rollout.state == RolloutState::Running
            && !rollout.waits_for_window
            && now.since(last_step) > LONGEST_STAGE
        {
            found.push(Kind::UpdateStuck.of("", format!("no machine has made a step since {last_step}")));
        }
    }
    let outdated = view.vms.values().filter(|vm| vm.has_old_qemu()).count();
    found.extend(
        (outdated > 0).then(|| Kind::VmsOnOldQemu.of("", format!("VMs whose host has replaced its QEMU: {outdated}"))),
    );
}
