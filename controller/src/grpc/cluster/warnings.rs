//! Warnings for operators, derived from the status of the members alone.

use berth_proto::v1;

/// A follower that has not responded for longer than this counts as unreachable: several heartbeats.
pub(super) const SILENT_AFTER_MS: u64 = 3000;

/// Usage of the store, in percent of its limit, from which on a warning is shown. This leaves enough time to act.
const NEARLY_FULL_PERCENT: u64 = 80;

pub(super) fn warning(kind: &str, member: &str, message: String) -> v1::Warning {
    v1::Warning { kind: kind.into(), member: member.into(), message, subject: String::new() }
}

/// Warnings that follow from the status of the members.
pub(super) fn member_warnings(members: &[v1::Member], knows_leader: bool) -> Vec<v1::Warning> {
    let mut warnings = Vec::new();
    let mut warn = |kind: &str, member: &str, message: String| {
        warnings.push(warning(kind, member, message));
    };
    let voters: Vec<&v1::Member> = members.iter().filter(|member| member.voter).collect();
    let majority = voters.len() / 2 + 1;
    let healthy = voters.iter().filter(|member| member.reachable && member.trouble.is_empty()).count();

    if !knows_leader {
        let message = "the controller that answered knows no leader: it accepts no changes and only stale reads; if \
                       this lasts, check that a majority of the controllers run and reach each other";
        warn("NoLeader", "", message.into());
    }
    for member in members {
        if !member.reachable {
            let since = member.silent_ms.filter(|silent| *silent >= SILENT_AFTER_MS);
            let since = since.map_or_default(|silent| format!(" for {} s", silent / 1000));
            warn(
                "MemberSilent",
                &member.name,
                format!(
                    "no response{since}: {}",
                    if member.voter {
                        failure_tolerance_text(healthy, majority)
                    } else {
                        "this learner receives no changes; start it, or check its address".into()
                    }
                ),
            );
        } else if !member.trouble.is_empty() {
            let then = if member.voter {
                failure_tolerance_text(healthy, majority)
            } else {
                "this learner receives no changes".into()
            };
            warn(
                "MemberFailed",
                &member.name,
                format!("does not take part in the cluster: {then}; the column TROUBLE shows the reason"),
            );
        }
        if let (Some(bytes), Some(limit)) = (member.store_bytes, member.store_limit_bytes)
            && limit > 0
            && bytes.saturating_mul(100) >= limit.saturating_mul(NEARLY_FULL_PERCENT)
        {
            let message = format!(
                "the store has {} MiB of at most {} MiB, and changes are rejected at this fixed limit; find the client that \
                 makes many or large changes with 'berth history list'",
                bytes >> 20,
                limit >> 20
            );
            warn("StoreNearlyFull", &member.name, message);
        }
    }
    warnings
}

/// Warns if all members support a newer cluster version than the current one.
pub(super) fn version_warning(members: &[v1::Member], cluster_version: u32) -> Option<v1::Warning> {
    let supported = newest_common_version(members).ok().filter(|supported| *supported > cluster_version)?;
    Some(v1::Warning {
        kind: "ClusterVersionBehind".into(),
        member: String::new(),
        subject: String::new(),
        message: format!(
            "the cluster version is {cluster_version}, but all controllers support version {supported}: run 'berth cluster \
             raise-version' when no controller will return to an older release"
        ),
    })
}

/// Whether a warning of the log is about the member that reports it. Such warnings are requested from every member.
pub(super) fn is_local(warning: &berth_raft::Warning) -> bool {
    use berth_raft::Warning;
    match warning {
        Warning::SlowDisk { .. } | Warning::Full { .. } => true,
        Warning::SharedFailureDomain { .. }
        | Warning::EvenVoters { .. }
        | Warning::MembershipChanging
        | Warning::HasLostData { .. } => false,
    }
}

