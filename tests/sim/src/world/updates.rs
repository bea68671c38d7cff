//! The systems of machines, and the source of their updates. The first three hosts are also the controllers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use berth_control::drain::Voter;
use berth_control::update::{Delivery, Destination, Survey, SurveyedController, UpdatePort};
use berth_model::host::Host;
use berth_model::update::{ChannelIndex, OrderProgress, System, UpdateFile, UpdateMethod, UpdateOrder, UpdateSpec};
use berth_model::{HostUid, Timestamp};

use super::{MEMBER_COUNT, VIRTUAL_TIME_START, World};

/// Seconds after its order at which a machine goes down, and at which it has power again.
const GOES_DOWN_AT: u64 = 3;
const RETURNS_AT: u64 = 15;

#[derive(Debug, Default)]
pub(crate) struct Systems(Mutex<Site>);

#[derive(Debug, Default)]
pub(crate) struct Site {
    pub(crate) index: ChannelIndex,
    /// By the number of the host.
    pub(crate) machines: Vec<SimSystem>,
    /// Machines return from it to the version before.
    pub(crate) broken_version: String,
    numbers: BTreeMap<HostUid, usize>,
    is_member_up: [bool; MEMBER_COUNT],
    leader: Option<usize>,
    now: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SimSystem {
    pub(crate) version: String,
    /// Offset of its clock, in milliseconds.
    pub(crate) skew: i64,
    pub(crate) never_returns: bool,
    pub(crate) restarts: u32,
    /// With the seconds since it has arrived.
    order: Option<(UpdateOrder, u64)>,
    is_off: bool,
}

impl Systems {
    pub(crate) fn site(&self) -> MutexGuard<'_, Site> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Site {
    fn system(&self, number: usize) -> Option<System> {
        let machine = self.machines.get(number).filter(|machine| !machine.is_off)?;
        let progress = |age| if age < RETURNS_AT { OrderProgress::Installing } else { OrderProgress::Executed };
        let clock = (VIRTUAL_TIME_START.as_millis() + self.now).saturating_add_signed(machine.skew);
        Some(System {
            method: UpdateMethod::Image,
            version: machine.version.clone(),
            controller: (number < MEMBER_COUNT).then(|| format!("c{}", number + 1)),
            clock: Some(Timestamp::from_millis(clock)),
            order: machine.order.as_ref().map(|(order, age)| (order.id.clone(), progress(*age))),
        })
    }
}

#[async_trait]
impl UpdatePort for Systems {
    async fn read_index(&self, _: &UpdateSpec) -> Result<ChannelIndex, String> {
        Ok(self.site().index.clone())
    }

    async fn fetch(&self, _: &UpdateSpec, _: &UpdateFile) -> Result<(), String> {
        Ok(())
    }

    async fn survey(&self, hosts: Vec<Arc<Host>>) -> Survey {
        let site = self.site();
        let controller = |(number, is_up): (usize, bool)| SurveyedController {
            member: Voter {
                name: format!("c{}", number + 1),
                ips: vec![super::host::address_of(number)],
                is_reachable: is_up,
            },
            has_vote: true,
            is_leader: site.leader == Some(number),
            // Its orders arrive through the host, so the controller knows nothing of them.
            system: site.system(number).filter(|_| is_up).map(|system| System { order: None, ..system }),
        };
        Survey {
            controllers: site.is_member_up.into_iter().enumerate().map(controller).collect(),
            hosts: hosts
                .iter()
                .filter_map(|host| Some((host.uid(), site.system(site.numbers[&host.uid()])?)))
                .collect(),
        }
    }

    async fn deliver(&self, _: &UpdateSpec, Delivery { to, order, .. }: Delivery) -> Result<(), String> {
        let Destination::Host(host) = to else { unreachable!("every controller is a host") };
        let site = &mut *self.site();
        let machine = &mut site.machines[site.numbers[&host.uid()]];
        if machine.order.as_ref().is_none_or(|(last, _)| last.id != order.id) {
            machine.order = Some((order, 0));
        }
        Ok(())
    }
}

impl World {
    /// Gives all hosts this version, and later leaders the duties for updates.
    pub(crate) fn add_systems(&mut self, version: &str) -> Arc<Systems> {
        let machines = vec![SimSystem { version: version.into(), ..SimSystem::default() }; self.hosts.len()];
        let site = Site { machines, numbers: self.host_by_uid.clone(), ..Site::default() };
        Arc::clone(self.systems.insert(Arc::new(Systems(Mutex::new(site)))))
    }

    /// Lets a second pass for the updaters.
    pub(crate) fn run_updaters(&mut self, site: &mut Site) {
        for (number, machine) in site.machines.iter_mut().enumerate() {
            let Some((order, age)) = &mut machine.order else { continue };
            *age += 1;
            if *age == GOES_DOWN_AT {
                (machine.is_off, machine.restarts) = (true, machine.restarts + 1);
                self.lose_power(number);
                if number < MEMBER_COUNT {
                    self.crash_member(number);
                }
            } else if *age == RETURNS_AT && !machine.never_returns {
                machine.is_off = false;
                if order.version != site.broken_version {
                    machine.version.clone_from(&order.version);
                }
                self.power_up(number);
                if number < MEMBER_COUNT {
                    self.restart_member(number);
                }
            }
        }
        site.is_member_up = std::array::from_fn(|member| self.members[member].is_up());
        (site.leader, site.now) = (self.log.leader, self.wall_clock_time().since(VIRTUAL_TIME_START).0);
    }
}
