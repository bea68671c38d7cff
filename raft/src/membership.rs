//! Rules for membership changes, applied to a view that only the leader has.
//!
//! A change is one log entry, or two with a joint configuration between them if it changes several voters. openraft ensures
//! that one change is committed before the next one begins; this module checks that the cluster still has a working
//! majority afterwards. If a leader fails during a change, the next leader completes it ([`next_maintenance`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use openraft::ChangeMembers;

use crate::error::{Refusal, RefusalKind};
use crate::options::{Member, NewMember};
use crate::types::MemberInfo;

/// A learner can be promoted if it is at most this many entries behind the leader. At a high load, that many entries
/// are in flight to any member, and they can be sent within a moment.
const MAX_PROMOTION_LAG: u64 = 1000;

/// A requested membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    Add(NewMember),
    /// Makes a learner a voter.
    Promote(u64),
    Remove {
        id: u64,
        force: bool,
    },
    /// Adds a learner that replaces `dead` as soon as it has caught up.
    Replace {
        dead: u64,
        new_member: NewMember,
    },
    /// Changes the addresses or the failure domain of a member.
    Update(Member),
}

/// The state of the members as the leader sees them.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaderView {
    pub(crate) leader: u64,
    /// Index of the last entry of the leader's log.
    pub(crate) last_log_index: u64,
    pub(crate) members: BTreeMap<u64, MemberState>,
    /// The voters; during a joint change, the new ones.
    pub(crate) voters: BTreeSet<u64>,
    /// Whether any entry after the initial membership is committed.
    pub(crate) has_committed_entries: bool,
    /// Whether the last membership change is committed.
    pub(crate) is_membership_committed: bool,
    /// Whether a joint change of the voters is in progress.
    pub(crate) is_joint: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct MemberState {
    pub(crate) info: MemberInfo,
    /// Index of the last entry that is known to match the leader's log.
    pub(crate) replicated_index: Option<u64>,
    /// Whether it responded recently.
    pub(crate) is_responsive: bool,
    /// Whether it lost data that it had acknowledged.
    pub(crate) has_lost_data: bool,
}

/// What the leader does with a requested change.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ChangeDecision {
    /// The change was already made.
    Done(Member),
    /// The change must wait. If the obstacle remains until the timeout, the change is rejected with this reason.
    Wait(Refusal),
    /// Write this change to the log.
    Submit { changes: ChangeMembers<u64, MemberInfo>, member: Member },
}

fn refuse<T>(kind: RefusalKind, reason: String) -> Result<T, Refusal> {
    Err(Refusal { kind, reason })
}

impl LeaderView {
    fn name(&self, id: u64) -> &str {
        self.members.get(&id).map_or("?", |member| &member.info.name)
    }

    fn find_by_name(&self, name: &str) -> Option<(u64, &MemberState)> {
        self.members.iter().find(|(_, member)| member.info.name == name).map(|(id, member)| (*id, member))
    }

    fn find_member(&self, id: u64) -> Result<&MemberState, Refusal> {
        self.members.get(&id).map_or_else(
            || {
                refuse(
                    RefusalKind::UnknownMember,
                    format!("there is no member {id}; list the members to see their IDs"),
                )
            },
            Ok,
        )
    }

    fn is_responsive(&self, id: u64) -> bool {
        id == self.leader || self.members.get(&id).is_some_and(|member| member.is_responsive && !member.has_lost_data)
    }

    fn lag(&self, member: &MemberState) -> u64 {
        self.last_log_index.saturating_sub(member.replicated_index.unwrap_or_default())
    }

    /// Rejects the change if fewer than a majority of `voters` respond.
    fn check_quorum(&self, voters: &BTreeSet<u64>) -> Result<(), Refusal> {
        let needed = voters.len() / 2 + 1;
        let answering = voters.iter().filter(|&&id| self.is_responsive(id)).count();
        if answering >= needed {
            return Ok(());
        }
        let silent: Vec<_> = voters.iter().filter(|&&id| !self.is_responsive(id)).map(|&id| self.name(id)).collect();
        refuse(
            RefusalKind::WouldLoseQuorum,
            format!(
                "of the {} voters after this change, {needed} must respond, but only {answering} do ({} not); restart or replace the unresponsive members first",
                voters.len(),
                if let [one] = silent[..] { format!("{one} does") } else { format!("{} do", silent.join(" and ")) }
            ),
        )
    }

