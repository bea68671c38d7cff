//! Requests about updates.

use std::mem::take;

use berth_proto::v1;

use super::command::Command;
use super::span;

pub(super) fn configure(request: &mut v1::ConfigureUpdatesRequest) -> Option<Command> {
    let settings = request.settings.take()?;
    if settings == v1::UpdateSettings::default() {
        return Some(Command::new("update check"));
    }
    let v1::UpdateSettings {
        source,
        key,
        proxy,
        channel,
        automatic,
        window,
        batch_size,
        machine_timeout_ms,
        renew_vms,
    } = settings;
    let command = Command::new("update settings")
        .each("source", source)
        .each("publisher-key", key)
        .each("proxy", proxy)
        .each("channel", channel)
        .each("automatic", automatic)
        .each("window", window)
        .each("batch-size", batch_size)
        .each("machine-timeout", machine_timeout_ms.map(span))
        .each("renew-vms", renew_vms);
    Some(command)
}

pub(super) fn start(request: &mut v1::StartRolloutRequest) -> Option<Command> {
    let v1::RolloutTarget { version, packages, machines } = request.target.take()?;
    let command = Command::new("update start");
    let command = if version.is_empty() { command } else { command.word(version) };
    Some(command.flag("packages", packages).each("machine", machines).flag("now", take(&mut request.now)))
}

pub(super) fn steer(request: &mut v1::SteerRolloutRequest) -> Option<Command> {
    Some(match v1::RolloutAction::try_from(take(&mut request.action)).ok()? {
        v1::RolloutAction::Unspecified => return None,
        v1::RolloutAction::Pause => Command::new("update pause"),
        v1::RolloutAction::Cancel => Command::new("update cancel"),
        v1::RolloutAction::Rollback => Command::new("update rollback"),
        v1::RolloutAction::Resume => {
            Command::new("update resume").each("skip", take(&mut request.skip)).flag("now", take(&mut request.now))
        }
    })
}
