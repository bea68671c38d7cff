//! Why the cluster keeps a VM down during an outage, and in which order VMs return (decision 37).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Power, Vm};
use crate::{Epoch, Millis};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Hold {
    /// The host of the placement with this epoch has lost one of its pools. It ends the guest, which then starts elsewhere.
    LostPool(Epoch),
    /// The whole cluster shuts down.
    Shutdown { is_forced: bool },
    /// It waits for its turn to start. This stops no guest.
    Turn,
}

impl Vm {
    pub fn is_given_up(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| self.hold == Some(Hold::LostPool(assignment.epoch)))
    }

    /// What its host is told.
    pub fn ordered_power(&self) -> Power {
        match self.hold {
            Some(Hold::Shutdown { is_forced }) => {
                Power { off: true, forced: is_forced || self.power.off && self.power.forced, ..self.power }
            }
            Some(Hold::LostPool(_)) if self.is_given_up() => Power { off: true, forced: true, ..self.power },
            Some(Hold::LostPool(_) | Hold::Turn) | None => self.power,
        }
    }

    /// None also for a value that was stored before the labels had a meaning.
    pub fn start_order(&self) -> Option<StartOrder> {
        StartOrder::of(&self.meta.labels).ok().flatten()
    }
}

/// The place of a VM among those of its project. Labels carry it, so that every API and every kind of manifest has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StartOrder {
    /// Lower ones start first, and stop last.
    pub rank: u32,
    /// How long it runs before the next rank starts.
    pub delay: Millis,
}

impl StartOrder {
    pub const RANK_LABEL: &str = "berth.dev/start-order";
    pub const DELAY_LABEL: &str = "berth.dev/start-delay";
    const MAX_DELAY: Millis = Millis::seconds(3600);

    /// The error names the label, and what it takes.
    pub fn of(labels: &BTreeMap<String, String>) -> Result<Option<Self>, String> {
        let (rank_label, delay_label) = (Self::RANK_LABEL, Self::DELAY_LABEL);
        let (rank, delay) = match (labels.get(rank_label), labels.get(delay_label)) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(format!("the label {delay_label} needs the label {rank_label}")),
            (Some(rank), delay) => (rank, delay.map_or("0", String::as_str)),
        };
        let rank = rank.parse().map_err(|_| format!("the label {rank_label} takes a number from 0, not {rank:?}"))?;
        let invalid = || format!("the label {delay_label} takes a time up to 60m, such as 30s or 2m, not {delay:?}");
        Ok(Some(Self {
            rank,
            delay: parse_delay(delay).filter(|delay| *delay <= Self::MAX_DELAY).ok_or_else(invalid)?,
        }))
    }
}

fn parse_delay(text: &str) -> Option<Millis> {
    let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let seconds = match unit.to_ascii_lowercase().as_str() {
        "" | "s" => 1,
        "m" | "min" => 60,
        "h" => 3600,
        _ => return None,
    };
    Some(Millis::seconds(u64::from(number.parse::<u32>().ok()?) * seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(rank: &str, delay: &str) -> Result<Option<StartOrder>, String> {
        let labels = [(StartOrder::RANK_LABEL, rank), (StartOrder::DELAY_LABEL, delay)];
        let given = labels.into_iter().filter(|(_, value)| !value.is_empty());
        StartOrder::of(&given.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn labels_give_rank_and_delay() {
        assert_eq!(order("", ""), Ok(None));
        for (text, seconds) in [("", 0), ("45", 45), ("30S", 30), ("2m", 120), ("1h", 3600)] {
            assert_eq!(order("10", text), Ok(Some(StartOrder { rank: 10, delay: Millis::seconds(seconds) })));
        }
        for (rank, delay) in [("first", ""), ("", "30s"), ("1", "61m"), ("1", "soon"), ("1", "1.5m")] {
            assert!(order(rank, delay).is_err(), "{rank} {delay}");
        }
    }
}
