//! Decides when beginnings and ends of problems become one message.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::Liveness;
use berth_model::problem::Problem;
use berth_model::vm::VmPhase;
use berth_model::{Millis, Timestamp};
use berth_state::Cluster;

use super::{Kind, MAX_OF_KIND, is_silenced};
use crate::liveness::TimeScale;

/// A message leaves when nothing has joined it for so long. The hosts of a rack are lost within seconds.
const QUIET: Millis = Millis::seconds(20);
const LONGEST_WAIT: Millis = Millis::seconds(120);

/// A VM that crashes again and again runs for moments. That neither ends its problem nor starts its delay anew.
const LONGEST_GAP: Millis = Millis::seconds(60);
const SHORTEST_END: Millis = Millis::seconds(10);

/// The differences to what was announced, by key and whether it is an end. A new leader counts again.
#[derive(Default)]
pub(crate) struct Grouping(BTreeMap<(String, bool), Difference>);

struct Difference {
    due_at: Millis,
    seen_at: Millis,
}

impl Grouping {
    /// The problems that have begun and the keys of those that have ended, when it is time. `current` is sorted by kind.
    pub(crate) fn decide(
        &mut self,
        view: &Cluster,
        current: &[Problem],
        (now, wall_clock): (Millis, Timestamp),
        scale: TimeScale,
    ) -> Option<(Vec<Problem>, Vec<String>)> {
        let open = &view.notifications.as_ref()?.open;
        let mut begun = to_announce(open, current, |problem| is_silenced(view, problem, wall_clock));
        let keys: BTreeSet<&String> = current.iter().chain(&begun).map(|problem| &problem.key).collect();
        let gone = open.values().filter(|old| !keys.contains(&old.key) && !may_go_on(view, current, old));
        let mut ended: Vec<&Problem> = gone.collect();
        begun.retain(|problem| is_news(open, problem));

        for (problem, is_end) in begun.iter().map(|new| (new, false)).chain(ended.iter().map(|old| (*old, true))) {
            let delay =
                if is_end { Kind::delay_of(problem).clamp(SHORTEST_END, LONGEST_GAP) } else { Kind::delay_of(problem) };
            let due_at = Millis(now.0 + scale.apply(delay).0);
            let difference = self.0.entry((problem.key.clone(), is_end)).or_insert(Difference { due_at, seen_at: now });
            *difference = Difference { due_at: due_at.min(difference.due_at), seen_at: now };
        }
        self.0
            .retain(|(_, is_end), seen| now.0 - seen.seen_at.0 <= if *is_end { 0 } else { scale.apply(LONGEST_GAP).0 });
        let wait = |seen: &Difference| now.0.checked_sub(seen.due_at.0).filter(|_| seen.seen_at == now);
        let waits = || self.0.values().filter_map(wait);
        if waits().min()? < scale.apply(QUIET).0 && waits().max()? < scale.apply(LONGEST_WAIT).0 {
            return None;
        }
        self.0.retain(|_, seen| wait(seen).is_none());
        begun.retain(|problem| !self.0.contains_key(&(problem.key.clone(), false)));
        ended.retain(|problem| !self.0.contains_key(&(problem.key.clone(), true)));
        Some((begun, ended.into_iter().map(|problem| problem.key.clone()).collect()))
    }
}

fn is_news(open: &BTreeMap<String, Problem>, problem: &Problem) -> bool {
    open.get(&problem.key).is_none_or(|old| old.severity < problem.severity)
}

/// Whether a problem may have left the list only because its source says nothing any more.
fn may_go_on(view: &Cluster, current: &[Problem], old: &Problem) -> bool {
    let is_silent = |name: &str| {
        name.parse().ok().and_then(|name| view.host_by_name(&name)).is_some_and(|host| host.liveness != Liveness::Alive)
    };
    let vm = old
        .object
        .split_once('/')
        .and_then(|(project, name)| view.vm_by_name(&project.parse().ok()?, &name.parse().ok()?));
    match (old.object_kind.as_str(), vm) {
        // Its job may have been forgotten.
        (_, Some(vm)) if old.kind == Kind::BackupFailed.name() => {
            let oldest_job = view.storage.jobs.values().map(|job| job.meta.created_at).min();
            !view.backups_of_vm(vm.uid()).any(|backup| backup.is_good() && Some(backup.created_at) >= oldest_job)
        }
        ("vm", Some(vm)) => crate::status::phase_of(view, vm) == VmPhase::Unknown,
        ("host", _) => is_silent(&old.object),
        ("pool" | "peer", _) => {
            old.cause.split("host ").skip(1).filter_map(|rest| rest.split(':').next()).any(is_silent)
        }
        ("controller", _) => {
            current.iter().any(|own| own.kind == Kind::ControllerDown.name() && own.object == old.object)
        }
        // It has expired.
        ("token", _) => view.tokens.contains_key(old.object.as_str()),
        _ => false,
    }
}

/// New problems as far as their kind has room, and one that stands for the rest.
fn to_announce(
    open: &BTreeMap<String, Problem>,
    current: &[Problem],
    is_silenced: impl Fn(&Problem) -> bool,
) -> Vec<Problem> {
    let mut chosen = Vec::new();
    for alike in current.chunk_by(|one, next| one.kind == next.kind) {
        let room = MAX_OF_KIND.saturating_sub(alike.iter().filter(|problem| !is_news(open, problem)).count());
        let mut new = alike.iter().filter(|problem| is_news(open, problem) && !is_silenced(problem));
        chosen.extend(new.by_ref().take(room).cloned());
        if let Some(next) = new.next() {
            chosen.push(Problem {
                key: format!("{}:*", next.kind),
                object: String::new(),
                title: format!("more than {MAX_OF_KIND} problems of the kind {}", next.kind),
                cause: format!("not listed here: {}", new.count() + 1),
                ..next.clone()
            });
        }
    }
    chosen
}
