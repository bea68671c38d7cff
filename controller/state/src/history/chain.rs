//! Hash chain over the history: the link of each record depends on it and on all records before it.
//!
//! Whoever changes, removes, adds or moves a record changes all later links. The last link is part of the state's
//! digest, which members compare. With a link from an earlier day, an operator can check whether the current chain
//! still contains it, even if the whole history was rewritten on all members.

use std::fmt;
use std::str::FromStr;

use berth_model::Revision;

use super::{Block, History};
use crate::hash::sha256;
use crate::record::{self, RecordError};

/// SHA-256 hash over a record and all records before it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Link(pub [u8; 32]);

impl Link {
    /// Link of the next record, given its encoding.
    pub(crate) fn next_link(self, encoded: &[u8]) -> Self {
        Self(sha256(|hasher| {
            hasher.update(&self.0);
            hasher.update(encoded);
        }))
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a link is 64 hexadecimal digits")]
pub struct ParseLinkError;

impl FromStr for Link {
    type Err = ParseLinkError;

    fn from_str(text: &str) -> Result<Self, ParseLinkError> {
        let mut bytes = [0; 32];
        let digits = text.as_bytes();
        if digits.len() != 64 {
            return Err(ParseLinkError);
        }
        for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
            let digit = |digit: u8| char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok());
            *byte = digit(pair[0]).zip(digit(pair[1])).map(|(high, low)| high << 4 | low).ok_or(ParseLinkError)?;
        }
        Ok(Self(bytes))
    }
}

/// Result of a successful check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerifiedChain {
    /// Number of records that were checked.
    pub checked_record_count: u64,
    /// Revision of the last record up to the requested one. If there is none, the revision after which the history
    /// starts.
    pub revision: Revision,
    /// Link at this revision.
    pub link: Link,
}

/// Why a check failed.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    /// The links of these records do not match.
    #[error(
        "the history was tampered with or damaged: a record between revision {valid_until} and {broken_at} was altered, removed, added or moved"
    )]
    BrokenLink {
        /// The chain is valid up to this revision.
        valid_until: Revision,
        /// The chain is not valid at this revision.
        broken_at: Revision,
    },
    #[error(transparent)]
    Record(#[from] RecordError),
}

/// Checks the chain from its first to its last record, and returns the link at `at`, or at the end.
pub fn verify_links(history: &History, at: Option<Revision>) -> Result<VerifiedChain, ChainError> {
    let mut verified =
        VerifiedChain { checked_record_count: 0, revision: history.complete_after, link: history.base_link };
    let (mut link, mut last) = (history.base_link, history.complete_after);
    let mut follow = |encoded: &[u8], revision: Revision| {
        link = link.next_link(encoded);
        last = revision;
        verified.checked_record_count += 1;
        if at.is_none_or(|at| revision <= at) {
            (verified.revision, verified.link) = (revision, link);
        }
        link
    };
    for block in &history.blocks {
        let Block { record_count: count, first_revision: first, last_revision: until, last_link: stored_link, .. } =
            &**block;
        let records = block.unpack()?;
        let ends = [records.first(), records.last()].map(|record| record.map(|record| record.revision));
        let is_labelled = ends == [Some(*first), Some(*until)] && records.len() as u64 == *count;
        let found = records.iter().map(|record| follow(&record::encode_history(record), record.revision)).last();
        if !is_labelled || found != Some(*stored_link) {
            return Err(ChainError::BrokenLink { valid_until: Revision(first.0.saturating_sub(1)), broken_at: *until });
        }
    }
    let mut are_labelled = true;
    for (revision, encoded) in &history.unsealed_records {
        are_labelled &= record::decode_history(encoded)?.iter().map(|record| record.revision).eq([*revision]);
        follow(encoded, *revision);
    }
    if !are_labelled || link != history.head_link {
        let after = history.blocks.back().map_or(history.complete_after, |block| block.last_revision);
        return Err(ChainError::BrokenLink { valid_until: after, broken_at: last });
    }
    Ok(verified)
}

#[cfg(test)]
mod tests;
