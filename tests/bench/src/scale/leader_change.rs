//! The death of the leader: how soon VMs are placed again, and what the next leader makes of the hosts.

use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, ensure};
use berth_proto::v1;
use berth_proto::v1::history_service_client::HistoryServiceClient;
use berth_proto::v1::vm_service_client::VmServiceClient;
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{CATCH_UP, PACE, Scale, drive, to_f64, vms};
use crate::fleet::{self, Fleet};
use crate::report::Better;
use crate::{usage, wire};

impl Scale<'_> {
    pub(super) async fn change_leader(&mut self, fleets: &[&Fleet]) -> Result<()> {
        let (leader, term) = self.cluster.settled().await?;
        let survivors: Vec<_> = (0..self.cluster.members.len())
            .filter(|&member| member != leader)
            .map(|member| {
                VmServiceClient::new(wire::channel(&self.cluster.members[member].api.to_string(), &self.keys.client))
            })
            .collect();
        for survivor in &survivors {
            // Connect first, so that the handshake is not measured.
            let consistency = v1::Consistency::Stale.into();
            let request = v1::GetVmRequest { consistency, name: vms::name(0), ..v1::GetVmRequest::default() };
            survivor.clone().get_vm(request).await?;
        }
        let peak = usage::most_memory(self.cluster.members[leader].pid()?)?;
        self.metric("leader_peak_rss_of_term_bytes", to_f64(peak), "bytes", Better::Lower);
        // Controllers have their own machines too. Thousands of handshakes at a high priority would leave them no CPU time.
        try_join_all(fleets.iter().map(|fleet| fleet.renice("0"))).await?;
        let killed_at_ms = UNIX_EPOCH.elapsed()?.as_millis().try_into()?;
        let killed = self.cluster.kill(leader).await?;
        let (accepted, gap) = drive::next_placement(&survivors, killed, self.vms + PACE * self.rest).await?;
        self.report.progress(format_args!("first VM accepted {accepted:.2} s after the leader was killed"));
        self.metric("leader_kill_to_next_placement_s", gap, "s", Better::Lower);
        let next = self.wait_for_hosts(leader, killed).await?;
        self.metric("leader_kill_to_all_hosts_s", killed.elapsed().as_secs_f64(), "s", Better::Lower);
        try_join_all(fleets.iter().map(|fleet| fleet.renice(fleet::HIGH_PRIORITY))).await?;
        self.count_doubted_hosts(next, killed_at_ms).await?;
        self.cluster.spawn(leader)?;
        let started = Instant::now();
        let (next, next_term) = self.cluster.settled_within(CATCH_UP).await?;
        self.metric("member_restarts_s", started.elapsed().as_secs_f64(), "s", Better::Lower);
        self.metric("elections_after_leader_kill", to_f64(next_term - term), "count", Better::Lower);
        let peak = usage::most_memory(self.cluster.members[next].pid()?)?;
        self.metric("next_leader_peak_rss_bytes", to_f64(peak), "bytes", Better::Lower);
        Ok(())
    }

    /// Returns the next leader, once all hosts have found it and are alive.
    async fn wait_for_hosts(&self, dead: usize, killed: Instant) -> Result<usize> {
        // The metrics count all VMs. Reading them more often would take the CPUs that the hosts wait for.
        let pause = Duration::from_secs((self.vms / 15_000).max(1));
        loop {
            ensure!(killed.elapsed() < CATCH_UP, "not all hosts have found the new leader");
            sleep(pause).await;
            for member in (0..self.cluster.members.len()).filter(|member| *member != dead) {
                let Ok(page) = self.cluster.metrics(member).await else { continue };
                let alive = page.value(r#"berth_hosts{liveness="Alive"}"#)?;
                if alive == self.hosts && page.value("berth_host_sessions")? == self.hosts {
                    return Ok(member);
                }
            }
        }
    }

    /// Reads the history, since a host can be lost and back between two looks at the metrics.
    async fn count_doubted_hosts(&mut self, leader: usize, since_ms: u64) -> Result<()> {
        let channel = wire::channel(&self.cluster.members[leader].api.to_string(), &self.keys.client);
        let doubted = fleet::hosts_with(channel.clone(), |host| host.liveness_since_ms >= since_ms).await?;
        self.metric("hosts_suspect_after_leader_kill", to_f64(doubted.len() as u64), "count", Better::Lower);
        let (mut history, mut lost) = (HistoryServiceClient::new(channel), 0);
        for name in doubted {
            let request = v1::ListHostEventsRequest { name, ..v1::ListHostEventsRequest::default() };
            let events = history.list_host_events(request).await?.into_inner().events;
            ensure!(!events.is_empty(), "the history no longer tells why a host was not alive");
            lost += u64::from(events.iter().any(|event| event.reason == "Lost" && event.at_ms >= since_ms));
        }
        self.metric("hosts_lost_after_leader_kill", to_f64(lost), "count", Better::Lower);
        Ok(())
    }
}