    fn check_new_member(&self, new: &NewMember) -> Result<(), Refusal> {
        if new.name.is_empty() || new.raft_addr.is_empty() {
            return refuse(RefusalKind::Invalid, "a member needs a name and an address".to_owned());
        }
        self.check_address_unused(&new.name, &new.raft_addr)
    }

    fn check_address_unused(&self, name: &str, raft_addr: &str) -> Result<(), Refusal> {
        let taken = self.members.values().find(|member| member.info.name != name && member.info.raft_addr == raft_addr);
        match taken {
            None => Ok(()),
            Some(member) => {
                let reason = format!("the address {raft_addr} is already used by {}", member.info.name);
                refuse(RefusalKind::AddressTaken, reason)
            }
        }
    }

    /// Creates a learner with an ID that no member ever had. IDs are taken from the indexes of the log, and the entry
    /// that adds a member uses up its index.
    fn new_learner(&self, new: &NewMember, replaces: Option<u64>) -> (u64, MemberInfo) {
        let largest = self.members.keys().next_back().copied().unwrap_or_default();
        let NewMember { name, raft_addr, api_addr, failure_domain } = new.clone();
        let lineage = self.members.get(&self.leader).map_or(0, |member| member.info.lineage);
        let address = MemberInfo { name, raft_addr, api_addr, failure_domain, lineage, has_joined: false, replaces };
        (largest.max(self.last_log_index) + 1, address)
    }

    fn change_in_progress(&self) -> Option<Refusal> {
        (!self.is_membership_committed || self.is_joint).then(|| Refusal {
            kind: RefusalKind::ChangeInProgress,
            reason:
                "another membership change is in progress; wait until it has finished, which needs a majority of the members"
                    .to_owned(),
        })
    }
}

fn matches(address: &MemberInfo, new: &NewMember) -> bool {
    let NewMember { name, raft_addr, api_addr, failure_domain } = new;
    address.name == *name
        && address.raft_addr == *raft_addr
        && address.api_addr == *api_addr
        && address.failure_domain == *failure_domain
}

/// Decides what to do with a requested change.
pub(crate) fn decide_change(view: &LeaderView, change: &MembershipChange) -> Result<ChangeDecision, Refusal> {
    let step = match change {
        MembershipChange::Add(new) => decide_add(view, new),
        MembershipChange::Promote(id) => decide_promote(view, *id),
        MembershipChange::Remove { id, force } => decide_remove(view, *id, *force),
        MembershipChange::Replace { dead, new_member } => decide_replace(view, *dead, new_member),
        MembershipChange::Update(member) => decide_update(view, member),
    };
    match (step, view.change_in_progress()) {
        // An uncommitted change may still be lost, even if it is the requested one.
        (Ok(ChangeDecision::Submit { .. } | ChangeDecision::Done(_)), Some(refusal)) => {
            Ok(ChangeDecision::Wait(refusal))
        }
        (Err(unknown), Some(refusal)) if unknown.kind == RefusalKind::UnknownMember => {
            Ok(ChangeDecision::Wait(refusal))
        }
        (step, _) => step,
    }
}

fn name_taken<T>(id: u64, name: &str) -> Result<T, Refusal> {
    let reason = format!(
        "the name {name:?} is already used by member {id}, with another address or failure domain; update or remove that member first"
    );
    refuse(RefusalKind::NameTaken, reason)
}

fn decide_add(view: &LeaderView, new: &NewMember) -> Result<ChangeDecision, Refusal> {
    view.check_new_member(new)?;
    match view.find_by_name(&new.name) {
        Some((id, member)) if matches(&member.info, new) => Ok(ChangeDecision::Done(member.info.to_member(id))),
        Some((id, _)) => name_taken(id, &new.name),
        None => {
            let (id, address) = view.new_learner(new, None);
            let member = address.to_member(id);
            Ok(ChangeDecision::Submit { changes: ChangeMembers::AddNodes(BTreeMap::from([(id, address)])), member })
        }
    }
}

