//! The status of a member and of its cluster.

use std::time::Duration;

use std::collections::BTreeMap;
use std::fmt;

use crate::membership::lost_data_message;
use crate::options::Member;

/// The current leader as this member knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Leadership {
    /// Latest term that this member knows.
    pub term: u64,
    /// The leader of that term, if it is known and this member is running.
    pub leader: Option<Member>,
    /// Whether this member is the leader. It may have lost the leadership without knowing it yet: use a proposal or a
    /// read barrier for anything that must be true now.
    pub is_leader: bool,
}

/// Whether a member is in service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ServiceState {
    /// The member is in service.
    #[default]
    Running,
    /// The member was shut down.
    Stopped,
    /// The member stopped after an error, usually of its disk; it should be reopened when the cause is fixed.
    Failed(String),
    /// The cluster excluded the member because it was removed or lost data that it had acknowledged. The reason says
    /// what to do; reopening the member does not help.
    Excluded(String),
}

/// Whether a member has a vote.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum VotingRole {
    /// The member has a vote.
    #[default]
    Voter,
    /// The member receives the log and has no vote.
    Learner,
}

/// Progress of a snapshot transfer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransferProgress {
    /// Bytes transferred so far.
    pub bytes: u64,
    /// Total size in bytes.
    pub total_bytes: u64,
}

/// The status of one member as this one sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// ID, name, addresses and failure domain.
    pub member: Member,
    /// Whether it is a voter or a learner.
    pub role: VotingRole,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Index of the last entry known to match the leader's log; only on the leader.
    pub replicated_index: Option<u64>,
    /// Milliseconds since it last responded to the leader; only on the leader.
    pub silent_ms: Option<u64>,
    /// ID of the member that it replaces as soon as it has caught up.
    pub replaces: Option<u64>,
    /// Whether it lost data that it had acknowledged, so that its vote does not count; only on the leader.
    pub has_lost_data: bool,
    /// Progress of the snapshot that the leader sends to it; only on the leader.
    pub snapshot_progress: Option<TransferProgress>,
}

/// A condition that an operator should check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Warning {
    /// Several voters are in the same failure domain.
    SharedFailureDomain {
        /// The shared failure domain.
        failure_domain: String,
        /// Names of the voters.
        members: Vec<String>,
    },
    /// The number of voters is even: one of them adds no fault tolerance.
    EvenVoters {
        /// The current number of voters.
        voters: usize,
    },
    /// A change of the voters is in progress.
    MembershipChanging,
    /// A member lost data that it had acknowledged.
    HasLostData {
        /// Name of the member.
        member: String,
    },
    /// The disk of this member takes too long to sync writes.
    SlowDisk {
        /// Median duration of the recent syncs, in milliseconds.
        median_ms: u64,
    },
    /// This member rejects proposals because its store or disk is full.
    Full {
        /// Which limit was reached, and what to do.
        reason: String,
    },
}

impl fmt::Display for Warning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SharedFailureDomain { failure_domain, members } => {
                write!(
                    formatter,
                    "{} share the failure domain {failure_domain:?}: one failure can stop all of them",
                    members.join(" and ")
                )
            }
            Self::EvenVoters { voters } => {
                write!(
                    formatter,
                    "a cluster with {voters} voters tolerates only as many failures as one with {}; add or remove a voter",
                    voters - 1
                )
            }
            Self::MembershipChanging => {
                formatter.write_str("a change of the voters is in progress; it completes when a majority responds")
            }
            Self::HasLostData { member } => formatter.write_str(&lost_data_message(member)),
            Self::SlowDisk { median_ms } => write!(
                formatter,
                "the disk of this member takes {median_ms} ms to sync a write; this delays all changes and can cause elections"
            ),
            Self::Full { reason } => formatter.write_str(reason),
        }
    }
}

impl Warning {
    /// The warnings that follow from the list of members.
    pub(crate) fn of(members: &[MemberStatus], is_changing: bool) -> Vec<Self> {
        let voters: Vec<_> = members.iter().filter(|member| member.role == VotingRole::Voter).collect();
        let mut domains: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for MemberStatus { member, .. } in voters.iter().filter(|voter| !voter.member.failure_domain.is_empty()) {
            domains.entry(&member.failure_domain).or_default().push(member.name.clone());
        }
        let shared = domains.into_iter().filter(|(_, members)| members.len() > 1).map(|(failure_domain, members)| {
            Self::SharedFailureDomain { failure_domain: failure_domain.to_owned(), members }
        });
        let even = (!voters.is_empty() && voters.len().is_multiple_of(2) && !is_changing)
            .then_some(Self::EvenVoters { voters: voters.len() });
        let forgetful = members
            .iter()
            .filter(|member| member.has_lost_data)
            .map(|member| Self::HasLostData { member: member.member.name.clone() });
        shared.chain(even).chain(is_changing.then_some(Self::MembershipChanging)).chain(forgetful).collect()
    }
}

/// The state of the cluster as one member sees it. Indexes are `None` until such an entry exists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// ID of this member.
    pub id: u64,
    /// Whether this member is in service.
    pub state: ServiceState,
    /// Latest term that this member knows.
    pub term: u64,
    /// The leader of that term, if known.
    pub leader: Option<Member>,
    /// All members, ordered by ID.
    pub members: Vec<MemberStatus>,
    /// Index of the last entry in this member's log.
    pub last_log_index: Option<u64>,
    /// Index of the last entry that this member knows to be committed.
    pub committed_index: Option<u64>,
    /// Index of the last entry that this member's state machine has applied.
    pub applied_index: Option<u64>,
    /// Index of the last entry in this member's newest snapshot.
    pub snapshot_index: Option<u64>,
    /// Index of the last entry that was purged from this member's log.
    pub purged_index: Option<u64>,
    /// Progress of the snapshot that this member is receiving.
    pub snapshot_progress: Option<TransferProgress>,
    /// Size of this member's log on disk, in bytes.
    pub log_bytes: u64,
    /// Size of this member's newest snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// Why this member rejects proposals when it is the leader: its store or disk is full. `None` if it accepts them.
    pub full_reason: Option<String>,
    /// Conditions that an operator should check.
    pub warnings: Vec<Warning>,
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(name: &str, failure_domain: &str) -> MemberStatus {
        let member = Member { name: name.to_owned(), failure_domain: failure_domain.to_owned(), ..Member::default() };
        MemberStatus { member, ..MemberStatus::default() }
    }

    #[test]
    fn voters_in_one_failure_domain_cause_a_warning() {
        let mut members =
            vec![voter("a", "rack 1"), voter("b", "rack 2"), voter("c", "rack 1"), voter("d", ""), voter("e", "")];
        let warnings = Warning::of(&members, false);
        let shared = Warning::SharedFailureDomain {
            failure_domain: "rack 1".to_owned(),
            members: vec!["a".to_owned(), "c".to_owned()],
        };
        assert_eq!(warnings, std::slice::from_ref(&shared));
        assert_eq!(shared.to_string(), "a and c share the failure domain \"rack 1\": one failure can stop all of them");
        members[2].role = VotingRole::Learner;
        assert_eq!(Warning::of(&members, false), [Warning::EvenVoters { voters: 4 }]);
        assert_eq!(Warning::of(&members, true), [Warning::MembershipChanging]);
    }
}

/// Disk writes of a member's log since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Number of syncs. Many changes can share one sync.
    pub syncs: u64,
    /// Bytes appended to the log.
    pub bytes: u64,
}
