//! Sets of CPU threads in the kernel's list form, `0-3,8`.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ThreadId;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a CPU list; write ranges such as 0-3,8")]
pub struct ThreadSetError(pub String);

/// A set of CPU threads.
///
/// Stored as ranges that all copies share, because after every event a host compares and copies the set of its shared
/// threads for each VM. On a machine with a hundred threads, this set has one or two ranges.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ThreadSet(Arc<[ThreadRange]>);

/// First and last thread, both included. The ranges of a set are in ascending order, with gaps between them.
type ThreadRange = (u32, u32);

impl ThreadSet {
    /// Highest accepted thread number: more than any machine has, and few enough for the memory.
    pub const MAX_THREAD_ID: u32 = 8191;

    pub fn union(sets: impl IntoIterator<Item = Self>) -> Self {
        let mut ranges = Vec::new();
        for set in sets {
            ranges.extend(set.ranges());
        }
        Self::from_ranges(ranges)
    }

    /// Its threads that are not in the other set.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut left = Vec::new();
        for (first, last) in self.ranges() {
            let mut next = Some(first);
            let earlier = other.0.partition_point(|(_, to)| *to < first);
            for &(from, to) in other.0[earlier..].iter().take_while(|(from, _)| *from <= last) {
                left.extend(next.filter(|next| *next < from).map(|next| (next, from - 1)));
                next = to.checked_add(1);
            }
            left.extend(next.filter(|next| *next <= last).map(|next| (next, last)));
        }
        Self::from_ranges(left)
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.iter().any(|thread| other.contains(thread))
    }

    /// This set, or the other one if this is empty.
    #[must_use]
    pub fn or(self, other: &Self) -> Self {
        if self.is_empty() { other.clone() } else { self }
    }

    pub fn contains(&self, thread: ThreadId) -> bool {
        let behind = self.0.partition_point(|(first, _)| *first <= thread.0);
        behind > 0 && thread.0 <= self.0[behind - 1].1
    }

    /// Threads in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = ThreadId> + '_ {
        self.0.iter().flat_map(|(first, last)| (*first..=*last).map(ThreadId))
    }

    /// Ranges in ascending order.
    pub(super) fn ranges(&self) -> impl Iterator<Item = ThreadRange> + '_ {
        self.0.iter().copied()
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|(first, last)| (last - first) as usize + 1).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn from_ranges(mut ranges: Vec<ThreadRange>) -> Self {
        if ranges.is_empty() {
            // Most sets of most VMs are empty, and this one needs no allocation.
            return Self::default();
        }
        ranges.sort_unstable();
        ranges.dedup_by(|(first, last), (_, end_before)| {
            let touches = *first <= end_before.saturating_add(1);
            if touches {
                *end_before = u32::max(*end_before, *last);
            }
            touches
        });
        Self(ranges.into())
    }
}

impl FromIterator<ThreadId> for ThreadSet {
    fn from_iter<I: IntoIterator<Item = ThreadId>>(threads: I) -> Self {
        let mut ranges: Vec<ThreadRange> = Vec::new();
        for ThreadId(thread) in threads {
            // Most threads come in ascending order.
            match ranges.last_mut() {
                Some((_, last)) if last.checked_add(1) == Some(thread) => *last = thread,
                _ => ranges.push((thread, thread)),
            }
        }
        Self::from_ranges(ranges)
    }
}

/// Serialized as the list of its threads, so that the stored form does not depend on the form in memory.
impl Serialize for ThreadSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = serializer.serialize_seq(Some(self.len()))?;
        for thread in self.iter() {
            members.serialize_element(&thread)?;
        }
        members.end()
    }
}

impl<'de> Deserialize<'de> for ThreadSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Vec::<ThreadId>::deserialize(deserializer)?.into_iter().collect())
    }
}

impl FromStr for ThreadSet {
    type Err = ThreadSetError;

    /// Parses the kernel's list format. A blank text is the empty set.
    fn from_str(text: &str) -> Result<Self, ThreadSetError> {
        let refuse = || ThreadSetError(text.chars().take(80).collect());
        let number = |digits: &str| {
            digits.trim().parse::<u32>().ok().filter(|number| *number <= Self::MAX_THREAD_ID).ok_or_else(refuse)
        };
        let mut ranges = Vec::new();
        for part in text.trim().split(',').filter(|part| !part.trim().is_empty()) {
            let (first, last) = match part.split_once('-') {
                Some((first, last)) => (number(first)?, number(last)?),
                None => (number(part)?, number(part)?),
            };
            if first > last {
                return Err(refuse());
            }
            ranges.push((first, last));
        }
        Ok(Self::from_ranges(ranges))
    }
}

impl ThreadSet {
    fn write_to(&self, text: &mut impl fmt::Write) -> fmt::Result {
        // Each page of a list shows thousands of sets, and the formatter would take several times as long.
        let mut digits = itoa::Buffer::new();
        let mut comma = "";
        for (first, last) in &*self.0 {
            text.write_str(comma)?;
            text.write_str(digits.format(*first))?;
            if last > first {
                text.write_str("-")?;
                text.write_str(digits.format(*last))?;
            }
            comma = ",";
        }
        Ok(())
    }
}

impl fmt::Display for ThreadSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.width().is_none() {
            return self.write_to(f);
        }
        let mut text = String::new();
        self.write_to(&mut text)?;
        f.pad(&text)
    }
}

impl fmt::Debug for ThreadSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn thread_set_roundtrips(threads in proptest::collection::btree_set(0_u32..300, 0..40)) {
            let set: ThreadSet = threads.into_iter().map(ThreadId).collect();
            prop_assert_eq!(set.to_string().parse::<ThreadSet>().unwrap(), set);
        }

        #[test]
        fn thread_set_ignores_order_of_members(
            threads in proptest::collection::vec((0_u32..40).prop_map(ThreadId), 0..40)
        ) {
            let set: ThreadSet = threads.iter().copied().collect();
            let members: std::collections::BTreeSet<ThreadId> = threads.into_iter().collect();
            prop_assert_eq!(set.len(), members.len());
            prop_assert!((0..42).map(ThreadId).all(|thread| set.contains(thread) == members.contains(&thread)));
            prop_assert_eq!(set.iter().collect::<Vec<_>>(), members.iter().copied().collect::<Vec<_>>());
            prop_assert_eq!(&members.into_iter().collect::<ThreadSet>(), &set);
        }

        #[test]
        fn difference_and_intersection_have_the_right_members(
            ours in proptest::collection::btree_set((0_u32..40).prop_map(ThreadId), 0..30),
            theirs in proptest::collection::btree_set((0_u32..40).prop_map(ThreadId), 0..30),
        ) {
            let [set, other] = [&ours, &theirs].map(|threads| threads.iter().copied().collect::<ThreadSet>());
            prop_assert_eq!(set.without(&other), ours.difference(&theirs).copied().collect::<ThreadSet>());
            prop_assert_eq!(set.intersection(&other), ours.intersection(&theirs).copied().collect::<ThreadSet>());
        }

        #[test]
        fn parsing_thread_set_never_panics(text in "[0-9,\\- ]{0,30}") {
            let _ = text.parse::<ThreadSet>();
        }
    }

    #[test]
    fn excessive_thread_range_is_rejected() {
        assert!("0-4294967295".parse::<ThreadSet>().is_err());
        assert!("3-1".parse::<ThreadSet>().is_err());
    }
}
