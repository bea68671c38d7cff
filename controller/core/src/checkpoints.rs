//! Compares the states of the members by the digests that each stored at the same checkpoints (invariant: Diverged
//! members stop).
//!
//! The log is the same on every member, so a difference means that one of them applied it differently, because of a
//! fault in the program, its memory or its disk. Of two members nobody can tell which one is right, but more than
//! half of the voters are. So a member serves only while no difference is known, or while more than half of all
//! voters have its digest:
//!
//! ```text
//!   no difference among the known digests            serve
//!   a difference, more than half have mine           serve, and name the diverged members
//!   a difference, more than half have another        stop for good: this member must be removed and added again
//!   a difference, and no digest has more than half   stop until one has: of two members both stop, and so do two of
//!                                                    three that differ while the third is down
//! ```

use std::collections::BTreeMap;

use berth_state::{Checkpoint, Digest};

/// Result of the comparison.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// No difference is known.
    Consistent,
    /// More than half of the voters agree with this member; the listed ones do not.
    OthersDiverged(Vec<String>),
    /// There is a difference at this checkpoint, and no digest has more than half of the voters.
    Undecided(u64),
    /// More than half of the voters agree on another digest at this checkpoint.
    Diverged(u64),
}

/// Compares the checkpoints of this member with those of others, by their names. `voters` counts all voters,
/// including unreachable ones.
pub fn compare(own: &[Checkpoint], others: &BTreeMap<String, Vec<Checkpoint>>, voters: usize) -> Comparison {
    let mut comparison = Comparison::Consistent;
    for own_checkpoint in own {
        let mut groups: BTreeMap<Digest, usize> = BTreeMap::from([(own_checkpoint.digest, 1)]);
        let mut differing = Vec::new();
        for (name, their_checkpoints) in others {
            let Some(checkpoint) =
                their_checkpoints.iter().find(|checkpoint| checkpoint.number == own_checkpoint.number)
            else {
                continue;
            };
            *groups.entry(checkpoint.digest).or_default() += 1;
            if checkpoint.digest != own_checkpoint.digest {
                differing.push(name.clone());
            }
        }
        if differing.is_empty() {
            continue;
        }
        let is_majority = |count: &usize| 2 * count > voters;
        match groups.iter().find(|(_, count)| is_majority(count)) {
            Some((digest, _)) if *digest == own_checkpoint.digest => {
                if comparison == Comparison::Consistent {
                    comparison = Comparison::OthersDiverged(differing);
                }
            }
            Some(_) => return Comparison::Diverged(own_checkpoint.number),
            None => comparison = Comparison::Undecided(own_checkpoint.number),
        }
    }
    comparison
}

#[cfg(test)]
mod tests {
    use berth_model::Revision;

    use super::*;

    fn test_checkpoints(points: &[(u64, u64)]) -> Vec<Checkpoint> {
        let digest = |seed: u64| Digest::from_bytes([u8::try_from(seed).unwrap(); 32]);
        let point = |(number, seed): &(u64, u64)| Checkpoint {
            number: *number,
            revision: Revision(number * 1000),
            digest: digest(*seed),
        };
        points.iter().map(point).collect()
    }

    fn other_members(answers: &[(&str, &[(u64, u64)])]) -> BTreeMap<String, Vec<Checkpoint>> {
        answers.iter().map(|(name, points)| ((*name).to_owned(), test_checkpoints(points))).collect()
    }

    #[test]
    fn members_without_known_difference_are_consistent() {
        let own = test_checkpoints(&[(1, 7), (2, 8)]);
        assert_eq!(
            compare(&own, &other_members(&[("c2", &[(1, 7), (2, 8)]), ("c3", &[(1, 7)])]), 3),
            Comparison::Consistent
        );
        assert_eq!(compare(&own, &other_members(&[("c2", &[(9, 1)])]), 3), Comparison::Consistent);
        assert_eq!(compare(&own, &BTreeMap::new(), 3), Comparison::Consistent);
        assert_eq!(compare(&[], &other_members(&[("c2", &[(9, 1)])]), 3), Comparison::Consistent);
    }

    #[test]
    fn diverged_minority_stops_and_is_named() {
        let (right, wrong): (&[_], &[_]) = (&[(1, 7), (2, 8)], &[(1, 7), (2, 9)]);
        assert_eq!(
            compare(&test_checkpoints(wrong), &other_members(&[("c2", right), ("c3", right)]), 3),
            Comparison::Diverged(2)
        );
        let comparison = compare(&test_checkpoints(right), &other_members(&[("c2", right), ("c3", wrong)]), 3);
        assert_eq!(comparison, Comparison::OthersDiverged(vec!["c3".into()]));
    }

    #[test]
    fn difference_without_majority_is_undecided() {
        let (one, two): (&[_], &[_]) = (&[(1, 7)], &[(1, 9)]);
        assert_eq!(
            compare(&test_checkpoints(one), &other_members(&[("c2", two)]), 2),
            Comparison::Undecided(1),
            "cluster of two"
        );
        assert_eq!(
            compare(&test_checkpoints(one), &other_members(&[("c2", two)]), 3),
            Comparison::Undecided(1),
            "the third member is down"
        );
        assert_eq!(
            compare(&test_checkpoints(one), &other_members(&[("c2", two), ("c3", one)]), 3),
            Comparison::OthersDiverged(vec!["c2".into()])
        );
        let three: &[_] = &[(1, 11)];
        assert_eq!(
            compare(&test_checkpoints(one), &other_members(&[("c2", two), ("c3", three)]), 3),
            Comparison::Undecided(1)
        );
        // Two of five against one: no digest has three yet.
        assert_eq!(
            compare(&test_checkpoints(two), &other_members(&[("c2", one), ("c3", one)]), 5),
            Comparison::Undecided(1)
        );
        assert_eq!(
            compare(&test_checkpoints(two), &other_members(&[("c2", one), ("c3", one), ("c4", one)]), 5),
            Comparison::Diverged(1)
        );
    }

    #[test]
    fn difference_at_older_checkpoint_is_detected() {
        let own = test_checkpoints(&[(1, 7), (2, 8)]);
        let answers = other_members(&[("c2", &[(1, 5), (2, 8)]), ("c3", &[(1, 5), (2, 8)])]);
        assert_eq!(compare(&own, &answers, 3), Comparison::Diverged(1));
    }
}