fn decide_promote(view: &LeaderView, id: u64) -> Result<ChangeDecision, Refusal> {
    let member_info = view.find_member(id)?;
    let (member, name) = (member_info.info.to_member(id), &member_info.info.name);
    if view.voters.contains(&id) {
        // The promotion is complete only when it is committed.
        return Ok(view.change_in_progress().map_or(ChangeDecision::Done(member), ChangeDecision::Wait));
    }
    if member_info.has_lost_data {
        return refuse(RefusalKind::HasLostData, lost_data_message(name));
    }
    if !member_info.is_responsive {
        let reason =
            format!("{name} does not respond; start it, and check that its address {} is correct", member.raft_addr);
        return Ok(ChangeDecision::Wait(Refusal { kind: RefusalKind::Silent, reason }));
    }
    let lag = view.lag(member_info);
    if member_info.replicated_index.is_none() || lag > MAX_PROMOTION_LAG {
        let reason = format!("{name} is {lag} log entries behind; wait until it has caught up");
        return Ok(ChangeDecision::Wait(Refusal { kind: RefusalKind::Lagging, reason }));
    }
    let voters = view.voters.iter().copied().chain([id]).collect();
    view.check_quorum(&voters)?;
    Ok(ChangeDecision::Submit { changes: ChangeMembers::AddVoterIds(BTreeSet::from([id])), member })
}

fn decide_remove(view: &LeaderView, id: u64, force: bool) -> Result<ChangeDecision, Refusal> {
    let member_info = view.find_member(id)?;
    let (member, ids) = (member_info.info.to_member(id), BTreeSet::from([id]));
    if !view.voters.contains(&id) {
        // A joint change may be removing its vote at this moment; its second entry also removes the member.
        return Ok(match view.change_in_progress() {
            Some(refusal) => ChangeDecision::Wait(refusal),
            None => ChangeDecision::Submit { changes: ChangeMembers::RemoveNodes(ids), member },
        });
    }
    let left: BTreeSet<u64> = view.voters.difference(&ids).copied().collect();
    if left.is_empty() {
        let reason = format!("{} is the last voter; a cluster needs at least one", member.name);
        return refuse(RefusalKind::LastVoter, reason);
    }
    if !force {
        view.check_quorum(&left)?;
    }
    Ok(ChangeDecision::Submit { changes: ChangeMembers::RemoveVoters(ids), member })
}

fn decide_replace(view: &LeaderView, dead: u64, new_member: &NewMember) -> Result<ChangeDecision, Refusal> {
    view.check_new_member(new_member)?;
    let existing = view.find_by_name(&new_member.name);
    if let Some((id, member)) = existing {
        if id == dead {
            let reason = format!(
                "the new member cannot have the name {:?} of the member that it replaces; choose another name",
                new_member.name
            );
            return refuse(RefusalKind::NameTaken, reason);
        }
        if !matches(&member.info, new_member) {
            return name_taken(id, &new_member.name);
        }
        if member.info.replaces == Some(dead) || !view.members.contains_key(&dead) {
            return Ok(ChangeDecision::Done(member.info.to_member(id)));
        }
        if view.voters.contains(&id) {
            let (new, old) = (&new_member.name, view.name(dead));
            let reason = format!("{new} is already a voter, so it cannot replace {old}; only remove {old}");
            return refuse(RefusalKind::Invalid, reason);
        }
    }
    view.find_member(dead)?;
    if view.voters.contains(&dead) {
        // The new member must respond before it becomes a voter, so it counts as responsive.
        let mut preview = view.clone();
        let new_id = u64::MAX;
        preview.members.insert(new_id, MemberState { is_responsive: true, ..MemberState::default() });
        let voters = view.voters.iter().copied().filter(|&id| id != dead).chain([new_id]).collect();
        preview.check_quorum(&voters)?;
    }
    Ok(match existing {
        Some((id, member)) => {
            let address = MemberInfo { replaces: Some(dead), ..member.info.clone() };
            let member = address.to_member(id);
            ChangeDecision::Submit { changes: ChangeMembers::SetNodes(BTreeMap::from([(id, address)])), member }
        }
        None => {
            let (id, address) = view.new_learner(new_member, Some(dead));
            let member = address.to_member(id);
            ChangeDecision::Submit { changes: ChangeMembers::AddNodes(BTreeMap::from([(id, address)])), member }
        }
    })
}

