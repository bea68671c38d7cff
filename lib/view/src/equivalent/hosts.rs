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
    let command = Command::new("ha settings").each("mode", mode).each("lease-time", request.lease_ms.take().map(span));
    Some(command.each("max-fenced", max_fenced).each("reserve", reserve))
}
