//! The seeds of `./x test`, and the suites that take turns: each run has one of them.
//!
//! A file in the tree decides both. So a commit has the same verdict as the one before, unless it changes the code.

use std::fs;

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::Deserialize;

use crate::checkout;

pub(crate) const FILE: &str = "tests/rotation.toml";

/// A run uses fewer consecutive seeds than this, so the next one repeats none.
const SEEDS_PER_RUN: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Turn {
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
    /// An upgrade from the last release, which must be built first
    Upgrade,
    /// Labs that lose a controller, a host or a disk, or are restored
    Recovery,
}

impl Turn {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().expect("every turn has a name").get_name().to_owned()
    }

    fn next(self) -> Self {
        let mut later = Self::value_variants().iter().cycle().skip_while(|turn| **turn != self).skip(1);
        *later.next().expect("the turns repeat for ever")
    }

    /// Its tests, as a filter of nextest.
    pub(crate) fn filter(self) -> &'static str {
        match self {
            Self::Faults => {
                "binary_id(berth-integration::faults) or test(killed_leader_is_replaced_within_three_seconds)"
            }
            Self::KillPoints => "test(/^(crash_points|storage::crashes|migration::faults)::/)",
            Self::Backend => "package(/^berth-(libvirt|lab)$/) and kind(test)",
            Self::Consensus => "package(berth-raftsim)",
            Self::Install => "binary_id(berth-integration::install)",
            Self::Upgrade => "package(berth-integration) and test(/^upgrade::/)",
            Self::Recovery => {
                "package(berth-integration) and (test(/^(backup|disk|failures|members|moves|supervision)::/) \
                 or test(/^(failover::outages|storage::(lost_disk|new_pool|recovery))::/) \
                 or test(/::(watch_from_removed_revision|host_metrics_survive_hung_vm|slow_migration|confirmed_dead_host)_/))"
            }
        }
    }

    /// The code that it is there to test, and its own, by the start of their paths.
    pub(super) fn subjects(self) -> &'static [&'static str] {
        match self {
            Self::Faults => &["raft/src/", "tests/integration/src/faults/", "tests/integration/tests/faults/"],
            Self::KillPoints => &[
                "hostd/src/",
                "hostd/core/src/",
                "tests/integration/tests/lab/crash_points",
                "tests/integration/tests/lab/migration/faults",
                "tests/integration/tests/lab/storage/crashes",
            ],
            Self::Backend => &["hostd/libvirt/", "tests/lab/"],
            Self::Consensus => &["raft/"],
            Self::Install => &[
                "docs/operations/install.md",
                "packaging/",
                "tests/integration/tests/install.rs",
                "tests/integration/tests/server/",
            ],
            Self::Upgrade => &[
                "controller/state/src/record",
                "hostd/core/src/ledger",
                "lib/stored/",
                "proto/",
                "raft/src/",
                "tests/integration/tests/lab/upgrade",
                "xtask/src/released",
            ],
            Self::Recovery => &["controller/", "hostd/", "raft/src/", "tests/integration/tests/lab/"],
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rotation {
    pub(super) turn: Turn,
    seed: u64,
    property_seed: u64,
}

impl Rotation {
    pub(super) fn read() -> Result<Self> {
        let text = fs::read_to_string(checkout::root().join(FILE)).with_context(|| format!("cannot read {FILE}"))?;
        toml::from_str(&text).with_context(|| format!("{FILE} is invalid"))
    }

    /// The environment variables with the seeds, except those that the developer has set.
    pub(super) fn variables(self) -> Vec<(&'static str, String)> {
        let all = [
            ("BERTH_CLUSTERS_FROM", self.seed),
            ("BERTH_FAULTS_SEED", self.seed),
            ("BERTH_HISTORIES_FROM", self.seed),
            ("PROPTEST_RNG_SEED", self.property_seed),
        ];
        let unset = all.into_iter().filter(|(name, _)| std::env::var_os(name).is_none());
        unset.map(|(name, seed)| (name, seed.to_string())).collect()
    }

    fn next(self) -> Self {
        Self { turn: self.turn.next(), seed: self.seed + SEEDS_PER_RUN, property_seed: self.property_seed + 1 }
    }

    fn to_text(self) -> String {
        format!(
            "# What `./x test` runs, the same on every commit until `./x advance` changes this file.\n\n\
             # The one of the suites that take turns.\nturn = \"{}\"\n\
             # The first seed of the simulations, and the seed of the test with real faults.\nseed = {}\n\
             # The seed of the property tests.\nproperty_seed = {}\n",
            self.turn.name(),
            self.seed,
            self.property_seed
        )
    }
}

/// `./x advance`: writes the next turn and the next seeds.
pub(crate) fn advance() -> Result<()> {
    let next = Rotation::read()?.next();
    fs::write(checkout::root().join(FILE), next.to_text()).with_context(|| format!("cannot write {FILE}"))?;
    println!("it is now the turn of {}, with new seeds; run ./x test, and commit {FILE} alone", next.turn.name());
    Ok(())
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
    fn advancing_gives_every_turn_and_new_seeds() {
        let mut rotation = Rotation::read().unwrap();
        let mut turns = Vec::new();
        for _ in Turn::value_variants() {
            let next: Rotation = toml::from_str(&rotation.next().to_text()).unwrap();
            assert!(next.seed > rotation.seed && next.property_seed > rotation.property_seed, "{next:?}");
            turns.push(next.turn);
            rotation = next;
        }
        assert!(Turn::value_variants().iter().all(|turn| turns.contains(turn)), "{turns:?}");
    }

    #[test]
    fn only_other_turns_are_left_out() {
        assert_eq!(restrict("a or b", Turn::value_variants()), "(a or b)");
        assert_eq!(
            restrict(
                "a",
                &[Turn::Faults, Turn::KillPoints, Turn::Backend, Turn::Install, Turn::Upgrade, Turn::Recovery]
            ),
            "(a) and not (package(berth-raftsim))"
        );
    }
}