fn decide_update(view: &LeaderView, member: &Member) -> Result<ChangeDecision, Refusal> {
    let member_info = view.find_member(member.id)?;
    if member_info.info.name != member.name {
        let reason = format!("the name of member {} is {:?} and cannot be changed", member.id, member_info.info.name);
        return refuse(RefusalKind::Invalid, reason);
    }
    if member.raft_addr.is_empty() {
        return refuse(RefusalKind::Invalid, "a member needs an address".to_owned());
    }
    view.check_address_unused(&member.name, &member.raft_addr)?;
    if member_info.info.to_member(member.id) == *member {
        return Ok(ChangeDecision::Done(member.clone()));
    }
    let MemberInfo { lineage, has_joined, replaces, .. } = member_info.info;
    let address = MemberInfo { lineage, has_joined, replaces, ..MemberInfo::from(member) };
    let changes = ChangeMembers::SetNodes(BTreeMap::from([(member.id, address)]));
    Ok(ChangeDecision::Submit { changes, member: member.clone() })
}

/// Message for a member that restarted with an empty directory.
pub(crate) fn lost_data_message(name: &str) -> String {
    format!(
        "{name} restarted without data that it had acknowledged, so it no longer knows how it voted and is excluded; remove it from the cluster and add it again with an empty data directory"
    )
}

/// A membership change that the leader makes without a request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum MaintenanceChange {
    /// Writes the second entry of a joint change whose first entry is committed.
    FinishJointChange,
    /// Records that these members have acknowledged log entries.
    MarkJoined(BTreeMap<u64, MemberInfo>),
    /// Lets a member that has caught up replace another one.
    Replace { changes: ChangeMembers<u64, MemberInfo>, new_member: u64, dead: u64 },
}

impl fmt::Display for MaintenanceChange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FinishJointChange => formatter.write_str("completed an interrupted change of the voters"),
            Self::MarkJoined(members) => {
                let names: Vec<_> = members.values().map(|member| member.name.as_str()).collect();
                write!(formatter, "members have stored their first log entries: {}", names.join(", "))
            }
            Self::Replace { new_member, dead, .. } => {
                write!(formatter, "member {new_member} replaced member {dead}")
            }
        }
    }
}

impl MaintenanceChange {
    /// The change in the form that openraft expects.
    pub(crate) fn to_openraft(&self) -> ChangeMembers<u64, MemberInfo> {
        match self {
            // Adds no voter: this only ends the joint configuration.
            Self::FinishJointChange => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Self::MarkJoined(members) => ChangeMembers::SetNodes(members.clone()),
            Self::Replace { changes, .. } => changes.clone(),
        }
    }
}

/// The next change that the leader must make without a request, if any.
pub(crate) fn next_maintenance(view: &LeaderView) -> Option<MaintenanceChange> {
    if !view.is_membership_committed {
        return None;
    }
    if view.is_joint {
        return Some(MaintenanceChange::FinishJointChange);
    }
    // Committed entries are never truncated. So a member that has more than the first entry can have fewer later only
    // if it loses data.
    let not_joined: BTreeMap<u64, MemberInfo> = view
        .members
        .iter()
        .filter(|(_, member)| {
            view.has_committed_entries && !member.info.has_joined && member.replicated_index > Some(0)
        })
        .map(|(id, member)| (*id, MemberInfo { has_joined: true, ..member.info.clone() }))
        .collect();
    if !not_joined.is_empty() {
        return Some(MaintenanceChange::MarkJoined(not_joined));
    }
    view.members.iter().find_map(|(&id, member)| {
        let dead = member.info.replaces?;
        let is_ready =
            view.is_responsive(id) && member.replicated_index.is_some() && view.lag(member) <= MAX_PROMOTION_LAG;
        let voters: BTreeSet<u64> = view.voters.iter().copied().filter(|&voter| voter != dead).chain([id]).collect();
        if !is_ready || view.check_quorum(&voters).is_err() {
            return None;
        }
        let address = MemberInfo { replaces: None, ..member.info.clone() };
        let mut changes =
            vec![ChangeMembers::SetNodes(BTreeMap::from([(id, address)])), ChangeMembers::ReplaceAllVoters(voters)];
        if view.members.contains_key(&dead) && !view.voters.contains(&dead) {
            changes.push(ChangeMembers::RemoveNodes(BTreeSet::from([dead])));
        }
        Some(MaintenanceChange::Replace { changes: ChangeMembers::Batch(changes), new_member: id, dead })
    })
}

#[cfg(test)]
mod tests;
