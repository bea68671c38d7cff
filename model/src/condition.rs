//! Conditions: named facts about an object, in the format of Kubernetes.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum ConditionStatus {
    True,
    False,
    /// It cannot be determined at present.
    Unknown,
}

impl ConditionStatus {
    pub const fn from_bool(is_true: bool) -> Self {
        if is_true { Self::True } else { Self::False }
    }
}

impl fmt::Display for ConditionStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        })
    }
}

/// A named fact about an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Condition {
    /// Name in UpperCamelCase, such as `Ready`.
    pub kind: String,
    pub status: ConditionStatus,
    /// Reason in UpperCamelCase, for programs.
    pub reason: String,
    /// Explanation for people, as a sentence.
    pub message: String,
    /// When `status` last changed.
    pub since: Timestamp,
}

/// Adds a condition, or replaces the one of the same kind. `since` is kept if the status did not change.
///
/// Returns whether anything changed.
pub fn set(conditions: &mut Vec<Condition>, mut new: Condition) -> bool {
    match conditions.iter_mut().find(|existing| existing.kind == new.kind) {
        Some(existing) => {
            if existing.status == new.status {
                new.since = existing.since;
            }
            let changed = *existing != new;
            *existing = new;
            changed
        }
        None => {
            conditions.push(new);
            conditions.sort_by(|a, b| a.kind.cmp(&b.kind));
            true
        }
    }
}
