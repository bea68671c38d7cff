//! Warnings about clocks and about the time of the cluster.

use std::collections::BTreeMap;

use berth_control::clock::{self, ClockState, Machine};
use berth_model::Timestamp;
use berth_proto::v1;
use berth_state::Cluster;

use super::warnings::warning;

pub(super) fn clock_warnings(
    view: &Cluster,
    now: Timestamp,
    state: ClockState,
    wrong_clocks: &BTreeMap<Machine, i64>,
) -> Vec<v1::Warning> {
    let mut warnings = Vec::new();
    for (machine, seconds_ahead) in wrong_clocks {
        let (member, subject) = match machine {
            Machine::Controller(name) => (name.as_str(), "its clock".to_owned()),
            Machine::Host(name) => ("", format!("the clock of host {name}")),
        };
        let (amount, direction) =
            (describe(seconds_ahead.unsigned_abs()), if *seconds_ahead > 0 { "ahead" } else { "behind" });
        let message = format!("{subject} is {amount} {direction}; check its time service");
        let subject = if let Machine::Host(name) = machine { name.to_string() } else { String::new() };
        warnings.push(v1::Warning { subject, ..warning("ClockWrong", member, message) });
    }
    let has_jumped = state == ClockState::Jumped || view.time.jumped_at.is_some();
    if state == ClockState::Disputed {
        let message = "no majority of the clocks shows the same time; no backup expires until they are corrected";
        warnings.push(warning("ClocksDisagree", "", message.into()));
    } else if has_jumped && !clock::is_settled(view, state, now) {
        let message = format!(
            "the clocks have jumped, or the controllers were down for long; no backup expires in the day after that, so \
             check that it is {now}"
        );
        warnings.push(warning("TimeJumped", "", message));
    }
    if view.is_ahead_of(now) && !view.checks_time() {
        let message = format!(
            "a wrong clock has moved the time of the cluster to {}, so new tokens are expired and deadlines do not pass; \
             'berth cluster raise-version' sets it back",
            view.last_entry_time
        );
        warnings.push(warning("TimeAhead", "", message));
    }
    warnings
}

fn describe(seconds: u64) -> String {
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "seconds"));
    format!("{} {unit}", (seconds + length / 2) / length)
}

#[cfg(test)]
mod tests {
    use berth_model::Millis;
    use berth_model::testing::{NOW, name};
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn wrong_clocks_and_times_are_named() {
        let texts = |view: &Cluster, now, state, wrong: &[(Machine, i64)]| -> Vec<String> {
            let warnings = clock_warnings(view, now, state, &wrong.iter().cloned().collect());
            warnings.iter().map(|one| format!("{} {} {}", one.kind, one.member, one.message)).collect()
        };
        let (view, earlier) = (World::new().cluster, NOW.minus(Millis::seconds(3600)));
        assert!(texts(&view, NOW, ClockState::Steady, &[]).is_empty());
        let wrong = [(Machine::Controller("c2".into()), 30 * 86_400 - 1), (Machine::Host(name("h7")), -45)];
        assert_eq!(
            texts(&view, NOW, ClockState::Steady, &wrong),
            [
                "ClockWrong c2 its clock is 30 days ahead; check its time service",
                "ClockWrong  the clock of host h7 is 45 seconds behind; check its time service"
            ]
        );
        assert!(texts(&view, NOW, ClockState::Disputed, &[])[0].starts_with("ClocksDisagree"));
        assert!(texts(&view, NOW, ClockState::Jumped, &[])[0].starts_with("TimeJumped"));
        assert!(texts(&World::with_version(3).cluster, earlier, ClockState::Steady, &[])[0].starts_with("TimeAhead"));
    }
}
