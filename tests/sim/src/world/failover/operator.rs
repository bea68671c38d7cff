//! What the operator does in a history of failover: sets up the cluster, and changes it during the faults.

use berth_control::admit::{self, BootDiskRequest, CreateSecret, CreateVm, Target};
use berth_model::failover::{FailoverMode, FailoverSettings, Protection};
use berth_model::mobility::{MigrationCause, MigrationMethod, VmMobility};
use berth_model::placement::{RuleStrength, Rules, Selector, TopologyKey, VmAffinity};
use berth_model::testing::operator_actor;
use berth_model::vm::{Performance, StartOrder};
use berth_model::{Bytes, Millis, Name, Uid};
use berth_state::failover::FailoverCommand;
use berth_state::mobility::MigrationCommand;
use berth_state::{Batch, Body, Cluster, Command, Precondition};

use super::FailoverEvent;
use super::bmc::{SECRET_NAME, bmc_of};
use crate::history::Scope;
use crate::plan::failover::{BmcKind, SETUP_END, SHARED_POOLS};
use crate::plan::site::{TIED_LABEL, TIED_VMS};
use crate::world::client::{admit_operation, create_pool};
use crate::world::member::Waiter;
use crate::world::specs::{IMAGE_NAME, MemberSealingKey};
use crate::world::{Operation, World};

/// Longer than a commit, in milliseconds.
const SETUP_INTERVAL: u64 = 250;

impl World {
    /// Bypasses the clients, whose requests may get lost.
    pub(super) fn set_up_failover(&mut self) {
        let state = self.latest_state().clone();
        let is_ready = state.info.is_some() && state.hosts.len() == self.hosts.len();
        let bodies = if is_ready { self.missing_objects(&state) } else { Vec::new() };
        if let Some(leader) = self.log.leader.filter(|_| !bodies.is_empty()) {
            let commands = bodies.into_iter().map(|body| Command { request: None, actor: operator_actor(), body });
            let batch = Batch { proposed_at: self.wall_clock_time(), commands: commands.collect() };
            self.propose(leader, &batch, None, Waiter::Nobody);
        }
        if self.now >= SETUP_END {
            self.checker.record_violation("the cluster converges", format_args!("it cannot be set up"));
        } else if state.vms.len() < self.failover_setup().vms.len() {
            self.schedule_failover(self.now + SETUP_INTERVAL, FailoverEvent::SetUp);
        }
    }

    /// What can be created now. Admission refuses what exists, and what needs something that does not.
    fn missing_objects(&mut self, state: &Cluster) -> Vec<Body> {
        let (setup, expect) = (self.failover_setup().clone(), Precondition::default());
        let rng = &mut self.side_rng;
        let is_used = |pool: &&str| *pool == SHARED_POOLS[0] || setup.vms.iter().any(|(_, used)| used == pool);
        let is_missing = |name: &&str| state.pools().all(|pool| pool.meta.name.as_str() != *name);
        let pools = SHARED_POOLS.into_iter().filter(is_used).filter(is_missing).map(|pool| {
            create_pool((
                pool,
                if setup.equipment.has_lun && pool == SHARED_POOLS[0] { "shared-lvm" } else { "shared-directory" },
            ))
        });
        let operations = pools.chain([Operation::create_vm_image()]);
        let mut bodies: Vec<_> =
            operations.filter_map(|operation| admit_operation(state, &operation, rng.next_u128()).ok()).collect();
        let secret = CreateSecret { name: SECRET_NAME.into(), data: b"user:word".to_vec(), ..CreateSecret::default() };
        let key = MemberSealingKey { is_present: true };
        if let Ok(secret) = admit::create_secret(state, &secret, rng.next_u128(), &key) {
            let settings = super::bugs::settings_with_bug(setup.settings, self.settings.injected_bug);
            bodies.extend([secret, FailoverCommand::Configure { settings, expect }.into()]);
            for (host, kind) in setup.bmcs.iter().enumerate().filter_map(|(host, kind)| Some((host, (*kind)?))) {
                let machine = if kind == BmcKind::Foreign { (host + 1) % self.hosts.len() } else { host };
                let (host, bmc) = (self.hosts[host].uid, Some(bmc_of(machine, host)));
                bodies.push(FailoverCommand::SetBmc { host, bmc, expect }.into());
            }
        }
        // The VMs spread over the hosts only if all can take them.
        let can_take_vms = |host| {
            !state.hosts[host].images.is_empty()
                && state.pools().all(|pool| state.pool_space(pool, &state.hosts[host]).is_ok())
        };
        if bodies.is_empty() && state.hosts.keys().all(can_take_vms) {
            for (number, (protection, pool)) in setup.vms.into_iter().enumerate() {
                let mut request = vm_request(number, protection, pool);
                if self.settings.scope == Scope::Site && number < TIED_VMS {
                    request.labels.insert(TIED_LABEL.into(), "yes".into());
                    let (strength, vms) = (RuleStrength::Required, Selector::from_labels(&request.labels));
                    request.rules.affinity =
                        vec![VmAffinity { anti: false, strength, topology_key: TopologyKey::Host, vms }];
                }
                if setup.has_start_order {
                    request.labels.insert(StartOrder::RANK_LABEL.into(), number.to_string());
                    request.labels.insert(StartOrder::DELAY_LABEL.into(), "3s".into());
                }
                if self.settings.equipment().has_balancer {
                    request.nics = None;
                }
                bodies.extend(admit::create_vm(state, &request, rng.next_u128(), &key).ok());
            }
        }
        bodies
    }

