//! Records what was acknowledged to a writer.

use std::collections::BTreeMap;
use std::fmt;

/// The acknowledged writes. Several lanes are written concurrently, each with consecutive numbers, so the last number
/// of each lane is sufficient.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcknowledgedWrites {
    /// Last acknowledged number of each lane.
    pub lanes: BTreeMap<u64, u64>,
    /// Last term in which the writer was the leader; its vote was on disk before.
    pub term: u64,
    /// Whether the writer has opened its store.
    pub is_ready: bool,
    /// Total number of acknowledged writes.
    pub count: u64,
}

/// A line of the writer's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriterLine {
    /// The store is open.
    Ready,
    /// The writer is the leader in this term.
    Term(u64),
    /// This number of this lane was acknowledged.
    Acknowledged { lane: u64, number: u64 },
}

impl fmt::Display for WriterLine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready => write!(formatter, "ready"),
            Self::Term(term) => write!(formatter, "term {term}"),
            Self::Acknowledged { lane, number } => write!(formatter, "safe {lane} {number}"),
        }
    }
}

impl WriterLine {
    /// Parses a line; `None` if it is incomplete.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut acknowledged_writes = line.split(' ');
        let kind = acknowledged_writes.next()?;
        let mut number = || acknowledged_writes.next()?.parse::<u64>().ok();
        match kind {
            "ready" => Some(Self::Ready),
            "term" => Some(Self::Term(number()?)),
            "safe" => Some(Self::Acknowledged { lane: number()?, number: number()? }),
            _ => None,
        }
    }
}

impl AcknowledgedWrites {
    pub(crate) fn record_line(&mut self, word: WriterLine) {
        match word {
            WriterLine::Ready => self.is_ready = true,
            WriterLine::Term(term) => self.term = self.term.max(term),
            WriterLine::Acknowledged { lane, number } => {
                let last = self.lanes.entry(lane).or_default();
                *last = number.max(*last);
                self.count += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_line_roundtrips() {
        for word in [WriterLine::Ready, WriterLine::Term(7), WriterLine::Acknowledged { lane: 3, number: 17 }] {
            assert_eq!(WriterLine::parse(&word.to_string()), Some(word));
        }
        assert_eq!(WriterLine::parse("safe 3 "), None);
    }

    #[test]
    fn last_number_of_each_lane_is_kept() {
        let mut acknowledged = AcknowledgedWrites::default();
        for number in [1, 2, 3] {
            acknowledged.record_line(WriterLine::Acknowledged { lane: 5, number });
        }
        assert_eq!((acknowledged.lanes[&5], acknowledged.count), (3, 3));
    }
}
