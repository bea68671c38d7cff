//! Requests about hosts and failover.

use std::mem::take;

use berth_proto::v1;

use super::command::{Command, label_changes};
use super::span;
use crate::enum_name;

pub(super) fn update(request: &mut v1::UpdateHostRequest) -> Option<Command> {
    let name = take(&mut request.name);
    if let Some(cordoned) = request.cordoned.take() {
        return Some(Command::new(if cordoned { "host cordon" } else { "host uncordon" }).word(name));
    }
    let effect =
        |effect| if effect == 0 { String::new() } else { format!(":{}", enum_name::<v1::TaintEffect>(effect)) };
    let set = take(&mut request.set_taints).into_iter().map(|taint| {
        let value = if taint.value.is_empty() { String::new() } else { format!("={}", taint.value) };
        format!("{}{value}{}", taint.key, effect(taint.effect))
    });
    let removed = take(&mut request.remove_taints).into_iter().map(|key| format!("{}{}-", key.key, effect(key.effect)));
    let left_groups = take(&mut request.remove_groups).into_iter().map(|group| group + "-");
    let ratio = |percent: u32| format!("{}.{:02}", percent / 100, percent % 100);
    let command = Command::new("host update")
        .word(name)
        .each("zone", request.zone.take())
        .each("rack", request.rack.take())
        .each("label", label_changes(&mut request.set_labels, &mut request.remove_labels))
        .each("group", take(&mut request.add_groups).into_iter().chain(left_groups))
        .each("taint", removed.chain(set))
        .each("cpu-overcommit", request.cpu_overcommit_percent.take().map(ratio));
    Some(command.each("memory-overcommit", request.memory_overcommit_percent.take().map(ratio)))
}

pub(super) fn drain(request: &mut v1::StartDrainRequest) -> Option<Command> {
    Some(
        Command::new("host drain").word(take(&mut request.host)).each("deadline", request.deadline_ms.take().map(span)),
    )
}

pub(super) fn cancel_drain(request: &mut v1::CancelDrainRequest) -> Option<Command> {
    Some(Command::new("host drain").word(take(&mut request.host)).flag("cancel", true))
}

pub(super) fn confirm_dead(request: &mut v1::ConfirmDeadRequest) -> Option<Command> {
    Some(Command::new("host confirm-dead").word(take(&mut request.name)).text("yes-i-am-sure", &mut request.name_again))
}

pub(super) fn remove(request: &mut v1::RemoveHostRequest) -> Option<Command> {
    let command = Command::new("host remove").word(take(&mut request.name));
    Some(command.flag("never-returns", take(&mut request.never_returns)))
}

pub(super) fn adopt_orphan(request: &mut v1::AdoptOrphanRequest) -> Option<Command> {
    Some(Command::new("vm adopt").word(take(&mut request.vm)).text("host", &mut request.host))
}

pub(super) fn remove_orphan(request: &mut v1::RemoveOrphanRequest) -> Option<Command> {
    Some(Command::new("host remove-orphan").word(take(&mut request.host)).word(take(&mut request.vm)).flag("yes", true))
}

pub(super) fn switch_power(request: &mut v1::SwitchPowerRequest) -> Option<Command> {
    let action = match v1::PowerAction::try_from(take(&mut request.action)).ok()? {
        v1::PowerAction::Unspecified => return None,
        v1::PowerAction::On => "on",
        v1::PowerAction::Off => "off",
        v1::PowerAction::Reset => "reset",
    };
    Some(Command::new("host power").word(take(&mut request.host)).word(action.into()))
}

pub(super) fn set_bmc(request: &mut v1::SetBmcRequest) -> Option<Command> {
    let command = Command::new("host bmc set").word(take(&mut request.host)).text("url", &mut request.url);
    Some(command.text("secret", &mut request.secret).text("fingerprint", &mut request.fingerprint))
}

pub(super) fn failover_settings(request: &mut v1::UpdateFailoverSettingsRequest) -> Option<Command> {
    let mode = match v1::FailoverMode::try_from(take(&mut request.mode)).ok()? {
        v1::FailoverMode::Off => return Some(Command::new("ha disable")),
        v1::FailoverMode::Unspecified => None,
        v1::FailoverMode::Lease => Some("lease"),
        v1::FailoverMode::Bmc => Some("bmc"),
    };
    let max_fenced = request.max_fenced.take().map(|count| if count == 0 { "half".into() } else { count.to_string() });
    let reserve = request.reserve.take().map(|reserve| match reserve {
        v1::CapacityReserve { rack: true, .. } => "rack".into(),
        v1::CapacityReserve { hosts: 0, .. } => "none".into(),
        v1::CapacityReserve { hosts, .. } => hosts.to_string(),
    });
    // `settings` refuses a mode while failover is off.
    let verb = if mode.is_some() { "ha enable" } else { "ha settings" };
    let command = Command::new(verb).each("mode", mode).each("lease-time", request.lease_ms.take().map(span));
    let span_or =
        |word: &str, millis: Option<u64>| millis.map(|millis| if millis == 0 { word.into() } else { span(millis) });
    let command = command
        .each("max-fenced", max_fenced)
        .each("reserve", reserve)
        .each("bmc-wait", span_or("auto", request.bmc_wait_ms.take()))
        .each("boot-time", span_or("0s", request.boot_time_ms.take()))
        .each("after-fence", request.powers_on.take().map(|powers_on| if powers_on { "power-on" } else { "stay-off" }));
    Some(command.each("pool-wait", span_or("forever", request.pool_wait_ms.take())))
}

pub(super) fn suspend_failover(request: &mut v1::SuspendFailoverRequest) -> Option<Command> {
    Some(Command::new("ha suspend").option("for", span(take(&mut request.duration_ms))))
}

pub(super) fn begin_shutdown(request: &mut v1::BeginShutdownRequest) -> Option<Command> {
    let command = Command::new("cluster shutdown").option("within", span(take(&mut request.within_ms)));
    Some(command.flag("guests-only", take(&mut request.is_for_guests_only)).flag("yes", true))
}

pub(super) fn recall(request: &mut v1::RecallHostRequest) -> Option<Command> {
    Some(Command::new("host recall").word(take(&mut request.host)))
}
