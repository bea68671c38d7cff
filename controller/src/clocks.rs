//! Reads the clocks of the other controllers and of some hosts, for [`berth_control::clock`].

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use berth_control::clock::{ClockState, Comparison, Machine, VOTING_HOSTS};
use berth_control::{Control, Environment as _};
use berth_model::host::{Host, Liveness};
use berth_model::{HostUid, Millis, Timestamp};
use berth_proto::v1;
use berth_proto::v1::host_system_service_client::HostSystemServiceClient;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_state::Cluster;
use futures::future::{join, join_all};
use tokio::time::timeout;

use crate::environment::SystemEnvironment;
use crate::peers::PeerConnector;

const INTERVAL: Duration = Duration::from_secs(10);
/// While too few controllers answer.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Also the largest error of a reading.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Hosts whose turn it is in one round. Each costs a TLS handshake; a thousand take half an hour.
const HOSTS_PER_ROUND: usize = 6;
/// Hosts with a wrong clock are asked in every round, so that their warning stays. More need not be shown at once.
const MAX_WRONG_HOSTS: usize = 16;

/// A clock, and when it was read.
type Reading = (Timestamp, Instant);

pub(crate) struct Clocks {
    pub(crate) control: Control,
    pub(crate) log: berth_raft::Handle,
    pub(crate) peers: PeerConnector,
    pub(crate) own_name: String,
}

impl Clocks {
    pub(crate) async fn compare_periodically(self) {
        let (mut leadership, mut last_asked) = (self.log.leadership(), None);
        loop {
            let hosts = self.hosts_to_ask(&self.control.applied_state(), &mut last_asked);
            self.control.compare_clocks(self.read_all(hosts).await);
            let pause = if self.control.clock_state() == ClockState::Unchecked { RETRY_INTERVAL } else { INTERVAL };
            tokio::select! {
                // After a start, this is the first moment at which the others answer.
                Ok(()) = leadership.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// The voting hosts come first. Only the leader asks the others, because it answers for the status of the cluster.
    fn hosts_to_ask(&self, view: &Cluster, last_asked: &mut Option<HostUid>) -> Vec<Arc<Host>> {
        let is_alive = |host: &&Arc<Host>| host.liveness == Liveness::Alive;
        let mut hosts: Vec<_> = view.hosts.values().filter(is_alive).take(VOTING_HOSTS).cloned().collect();
        if self.control.leadership().is_leader {
            let later = view.hosts.range((last_asked.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
            let due: Vec<_> = later.map(|(_, host)| host).filter(is_alive).take(HOSTS_PER_ROUND).collect();
            *last_asked = due.last().map(|host| host.uid()).filter(|_| due.len() == HOSTS_PER_ROUND);
            let wrong = self.control.wrong_clocks();
            let is_wrong = |host: &&Arc<Host>| wrong.contains_key(&Machine::Host(host.meta.name.clone()));
            let again = view.hosts.values().filter(is_alive).filter(is_wrong).take(MAX_WRONG_HOSTS);
            let mut further: BTreeMap<_, _> = again.chain(due).map(|host| (host.uid(), Arc::clone(host))).collect();
            further.retain(|uid, _| hosts.iter().all(|voter| voter.uid() != *uid));
            hosts.extend(further.into_values());
        }
        hosts
    }

    async fn read_all(&self, hosts: Vec<Arc<Host>>) -> Comparison {
        let members = self.log.members();
        let others: Vec<_> = members.iter().filter(|member| member.name != self.own_name).collect();
        let of_controllers = join_all(others.iter().map(|member| self.read_controller(&member.api_addr)));
        let of_hosts = join_all(hosts.iter().map(|host| self.read_host(host)));
        let (of_controllers, of_hosts) = join(of_controllers, of_hosts).await;
        let answered = 1 + of_controllers.iter().flatten().count();

        let shown_now = |(machine, reading): (Machine, Option<Reading>)| {
            let (time, read_at) = reading?;
            Some((machine, time.plus(Millis(u64::try_from(read_at.elapsed().as_millis()).ok()?))))
        };
        let controllers = others.iter().map(|member| Machine::Controller(member.name.clone())).zip(of_controllers);
        let mut hosts = hosts.iter().map(|host| Machine::Host(host.meta.name.clone())).zip(of_hosts);
        Comparison {
            voters: controllers.chain(hosts.by_ref().take(VOTING_HOSTS)).filter_map(shown_now).collect(),
            others: hosts.filter_map(shown_now).collect(),
            own: (Machine::Controller(self.own_name.clone()), SystemEnvironment.now()),
            uptime: SystemEnvironment.uptime(),
            has_majority: !members.is_empty() && answered > members.len() / 2,
        }
    }

    async fn read_controller(&self, address: &str) -> Option<Reading> {
        let mut client = PeerServiceClient::new(self.peers.controller_channel(address));
        let answer = timeout(READ_TIMEOUT, client.read_system(v1::ReadSystemRequest {})).await.ok()?.ok()?;
        reading_of(answer.get_ref())
    }

    async fn read_host(&self, host: &Host) -> Option<Reading> {
        let asking = async {
            let channel = self.peers.connect_host(&host.address, host.meta.name.as_str()).await.ok()?;
            HostSystemServiceClient::new(channel).read_system(v1::ReadSystemRequest {}).await.ok()
        };
        reading_of(timeout(READ_TIMEOUT, asking).await.ok()??.get_ref())
    }
}

/// Daemons before release 0.3 do not tell their time.
fn reading_of(system: &v1::SystemInfo) -> Option<Reading> {
    Some((Timestamp::from_millis(system.clock_ms?), Instant::now()))
}
