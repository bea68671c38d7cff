//! The suites that take turns: each push runs one of them.
//!
//! The commit decides whose turn it is, so a developer's run and CI's run the same tests.

use clap::ValueEnum;

use crate::checkout;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Turn {
    /// A real cluster under faults and load
    Faults,
    /// A daemon that is killed at each step
    KillPoints,
    /// The libvirt backend and the lab on their own
    Backend,
    /// The simulation of the replicated log
    Consensus,
    /// The packages on the reference server
    Install,
}

impl Turn {
    /// Consecutive commits have different turns.
    pub(super) fn of_this_commit() -> Self {
        let count = checkout::output(checkout::command("git").args(["rev-list", "--count", "HEAD"]));
        Self::of_commit_number(count.ok().and_then(|count| count.trim().parse().ok()).unwrap_or_default())
    }

    fn of_commit_number(number: usize) -> Self {
        Self::value_variants()[number % Self::value_variants().len()]
    }

    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("every turn has a name").get_name().to_owned()
    }

    /// Its tests, as a filter of nextest.
    fn filter(self) -> &'static str {
        match self {
            Self::Faults => {
                "binary_id(berth-integration::faults) or test(killed_leader_is_replaced_within_three_seconds)"
            }
            Self::KillPoints => "test(/^(crash_points|storage::crashes|migration::faults)::/)",
            Self::Backend => "package(/^berth-(libvirt|lab)$/) and kind(test)",
            Self::Consensus => "package(berth-raftsim)",
            Self::Install => "binary_id(berth-integration::install)",
        }
    }
}

/// Narrows a filter of nextest: of the suites in rotation, only those of these turns remain.
pub(super) fn restrict(filter: &str, turns: &[Turn]) -> String {
    let others = Turn::value_variants().iter().filter(|turn| !turns.contains(turn));
    others.fold(format!("({filter})"), |filter, turn| format!("{filter} and not ({})", turn.filter()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_commits_run_every_turn() {
        let all = Turn::value_variants();
        let turns: Vec<_> = (100..100 + all.len()).map(Turn::of_commit_number).collect();
        assert!(all.iter().all(|turn| turns.contains(turn)), "{turns:?}");
    }

    #[test]
    fn only_other_turns_are_left_out() {
        assert_eq!(restrict("a or b", Turn::value_variants()), "(a or b)");
        assert_eq!(
            restrict("a", &[Turn::Faults, Turn::KillPoints, Turn::Backend, Turn::Install]),
            "(a) and not (package(berth-raftsim))"
        );
    }
}
