//! What an index means for this cluster.

use std::collections::BTreeMap;

use berth_model::Timestamp;
use berth_model::update::{ChannelIndex, ChannelState, UpdateSettings, has_reached};
use berth_state::Cluster;
use berth_state::updates::UpdateCommand;

use crate::storage::limit_text;

/// The command that stores what was read from the source; none if nothing is new.
pub(crate) fn channel_note(
    settings: &UpdateSettings,
    read: Result<ChannelIndex, String>,
    now: Timestamp,
) -> Option<UpdateCommand> {
    let mut found = ChannelState { index: settings.found.index.clone(), ..ChannelState::default() };
    let offered = read.and_then(|mut index| {
        keep_withdrawals(&mut index, &found.index);
        index.check_follows(&found.index)?;
        // Its withdrawals count whatever the time is.
        found.index = index;
        found.index.offered(settings.spec.channel, now)
    });
    match offered {
        Ok(versions) => found.offered = versions,
        Err(problem) => found.problem = problem,
    }
    limit_text(&mut found.problem);
    let is_new = !settings.is_checked || found != settings.found;
    is_new.then_some(UpdateCommand::NoteChannel { generation: settings.meta.generation, found })
}

/// A source that was restored from an older copy and renewed does not know them.
fn keep_withdrawals(index: &mut ChannelIndex, accepted: &ChannelIndex) {
    for withdrawn in accepted.releases.iter().filter(|release| release.is_withdrawn) {
        match index.releases.iter_mut().find(|release| release.version == withdrawn.version) {
            Some(release) => release.is_withdrawn = true,
            None => index.releases.push(withdrawn.clone()),
        }
    }
}

/// The number of hosts with each version.
pub fn host_versions(view: &Cluster) -> BTreeMap<&str, u32> {
    let mut counts = BTreeMap::new();
    for host in view.hosts.values() {
        *counts.entry(host.inventory.release()).or_default() += 1;
    }
    counts
}

/// The newest version in the channel, if a host lacks it.
pub fn available_version(view: &Cluster) -> Option<&str> {
    let newest = &view.updates.offered_release("").ok()?.version;
    host_versions(view).keys().any(|running| !has_reached(running, newest)).then_some(newest)
}

/// The version that needs no approval. None is started twice, because that would undo what an operator has decided.
pub(crate) fn version_to_start(view: &Cluster) -> Option<&str> {
    let settings = view.updates.settings.as_ref().filter(|settings| settings.spec.is_automatic)?;
    let version = available_version(view)?;
    let was_last = view.updates.rollout.as_ref().is_some_and(|last| last.version == version);
    (!was_last && version != settings.declined && view.updates.start_obstacle().is_none()).then_some(version)
}
