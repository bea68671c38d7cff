//! Stores the reasons why a VM is pending in the replicated state, so that every member can show them.

use berth_model::Name;
use berth_model::vm::Vm;
use berth_state::Body;

use crate::plan::Unschedulable;

/// Maximum number of pending VMs for which changed numbers in the reasons are stored.
///
/// Each placement and each deletion changes a number in the reasons of every pending VM. With thousands of them, one
/// event would cause thousands of log entries.
const MAX_PENDING_FOR_NUMBERS: usize = 64;

/// Maximum length of a stored reason in characters; it may contain text from a host.
const MAX_REASON_CHARS: usize = 240;

#[derive(Clone, Copy)]
pub(crate) enum NumberChanges {
    /// Store a reason again when anything in it has changed.
    Record,
    /// Store a reason again only when it has changed apart from its numbers.
    Ignore,
}

impl NumberChanges {
    pub(crate) const fn for_pending_count(count: usize) -> Self {
        if count <= MAX_PENDING_FOR_NUMBERS { Self::Record } else { Self::Ignore }
    }
}

/// The command that stores new reasons; none if the same reasons are stored already.
pub(crate) fn build_refusals_update(vm: &Vm, refused: &Unschedulable, number_changes: NumberChanges) -> Option<Body> {
    let hosts = u32::try_from(refused.host_count).unwrap_or(u32::MAX);
    let listed: Vec<(Name, String)> = refused
        .refusals
        .iter()
        .map(|(name, reason)| (name.clone(), reason.to_string().chars().take(MAX_REASON_CHARS).collect()))
        .collect();
    let same = |recorded: &str, now: &str| match number_changes {
        NumberChanges::Record => recorded == now,
        NumberChanges::Ignore => without_numbers(recorded).eq(without_numbers(now)),
    };
    let is_recorded = vm.unplaced.as_ref().is_some_and(|recorded| {
        recorded.hosts == hosts
            && recorded.refusals.len() == listed.len()
            && recorded
                .refusals
                .iter()
                .zip(&listed)
                .all(|(recorded, now)| recorded.0 == now.0 && same(&recorded.1, &now.1))
    });
    (!is_recorded).then(|| Body::NoteUnplaced { vm: vm.uid(), checked_host_count: hosts, refusals: listed })
}

/// The words of a reason that contain no digit.
fn without_numbers(reason: &str) -> impl Iterator<Item = &str> {
    reason.split(' ').filter(|word| !word.contains(|c: char| c.is_ascii_digit()))
}
