//! Checks the endpoints of the load balancers that this host announces, on the path that connections take.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_model::network::HealthCheck;
use berth_model::{Name, Uid};
use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::findings::Findings;
use crate::guests::Networks;
use crate::host::{HostNet, Shared};
use crate::overlay::HealthyEndpoints;
use crate::probe::probe;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
/// An endpoint is unhealthy after so many failures in a row, and healthy after one success.
const MAX_FAILURES: u8 = 2;
/// Each takes a file descriptor. The networks of a host get equal shares, so that none delays the checks of others.
const CHECKS_PER_ROUND: usize = 256;
const MIN_CHECKS_OF_NETWORK: usize = 8;

/// A load balancer, and one of its endpoints.
type Endpoint = (Uid, IpAddr);

#[derive(Clone, Copy)]
struct Record {
    failures: u8,
    last_round: u64,
}

/// Runs until it is aborted, or all [`HostNet`] handles are dropped.
pub(crate) async fn check_endpoints(
    shared: Weak<Shared>,
    host: Name,
    mut networks: watch::Receiver<Networks>,
    findings: watch::Sender<Findings>,
) {
    let (mut records, mut programmed) = (BTreeMap::new(), HealthyEndpoints::new());
    for round in 1.. {
        let checks = due_checks(&Arc::clone(&networks.borrow_and_update()), &host);
        let is_idle = checks.is_empty();
        let probes = choose_checks(checks, &mut records)
            .into_iter()
            .map(async |(key, check)| (key, matches!(timeout(TIMEOUT, probe(key.1, &check)).await, Ok(Ok(true)))));
        for (key, has_passed) in join_all(probes).await {
            records.entry(key).and_modify(|record| {
                *record = Record {
                    failures: if has_passed { 0 } else { record.failures.saturating_add(1) },
                    last_round: round,
                };
            });
        }
        let (mut healthy, mut unhealthy) = (HealthyEndpoints::new(), BTreeMap::<Uid, Vec<IpAddr>>::new());
        for (&(uid, endpoint), record) in &records {
            if record.failures < MAX_FAILURES {
                healthy.entry(uid).or_default().insert(endpoint);
            } else {
                unhealthy.entry(uid).or_default().push(endpoint);
            }
        }
        if healthy != programmed {
            let (Some(shared), desired) = (shared.upgrade(), healthy.clone()) else { return };
            match spawn_blocking(move || HostNet { shared }.set_healthy_endpoints(desired)).await {
                Ok(Ok(())) => programmed = healthy.clone(),
                Ok(Err(error)) => tracing::warn!(%error, "cannot change the endpoints of load balancers; retrying"),
                Err(_) => return,
            }
        }
        if healthy == programmed {
            findings.send_if_modified(|current| {
                std::mem::replace(&mut current.unhealthy_endpoints, unhealthy) != current.unhealthy_endpoints
            });
        }
        if !is_idle {
            sleep(INTERVAL).await;
        } else if networks.changed().await.is_err() {
            return;
        }
    }
}

/// Takes from each network the checks that have waited longest, and makes `records` have exactly the current endpoints.
fn choose_checks(
    networks: Vec<Vec<(Endpoint, HealthCheck)>>,
    records: &mut BTreeMap<Endpoint, Record>,
) -> Vec<(Endpoint, HealthCheck)> {
    // A new endpoint gets connections only after it has passed.
    let record = |key| records.get(key).copied().unwrap_or(Record { failures: MAX_FAILURES, last_round: 0 });
    *records = networks.iter().flatten().map(|(key, _)| (*key, record(key))).collect();
    let share = (CHECKS_PER_ROUND / networks.len().max(1)).max(MIN_CHECKS_OF_NETWORK);
    let oldest = networks.into_iter().flat_map(|mut checks| {
        checks.sort_by_key(|(key, _)| records[key].last_round);
        checks.into_iter().take(share)
    });
    oldest.collect()
}

/// The checks of each network that has some.
fn due_checks(networks: &Networks, host: &Name) -> Vec<Vec<(Endpoint, HealthCheck)>> {
    let mut all = Vec::new();
    for directory in networks.values().filter_map(|guests| guests.directory.as_ref()) {
        let mut checks = Vec::new();
        for (announcement, balancer) in directory.rules.balancers() {
            let is_own = announcement.host == *host;
            let Some(check) = balancer.health_check.as_ref().filter(|_| is_own || balancer.preserves_clients) else {
                continue;
            };
            // One that preserves clients follows its endpoints, and must know them from its first connection on.
            let is_due = |endpoint: &IpAddr| is_own || directory.is_on(*endpoint, host);
            let endpoints = directory.endpoints(announcement, balancer).into_iter().filter(is_due);
            checks.extend(endpoints.map(|endpoint| ((announcement.uid, endpoint), check.clone())));
        }
        all.extend((!checks.is_empty()).then_some(checks));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_network_takes_turns_and_delays_no_other() {
        let network = |uid: u128, count: u32| -> Vec<_> {
            let check = HealthCheck { port: 80, http_path: None, is_https: false };
            (0..count).map(|number| ((Uid::from_bits(uid), IpAddr::V4(number.into())), check.clone())).collect()
        };
        let (networks, mut records) = (vec![network(1, 1000), network(2, 3)], BTreeMap::new());
        for round in 1..=8 {
            let chosen = choose_checks(networks.clone(), &mut records);
            assert!(chosen.len() <= CHECKS_PER_ROUND && chosen.ends_with(&networks[1]));
            records.extend(chosen.into_iter().map(|(key, _)| (key, Record { failures: 0, last_round: round })));
        }
        assert!(records.values().all(|record| record.failures == 0));
    }
}