    pub(super) fn submit_failover_operation(&mut self) {
        if let Some(operation) = self.random_failover_operation() {
            self.submit(operation);
        }
    }

    fn random_failover_operation(&mut self) -> Option<Operation> {
        let (state, expect) = (self.latest_state().clone(), Precondition::default());
        let rng = &mut self.side_rng;
        let vms: Vec<_> = state.vms.values().collect();
        let (vm, settings) = (rng.try_pick(&vms)?, state.failover_settings());
        let configure = |settings| FailoverCommand::Configure { settings, expect }.into();
        let body: Body = match rng.within(0..100) {
            0..35 => {
                let (uid, method, cause) =
                    (Uid::from_bits(rng.next_u128()), MigrationMethod::Live, MigrationCause::Request);
                MigrationCommand::Request { uid, vm: vm.uid(), to: None, method, cause, priority: None }.into()
            }
            35..60 => {
                // Past admission, so that the disk of a protected VM may be local.
                let protection = *rng.pick(&[Protection::Off, Protection::On, Protection::On, Protection::Disposable]);
                let mobility = VmMobility { protection, ..vm.spec.mobility };
                Body::SetVmMobility { vm: vm.uid(), mobility, machine: vm.spec.machine.clone(), expect }
            }
            60..68 => configure(FailoverSettings { lease: Millis::seconds(*rng.pick(&[12, 16, 30])), ..settings }),
            68..76 => {
                let modes = [FailoverMode::Off, FailoverMode::Lease, FailoverMode::Lease, FailoverMode::Bmc];
                configure(FailoverSettings { mode: *rng.pick(&modes), ..settings })
            }
            76..84 => {
                let duration = rng.chance(80).then(|| Millis(rng.within(100..15_000)));
                FailoverCommand::Suspend { duration }.into()
            }
            84..90 => {
                let (host, other) = (rng.index(self.hosts.len()), rng.index(self.hosts.len()));
                let bmc = rng.chance(80).then(|| bmc_of(if rng.chance(50) { host } else { other }, host));
                FailoverCommand::SetBmc { host: self.hosts[host].uid, bmc, expect }.into()
            }
            90..95 => {
                let request = vm_request(vms.len(), Protection::On, SHARED_POOLS[0]);
                return Some(Operation::CreateVm(Box::new(request)));
            }
            _ => return Some(Operation::Restart(Target { name: vm.meta.name.to_string(), ..Target::default() }, true)),
        };
        Some(Operation::RawCommand(body))
    }
}

/// Any host has room for all VMs. They have no NICs, because directories and packets would only cost time.
fn vm_request(number: usize, protection: Protection, pool: &str) -> CreateVm {
    let (strength, vms) = (RuleStrength::Preferred(100), Selector::default());
    let apart = VmAffinity { anti: true, strength, topology_key: TopologyKey::Host, vms };
    CreateVm {
        project: Name::default_project().to_string(),
        name: format!("vm-{number}"),
        performance: Some(Performance::Density),
        cpus: Some(1),
        memory: Some(Bytes::mib(128).0),
        image: IMAGE_NAME.into(),
        boot_disk: BootDiskRequest { storage_class: pool.into(), ..BootDiskRequest::default() },
        nics: Some(Vec::new()),
        rules: Rules { affinity: vec![apart], ..Rules::default() },
        protection: Some(protection),
        ..CreateVm::default()
    }
}