/// Converts a warning of the log of the member `own_status`.
pub(super) fn log_warning_to_wire(warning: &berth_raft::Warning, own: &str) -> v1::Warning {
    use berth_raft::Warning;
    let (kind, member) = match warning {
        Warning::SharedFailureDomain { .. } => ("SharedFailureDomain", ""),
        Warning::EvenVoters { .. } => ("EvenVoters", ""),
        Warning::MembershipChanging => ("MembershipChanging", ""),
        Warning::HasLostData { member } => ("MemberWiped", member.as_str()),
        Warning::SlowDisk { .. } => ("SlowDisk", own),
        Warning::Full { .. } => ("StoreFull", own),
    };
    self::warning(kind, member, warning.to_string())
}

/// How many more failures the cluster tolerates.
fn failure_tolerance_text(healthy: usize, majority: usize) -> String {
    match healthy.checked_sub(majority) {
        None => {
            format!("only {healthy} of the {majority} voters needed for a majority work, so changes are not possible")
        }
        Some(0) => "the cluster tolerates no more failures; repair or replace this member".into(),
        Some(1) => "the cluster tolerates one more failure; repair or replace this member".into(),
        Some(more) => format!("the cluster tolerates {more} more failures; repair or replace this member"),
    }
}

/// The newest version that every member supports, or the names of those that did not respond.
pub(super) fn newest_common_version(members: &[v1::Member]) -> Result<u32, Vec<&str>> {
    let silent: Vec<&str> =
        members.iter().filter(|member| member.newest_cluster_version == 0).map(|member| member.name.as_str()).collect();
    if silent.is_empty() {
        Ok(members.iter().map(|member| member.newest_cluster_version).min().unwrap_or_default())
    } else {
        Err(silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(count: u64) -> Vec<v1::Member> {
        let member =
            |id| v1::Member { id, name: format!("c{id}"), reachable: true, voter: true, ..v1::Member::default() };
        (1..=count).map(member).collect()
    }

    fn warning_messages(members: &[v1::Member]) -> Vec<String> {
        let line = |v1::Warning { kind, member, message, .. }| format!("{kind} {member}: {message}");
        member_warnings(members, true).into_iter().map(line).collect()
    }

    #[test]
    fn healthy_cluster_has_no_warnings() {
        for count in [1, 3, 5] {
            assert_eq!(warning_messages(&voters(count)), Vec::<String>::new());
        }
    }

    #[test]
    fn silent_member_warning_shows_remaining_tolerance() {
        let mut members = voters(3);
        members[2].reachable = false;
        members[2].silent_ms = Some(12_345);
        assert_eq!(
            warning_messages(&members),
            [
                "MemberSilent c3: no response for 12 s: the cluster tolerates no more failures; repair or replace this member"
            ]
        );
        members[1].trouble = "no space left on device".into();
        assert!(
            warning_messages(&members)[0]
                .starts_with("MemberFailed c2: does not take part in the cluster: only 1 of the 2 voters")
        );
        let mut five = voters(5);
        five[0].reachable = false;
        assert!(warning_messages(&five)[0].contains("tolerates one more failure"), "{:?}", warning_messages(&five));
    }

    #[test]
    fn silent_learner_does_not_reduce_tolerance() {
        let mut members = voters(3);
        members.push(v1::Member { name: "c4".into(), ..v1::Member::default() });
        assert_eq!(
            warning_messages(&members),
            ["MemberSilent c4: no response: this learner receives no changes; start it, or check its address"]
        );
    }

    #[test]
    fn nearly_full_store_is_reported() {
        let mut members = voters(1);
        members[0].store_limit_bytes = Some(1000 << 20);
        members[0].store_bytes = Some(799 << 20);
        assert_eq!(warning_messages(&members), Vec::<String>::new());
        members[0].store_bytes = Some(800 << 20);
        assert!(
            warning_messages(&members)[0].starts_with("StoreNearlyFull c1: the store has 800 MiB of at most 1000 MiB")
        );
    }
}
