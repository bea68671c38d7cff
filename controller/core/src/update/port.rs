//! What updates need from outside: the source, and the machines.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use berth_model::host::Host;
use berth_model::update::{ChannelIndex, System, UpdateFile, UpdateOrder, UpdateSpec, compare_versions};
use berth_model::{HostUid, Name, Timestamp};

use crate::drain::Voter;

/// Decides nothing. Every call ends, and may be repeated by any leader. Errors are clauses that users read.
#[async_trait]
pub trait UpdatePort: Send + Sync + 'static {
    /// Returns only an index that is signed with the key of the settings.
    async fn read_index(&self, spec: &UpdateSpec) -> Result<ChannelIndex, String>;

    /// Stores a file of the source on this controller, if it has the right digest.
    async fn fetch(&self, spec: &UpdateSpec, file: &UpdateFile) -> Result<(), String>;

    /// Asks all controllers and these hosts.
    async fn survey(&self, hosts: Vec<Arc<Host>>) -> Survey;

    /// Returns when the machine has stored the order.
    async fn deliver(&self, spec: &UpdateSpec, delivery: Delivery) -> Result<(), String>;
}

#[derive(Clone, Debug)]
pub struct Delivery {
    pub to: Destination,
    pub order: UpdateOrder,
    pub file: Option<UpdateFile>,
}

#[derive(Clone, Debug)]
pub enum Destination {
    Host(Arc<Host>),
    Controller(Name),
}

#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub controllers: Vec<SurveyedController>,
    /// Those that have answered.
    pub hosts: BTreeMap<HostUid, System>,
}

#[derive(Clone, Debug)]
pub struct SurveyedController {
    /// It counts as reachable only if it follows the log.
    pub member: Voter,
    pub has_vote: bool,
    pub is_leader: bool,
    /// None if it has not answered.
    pub system: Option<System>,
}

impl SurveyedController {
    pub(super) fn is_healthy(&self) -> bool {
        self.member.is_reachable && self.system.as_ref().is_some_and(|system| !system.is_updating())
    }
}

impl Survey {
    /// The median of all clocks, so that one wrong clock neither shortens a delay nor opens the window.
    pub fn time(&self) -> Option<Timestamp> {
        let systems = self.controllers.iter().filter_map(|one| one.system.as_ref()).chain(self.hosts.values());
        let mut clocks: Vec<_> = systems.filter_map(|system| system.clock).collect();
        clocks.sort_unstable();
        clocks.get(clocks.len().checked_sub(1)? / 2).copied()
    }

    pub(super) fn controller(&self, name: &Name) -> Option<&SurveyedController> {
        self.controllers.iter().find(|controller| controller.member.name == name.as_str())
    }

    pub(super) fn controller_on(&self, host: &Host) -> Option<&SurveyedController> {
        let named = self.hosts.get(&host.uid()).and_then(|system| system.controller.as_ref());
        self.controllers.iter().find(|one| Some(&one.member.name) == named || one.member.shares_machine_with(host))
    }

    /// A machine with both daemons gets its orders through the host, and has the version of the older daemon.
    pub(super) fn system(&self, host: Option<HostUid>, controller: Option<&Name>) -> Option<System> {
        let of_controller = controller.and_then(|name| self.controller(name)?.system.clone());
        let Some(host) = host else { return of_controller };
        let mut system = self.hosts.get(&host)?.clone();
        if let Some(older) = of_controller.filter(|other| compare_versions(&other.version, &system.version).is_lt()) {
            system.version = older.version;
        }
        Some(system)
    }
}
