//! The problems that the replicated state alone does not show: those of controllers, clocks and certificates.

use std::time::SystemTime;

use berth_control::Consistency;
use berth_control::problems::Kind;
use berth_model::problem::Problem;
use berth_proto::v1;

use super::status::status_of_cluster;
use crate::expiry;
use crate::grpc::ServiceContext;

const MAX_LAG_ENTRIES: u64 = 10_000;

pub(in crate::grpc) async fn observe_problems(context: &ServiceContext) -> Vec<Problem> {
    let status = status_of_cluster(context, Consistency::Stale, false).await.unwrap_or_default();
    let expiring = expiry::expiring_in_state(&context.cluster_handle.applied_state(), SystemTime::now());
    let mut found: Vec<_> = expiring.iter().filter_map(expiry::Expiry::problem_in_state).collect();
    for member in status.members.iter().filter(|member| member.reachable) {
        if !member.trouble.is_empty() {
            found.push(Kind::ControllerDown.of(&member.name, &member.trouble));
        }
        let lag = member.lag.filter(|lag| *lag > MAX_LAG_ENTRIES);
        found.extend(lag.map(|lag| Kind::LogBehind.of(&member.name, format!("it lacks {lag} entries of the log"))));
    }
    // A member still names its last leader when the others have gone.
    let voters = || status.members.iter().filter(|member| member.voter);
    if voters().filter(|member| member.reachable && member.trouble.is_empty()).count() <= voters().count() / 2 {
        found.push(Kind::NoLeader.of("", "no majority of the controllers works; guests go on, but nothing can change"));
    }
    found.extend(status.warnings.iter().filter_map(of_warning));
    found
}

fn of_warning(v1::Warning { kind, member, message, subject }: &v1::Warning) -> Option<Problem> {
    let of_cluster = |problem: Kind| {
        let cause = if member.is_empty() { message.clone() } else { format!("controller {member}: {message}") };
        problem.of_part("", &format!("{kind}:{member}:{subject}"), cause)
    };
    Some(match kind.as_str() {
        // Members and hosts show these.
        "MemberFailed" | "OtherMachine" | "NoHostAlive" => return None,
        "NoLeader" => Kind::NoLeader.of("", message),
        "MemberSilent" | "MemberWiped" => Kind::ControllerDown.of(member, message),
        "SlowDisk" => Kind::SlowDisk.of(member, message),
        "StoreNearlyFull" => Kind::LogNearlyFull.of(member, message),
        "StoreFull" => Kind::LogFull.of(member, message),
        "CredentialExpires" => Kind::CertificateExpires.of_part(member, subject, message),
        "ShutDown" => Kind::ShutDown.of("", message),
        "ClockWrong" | "ClocksDisagree" | "TimeJumped" | "TimeAhead" => of_cluster(Kind::ClockWrong),
        "PoolWithheld" | "HostNotReported" => of_cluster(Kind::RestoreIncomplete),
        _ => of_cluster(Kind::ClusterAdvice),
    })
}
