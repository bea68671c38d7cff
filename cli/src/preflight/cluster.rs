//! The cluster that the machine will join: token, controllers, clocks and kernel versions.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use berth_join::{JoinError, JoinIdentity};
use berth_pki::{Role, Token};
use berth_proto::v1;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Finding;
use crate::args::preflight::MachineRole;

/// How long a controller may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Differences between clocks: people notice the first in logs, and certificates fail at the second.
const NOTICEABLE_MS: u64 = 1000;
const HARMFUL_MS: u64 = 60_000;

/// What is known about the cluster before joining.
pub(crate) struct Cluster<'a> {
    pub(crate) token: &'a Token,
    /// `address:port` of some controllers.
    pub(crate) controllers: &'a [String],
    pub(crate) role: MachineRole,
    /// Name of the machine in the cluster.
    pub(crate) name: &'a str,
}

pub(crate) async fn check_cluster(cluster: &Cluster<'_>, now_ms: impl Fn() -> u64, kernel: &str) -> Vec<Finding> {
    let Cluster { token, controllers, role, name } = *cluster;
    let role = match role {
        MachineRole::Host => Role::Host,
        MachineRole::Controller => Role::Controller,
    };
    let started = now_ms();
    let answer =
        match berth_join::check(controllers, token, &JoinIdentity { role, name, is_new_installation: false }).await {
            Ok(answer) => answer,
            Err(error) => return vec![refusal(&error)],
        };
    let v1::CheckJoinResponse { cluster, controllers, time_ms, kernels } = answer;
    let middle = u64::midpoint(started, now_ms());
    vec![
        Finding::passed("token", format!("{name} can join cluster {cluster}")),
        judge_controllers(&controllers, &unreachable(&controllers).await),
        judge_clocks(middle, time_ms),
        judge_kernels(kernel, &kernels),
    ]
}

fn refusal(error: &JoinError) -> Finding {
    match error {
        JoinError::Rejected { hint, .. } => {
            let advice = hint.clone().unwrap_or_else(|| "create a new token with 'berth host add'".to_owned());
            Finding::failed("token", error.to_string(), advice)
        }
        JoinError::NoControllerAddress
        | JoinError::KeyUnavailable(_)
        | JoinError::Unreachable { .. }
        | JoinError::UnusableCredentials(_) => Finding::failed(
            "controllers",
            error.to_string(),
            "check the address, the route and the firewall, and that the controller runs",
        ),
    }
}

async fn unreachable(controllers: &[String]) -> Vec<String> {
    let mut unreachable = Vec::new();
    for controller in controllers {
        let addresses: Vec<SocketAddr> = controller.to_socket_addrs().into_iter().flatten().collect();
        if !matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(&*addresses)).await, Ok(Ok(_))) {
            unreachable.push(controller.clone());
        }
    }
    unreachable
}

fn judge_controllers(all: &[String], unreachable: &[String]) -> Finding {
    if unreachable.is_empty() {
        return Finding::passed("controllers", format!("all {} can be reached", all.len()));
    }
    Finding::warning(
        "controllers",
        format!("{} of {} cannot be reached: {}", unreachable.len(), all.len(), unreachable.join(", ")),
        "check the route and the firewall; a host must reach the leader, which can be any of them",
    )
}

fn judge_clocks(local_ms: u64, controller_ms: u64) -> Finding {
    let difference = local_ms.abs_diff(controller_ms);
    let found = format!("{}.{} s apart from the controller's clock", difference / 1000, difference % 1000 / 100);
    let advice = "let all machines of the cluster use the same time servers";
    match difference {
        HARMFUL_MS.. => Finding::failed("clocks", found, advice),
        NOTICEABLE_MS.. => Finding::warning("clocks", found, advice),
        _ => Finding::passed("clocks", found),
    }
}

fn judge_kernels(local_ms: &str, controller_ms: &BTreeMap<String, u32>) -> Finding {
    if controller_ms.is_empty() {
        return Finding::passed("kernel", format!("{local_ms}; the cluster has no hosts yet"));
    }
    if controller_ms.contains_key(local_ms) {
        return Finding::passed("kernel", format!("{local_ms}, like other hosts"));
    }
    let mut others: Vec<_> = controller_ms.iter().map(|(kernel, hosts)| format!("{kernel} on {hosts}")).collect();
    others.sort();
    Finding::warning(
        "kernel",
        format!("{local_ms} here, {}", others.join(", ")),
        "install the same kernel on all hosts, so that VMs behave the same on each",
    )
}

#[cfg(test)]
mod tests {
    use super::super::Verdict::{Failed, Passed, Warning};
    use super::*;

    #[test]
    fn differences_from_cluster_are_judged() {
        let clocks = [0, 1000, 60_000].map(|difference| judge_clocks(100_000, 100_000 - difference).verdict);
        assert_eq!(clocks, [Passed, Warning, Failed]);
        let kernels = |versions: &[&str]| versions.iter().map(|kernel| ((*kernel).to_owned(), 2)).collect();
        let check = |versions: &[&str]| judge_kernels("6.12", &kernels(versions));
        assert_eq!(
            [check(&[]), check(&["6.1", "6.12"]), check(&["6.1"])].map(|finding| finding.verdict),
            [Passed, Passed, Warning]
        );
        assert_eq!(check(&["6.1"]).found, "6.12 here, 6.1 on 2");
        let all = ["a:1".to_owned(), "b:1".to_owned()];
        assert_eq!(judge_controllers(&all, &[]).verdict, Passed);
        assert_eq!(judge_controllers(&all, &all[1..]).found, "1 of 2 cannot be reached: b:1");
    }
}
