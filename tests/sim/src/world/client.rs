//! Simulates operators: their requests, retries, and reactions to answers.
//!
//! A missing answer means that the result is unknown, not that the request failed: the client repeats it with the same
//! request ID. Most requests pass the real admission on the state of the controller that receives them. Some bypass it,
//! as from another version of the program, because apply must also reject what admission rejects.

mod admin;
mod mobility;
mod raw;
mod storage;

use std::collections::BTreeMap;

use berth_control::ConsensusError;
use berth_control::admit::{
    self, CreateAccount, CreateImage, CreateNetwork, CreateProject, CreateVm, CreateVolume, DiskRequest, HostTarget,
    OrphanTarget, Target, UpdateAccount, UpdateHost, UpdateLabels, UpdateProject, UpdateVm, UpdateVolume,
};
use berth_control::error::Error;
use berth_model::host::{Host, Liveness};
use berth_model::instancetype::{InstanceTypeSpec, PreferenceSpec};
use berth_model::testing::{IMAGE_SIZE, digest, operator_actor};
use berth_model::vm::{NicSpec, RunStrategy, SmtPolicy};
use berth_model::{Actor, Bytes, HostUid, Millis, RequestId, Timestamp, VmUid};
use berth_rng::Rng;
use berth_state::requests::Lookup;
use berth_state::{Batch, Body, Cluster, Command, CommandAnswer, Precondition};

pub(crate) use self::mobility::start_drain;
use self::raw::random_raw_command;
pub(super) use self::storage::{StorageOperation, create_pool};
use super::member::{self, Waiter};
use super::specs::{self, IMAGE_NAME, MemberSealingKey};
use super::{Event, MEMBER_COUNT, World};
use crate::checker::RequestKey;
use crate::tally::EventGroup;

/// Kind of a request.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    CreateVm(Box<CreateVm>),
    SetRunStrategy(Target, RunStrategy),
    /// The flag means: by force, without time for the guest to shut down.
    Restart(Target, bool),
    Start(Target),
    /// The flag means: by force, without time for the guest to shut down.
    Stop(Target, bool),
    Reset(Target),
    Pause(Target),
    Resume(Target),
    DeleteVm(Target),
    UpdateLabels(Target, UpdateLabels),
    CreateImage(CreateImage),
    DeleteImage(String),
    AdoptOrphan(OrphanTarget),
    RemoveOrphan(OrphanTarget),
    UpdateVm(Target, Box<UpdateVm>),
    UpdateHost(HostTarget, Box<UpdateHost>),
    /// The operator checked that the host has no power, and confirms it dead.
    ConfirmDead(HostTarget),
    RemoveHost(HostTarget),
    CreateInstanceType(String, u32),
    DeleteInstanceType(String),
    CreatePreference(String, PreferenceSpec),
    DeletePreference(String),
    CreateProject(CreateProject),
    UpdateProject(Target, UpdateProject),
    DeleteProject(Target),
    CreateAccount(CreateAccount),
    UpdateAccount(Target, UpdateAccount),
    DeleteAccount(Target),
    CreateRole(String, String),
    UpdateRole(Target, String),
    DeleteRole(Target),
    /// A request by a user without an account.
    WithoutAccount(Body),
    CreateNetwork(CreateNetwork),
    DeleteNetwork(Target),
    CreateVolume(CreateVolume),
    UpdateVolume(Target, UpdateVolume),
    DeleteVolume(Target),
    AttachDisk(Target, DiskRequest),
    /// Detaches the volume of this name.
    DetachDisk(Target, String),
    AttachNic(Target, NicSpec),
    /// Detaches the NIC with this MAC address.
    DetachNic(Target, String),
    Storage(storage::StorageOperation),
    /// A command that bypasses admission.
    RawCommand(Body),
}

#[derive(Clone, Debug)]
struct Request {
    operation: Operation,
    key: Option<RequestKey>,
    attempts: u32,
    is_done: bool,
}

#[derive(Debug)]
pub(crate) struct Clients {
    rng: Rng,
    requests: Vec<Request>,
    /// Number of VMs that they try to maintain.
    vms: usize,
    vm_name_counter: u64,
    /// Whether they have requested the creation of the VMs' image.
    has_requested_image: bool,
    /// Number of requests without a final answer.
    pub(crate) pending_requests: usize,
}

/// Number of attempts before a client gives up.
const MAX_ATTEMPTS: u32 = 8;

impl Clients {
    pub(crate) fn new(rng: Rng, vms: usize) -> Self {
        Self { rng, requests: Vec::new(), vms, vm_name_counter: 0, has_requested_image: false, pending_requests: 0 }
    }
}

fn vm_target(vm: &berth_model::vm::Vm) -> Target {
    Target { name: vm.meta.name.to_string(), ..Target::default() }
}

/// The host with its UID and revision, so that the request fails if the host has changed since.
fn host_target(host: &Host) -> HostTarget {
    HostTarget {
        name: host.meta.name.to_string(),
        expected_uid: host.meta.uid.to_string(),
        expected_revision: Some(host.meta.revision.0),
    }
}

fn orphan_target(host: HostUid, vm: VmUid, view: &Cluster) -> OrphanTarget {
    let host = view.hosts.get(&host).map_or_default(|host| host.meta.name.to_string());
    OrphanTarget { host, vm_uid: vm.to_string(), ..OrphanTarget::default() }
}

impl World {
    /// A client sends a random request.
    pub(super) fn submit_random_operation(&mut self) {
        let member = self.clients.rng.index(MEMBER_COUNT);
        let operation = self.random_operation(member);
        self.submit(operation);
    }

    /// A client sends a random request about storage or policies.
    pub(super) fn submit_storage_operation(&mut self) {
        let view = &self.members[self.side_rng.index(MEMBER_COUNT)].cluster;
        if let Some(operation) = storage::random_operation(&mut self.side_rng, view, self.clients.vms) {
            self.submit(operation);
        }
    }

    /// A client sends a random request about migrations or drains.
    pub(super) fn submit_mobility_operation(&mut self) {
        let view = &self.members[self.side_rng.index(MEMBER_COUNT)].cluster;
        if let Some(operation) = mobility::random_operation(&mut self.side_rng, view) {
            self.submit(operation);
        }
    }

    /// Requests the image, the pools and the VMs of a short history, and a volume for each pool of disks.
    pub(super) fn create_first_vms(&mut self) {
        self.clients.has_requested_image = true;
        self.submit(Operation::create_vm_image());
        for pool in specs::POOLS {
            self.submit(create_pool(pool));
        }
        for number in 0..self.clients.vms {
            let mut request = specs::small_vm(&mut self.clients.rng, self.clients.vm_name_counter);
            self.clients.vm_name_counter += 1;
            if let Some(class) = ["nfs", "fast"].get(number) {
                let (name, size) = (format!("data-{number}"), Bytes::mib(4).0);
                request.disks.push(DiskRequest { volume_name: name.clone(), ..DiskRequest::default() });
                let volume = CreateVolume { name, size, storage_class: (*class).into(), ..CreateVolume::default() };
                self.submit_later(400, Operation::CreateVolume(volume));
            }
            self.submit_later(800, Operation::CreateVm(Box::new(request)));
        }
    }

    /// Submits a request with a new request ID.
    pub(crate) fn submit(&mut self, operation: Operation) {
        self.submit_later(0, operation);
    }

    /// Submits a request after a pause in milliseconds.
    pub(crate) fn submit_later(&mut self, pause: u64, operation: Operation) {
        let now = self.wall_clock_time();
        let rng = &mut self.clients.rng;
        // Only histories have requests with unusual IDs, and only during the faults: all other requests must succeed.
        let kind = if self.settings.is_thorough && !self.are_faults_over { rng.within(0..200) } else { 200 };
        let created_at = match kind {
            0 => now.plus(Millis::seconds(3600)),
            1 => Timestamp::from_millis(now.as_millis() - 25 * 3600 * 1000),
            _ => now,
        };
        let mut body = [0; 32];
        body[..8].copy_from_slice(&rng.next_u64().to_le_bytes());
        let mut key = (kind > 3).then(|| (RequestId::from_parts(created_at, rng.next_u128()), body));
        if kind < 2 {
            key = Some((RequestId::from_parts(created_at, rng.next_u128()), body));
        }
        if kind == 10
            && let Some(at) = (!self.clients.requests.is_empty()).then(|| rng.index(self.clients.requests.len()))
            && let Some((used, _)) = self.clients.requests[at].key
        {
            // Reuses the ID of another request.
            key = Some((used, body));
        }
        let again = (kind == 11 || kind == 12).then(|| rng.within(1..3000));
        let number = self.clients.requests.len();
        self.clients.requests.push(Request { operation, key, attempts: 0, is_done: false });
        self.clients.pending_requests += 1;
        self.schedule_after(pause, Event::SendRequest(number));
        if let (Some(later), Some(_)) = (again, key) {
            // Sent twice, as by a client that does not wait for the answer.
            self.schedule_after(pause + later, Event::SendRequest(number));
        }
    }

    fn random_operation(&mut self, member: usize) -> Operation {
        let view = self.members[member].cluster.clone();
        let vm_count = self.clients.vm_name_counter;
        let rng = &mut self.clients.rng;
        if view.info.is_none() && rng.chance(50) {
            return random_raw_command(rng, &view, vm_count);
        }
        if !self.clients.has_requested_image && view.images.is_empty() {
            self.clients.has_requested_image = true;
            return Operation::create_vm_image();
        }
        if view.images.is_empty() && rng.chance(50) {
            return Operation::create_vm_image();
        }
        if let Some(operation) = self.random_admin_operation(&view) {
            return operation;
        }
        if let Some(operation) = self.random_volume_operation(&view).or_else(|| self.random_nic_operation(&view)) {
            return operation;
        }
        let rng = &mut self.clients.rng;
        let existing: Vec<_> = view.vms.values().filter(|vm| !vm.meta.is_deleting()).cloned().collect();
        if existing.len() < self.clients.vms && rng.chance(55) {
            self.clients.vm_name_counter += 1;
            let request = specs::small_vm(rng, vm_count);
            return Operation::CreateVm(Box::new(request));
        }
        if rng.chance(12) {
            return random_raw_command(rng, &view, vm_count);
        }
        let orphans: Vec<_> =
            view.hosts.values().flat_map(|host| host.orphans.iter().map(|orphan| (host.uid(), orphan.vm))).collect();
        if let Some((host, vm)) = rng.try_pick(&orphans).copied()
            && rng.chance(20)
        {
            let target = orphan_target(host, vm, &view);
            return if rng.chance(50) { Operation::AdoptOrphan(target) } else { Operation::RemoveOrphan(target) };
        }
        if existing.is_empty() {
            return Operation::create_vm_image();
        }
        let vm = &existing[rng.index(existing.len())];
        let target = vm_target(vm);
        match rng.within(0..100) {
            0..12 => Operation::Restart(target, rng.chance(25)),
            12..28 => Operation::Stop(target, rng.chance(25)),
            28..44 => Operation::Start(target),
            44..50 => Operation::SetRunStrategy(target, RunStrategy::ALL[rng.index(RunStrategy::ALL.len())]),
            50..57 => Operation::Pause(target),
            57..64 => Operation::Resume(target),
            64..68 => Operation::Reset(target),
            68..85 => Operation::DeleteVm(target),
            85..88 => {
                let name = format!("image-{}", rng.within(0..4));
                Operation::CreateImage(CreateImage {
                    name,
                    sha256: digest(9).to_string(),
                    virtual_size: IMAGE_SIZE.0,
                    ..CreateImage::default()
                })
            }
            88..90 => Operation::DeleteImage(format!("image-{}", rng.within(0..4))),
            90..95 => {
                let (fields, to) = specs::random_vm_change(rng);
                Operation::UpdateVm(target, Box::new(UpdateVm { fields, new_values: to }))
            }
            _ => {
                let set = BTreeMap::from([("colour".to_owned(), format!("shade-{}", rng.within(0..9)))]);
                Operation::UpdateLabels(target, UpdateLabels { set, ..UpdateLabels::default() })
            }
        }
    }

    /// A random request about volumes. There are only a few, which are moved between VMs.
    fn random_volume_operation(&mut self, view: &Cluster) -> Option<Operation> {
        let rng = &mut self.clients.rng;
        if !rng.chance(22) {
            return None;
        }
        let name = format!("data-{}", rng.within(0..6));
        let target = |name: String| Target { name, ..Target::default() };
        let vms: Vec<_> = view.vms.values().filter(|vm| !vm.meta.is_deleting()).cloned().collect();
        if view.volumes.len() < 2 || vms.is_empty() || rng.chance(15) {
            let size = Bytes::mib(rng.within(1..9)).0;
            return Some(Operation::CreateVolume(CreateVolume { name, size, ..CreateVolume::default() }));
        }
        let vm = vms[rng.index(vms.len())].clone();
        Some(match rng.within(0..20) {
            0 => Operation::DeleteVolume(target(name)),
            1..4 => {
                let (size, iops) = (Some(Bytes::mib(rng.within(1..20)).0), rng.chance(30).then_some(100));
                Operation::UpdateVolume(target(name), UpdateVolume { size, iops, bandwidth: None, is_excluded: None })
            }
            // Some VMs that have a volume are chosen, so that volumes can be detached.
            4..11 => {
                let with_disk = vms.iter().find(|vm| !vm.spec.disks.is_empty());
                let (vm, disk) = with_disk.and_then(|vm| Some((vm, vm.spec.disks.first()?)))?;
                Operation::DetachDisk(target(vm.meta.name.to_string()), disk.name.to_string())
            }
            _ => {
                let disk = DiskRequest { volume_name: name, read_only: rng.chance(10), ..DiskRequest::default() };
                Operation::AttachDisk(target(vm.meta.name.to_string()), disk)
            }
        })
    }

    /// A random request about the NICs of VMs.
    fn random_nic_operation(&mut self, view: &Cluster) -> Option<Operation> {
        let rng = &mut self.clients.rng;
        if view.vms.is_empty() || !rng.chance(10) {
            return None;
        }
        let vm = view.vms.values().nth(rng.index(view.vms.len()))?;
        let macs: Vec<_> = vm.all_nics().map(|nic| nic.address.mac).collect();
        let mac = rng.try_pick(&macs).copied();
        Some(match mac.filter(|_| rng.chance(50)) {
            Some(mac) => Operation::DetachNic(vm_target(vm), mac.to_string()),
            // Attaches the NIC that was just detached; this is rejected if it was not detached.
            None if rng.chance(20) => {
                Operation::AttachNic(vm_target(vm), NicSpec { mac, ..NicSpec::in_default_network() })
            }
            None if rng.chance(50) => Operation::AttachNic(vm_target(vm), specs::small_network_nic()),
            None => Operation::AttachNic(vm_target(vm), NicSpec::in_default_network()),
        })
    }

    /// A request about hosts, instance types and similar objects; these are rare.
    fn random_admin_operation(&mut self, view: &Cluster) -> Option<Operation> {
        let powered_off: Vec<_> = view
            .hosts
            .values()
            .filter(|host| host.liveness != Liveness::Alive)
            .filter(|host| self.host_by_uid.get(&host.uid()).is_some_and(|number| !self.hosts[*number].is_on))
            .map(|host| host_target(host))
            .collect();
        let all: Vec<_> = view.hosts.values().map(|host| host_target(host)).collect();
        let rng = &mut self.clients.rng;
        if !powered_off.is_empty() && rng.chance(12) {
            let powered_off = powered_off[rng.index(powered_off.len())].clone();
            return Some(if rng.chance(60) {
                Operation::ConfirmDead(powered_off)
            } else {
                Operation::RemoveHost(powered_off)
            });
        }
        if all.is_empty() || !rng.chance(6) {
            return None;
        }
        let host = all[rng.index(all.len())].clone();
        let number = rng.within(0..3);
        Some(match rng.within(0..14) {
            kind @ 6..10 if number == 2 => admin::project_operation(view, kind),
            0..6 if number == 1 => admin::account_operation(view, rng.within(0..8)),
            0..2 if number == 2 => admin::credential_operation(view, rng.within(0..12)),
            0..6 => Operation::UpdateHost(host, Box::new(specs::random_host_change(rng))),
            6 => Operation::CreateInstanceType(format!("size-{number}"), 1 + u32::from(rng.chance(50))),
            7 => Operation::DeleteInstanceType(format!("size-{number}")),
            8 => {
                let preference = PreferenceSpec { smt: Some(SmtPolicy::WholeCores), ..PreferenceSpec::default() };
                Operation::CreatePreference(format!("taste-{number}"), preference)
            }
            9 => Operation::DeletePreference(format!("taste-{number}")),
            10..13 => Operation::CreateNetwork(specs::small_network()),
            _ => {
                let name = if rng.chance(50) { "lan" } else { "default" };
                Operation::DeleteNetwork(Target { name: name.into(), ..Target::default() })
            }
        })
    }

    /// Sends a request to a controller, which admits it and forwards it to the leader that it knows.
    pub(super) fn send_request(&mut self, number: usize) {
        let via = self.clients.rng.index(MEMBER_COUNT);
        let request = &mut self.clients.requests[number];
        if request.is_done {
            return;
        }
        request.attempts += 1;
        let member = &self.members[via];
        if !member.is_up() {
            return self.retry_request(number);
        }
        let now = member.wall_clock_time(self.now);
        let request = request.clone();
        if let Some((id, body)) = request.key
            && !matches!(request.operation, Operation::RawCommand(_) | Operation::WithoutAccount(_))
            && self.clients.rng.chance(60)
        {
            match member.cluster.idempotency_cache.look_up(
                id,
                &body,
                &operator_actor(),
                now,
                member.cluster.last_entry_time.max(now),
            ) {
                Lookup::New => {}
                Lookup::AlreadyExecuted(answer) => {
                    self.checker.count_event(EventGroup::Other, "stored answer used");
                    return self.handle_answer(number, &answer);
                }
                Lookup::Rejected(error) => {
                    self.checker.count_event(EventGroup::Admission, Error::from(error).code);
                    return self.finish_request(number);
                }
            }
        }
        let random = self.clients.rng.next_u128();
        let admitted = match (&member.cluster.info, &request.operation) {
            (_, Operation::RawCommand(body)) if request.attempts > 1 && self.restored_at > 0 => {
                Ok(mobility::with_fresh_uid(body.clone(), random))
            }
            (_, Operation::RawCommand(body) | Operation::WithoutAccount(body)) => Ok(body.clone()),
            (None, _) => Err(Error::from(ConsensusError::NoLeader)),
            (Some(_), operation) => admit_operation(&member.cluster, operation, random),
        };
        let leader = member.leadership.leader_api.as_deref().and_then(member::member_at_address);
        match (admitted, leader) {
            (Ok(body), Some(leader)) => {
                let pause = if leader == via { 0 } else { self.clients.rng.within(1..30) };
                let body = Box::new(body);
                self.schedule_after(pause, Event::RequestArrives { request: number, member: leader, body });
            }
            (Ok(_), None) => self.retry_request(number),
            (Err(error), _) => {
                self.checker.count_event(EventGroup::Admission, error.code);
                // The reason may be that this controller lags behind.
                let again = !self.settings.is_thorough || self.clients.rng.chance(30);
                if again { self.retry_request(number) } else { self.finish_request(number) }
            }
        }
    }

    pub(super) fn request_arrives(&mut self, number: usize, member: usize, body: Body) {
        let request = &self.clients.requests[number];
        if request.is_done {
            return;
        }
        let actor = match request.operation {
            Operation::WithoutAccount(_) => Actor { name: "stranger".to_owned(), ..operator_actor() },
            _ => operator_actor(),
        };
        let command = Command { request: request.key, actor, body };
        let at = self.members[member].wall_clock_time(self.now);
        self.propose(member, &Batch { proposed_at: at, commands: vec![command] }, None, Waiter::Client(number));
    }

    pub(super) fn client_receives_result(&mut self, number: usize, result: Result<Vec<CommandAnswer>, ConsensusError>) {
        match result {
            Ok(mut answers) => {
                if !self.are_faults_over && self.clients.rng.chance(3) {
                    self.checker.count_event(EventGroup::Other, "answer lost to client");
                    return self.retry_request(number);
                }
                if let Some(answer) = answers.pop() {
                    self.handle_answer(number, &answer);
                }
            }
            Err(_) => self.retry_request(number),
        }
    }

    fn handle_answer(&mut self, number: usize, answer: &CommandAnswer) {
        let request = &mut self.clients.requests[number];
        if let Some(key) = request.key {
            self.checker.check_client_answer(key, answer);
        }
        if request.is_done {
            self.checker.count_event(EventGroup::Other, "answered twice");
            return;
        }
        self.finish_request(number);
    }

    fn retry_request(&mut self, number: usize) {
        let request = &self.clients.requests[number];
        // Without a request ID it must not be repeated.
        let may_repeat = request.key.is_some()
            || request.attempts == 1
                && matches!(request.operation, Operation::RawCommand(_) | Operation::WithoutAccount(_));
        let max_attempts = if self.settings.is_thorough { MAX_ATTEMPTS } else { u32::MAX };
        if !may_repeat || request.attempts >= max_attempts {
            return self.finish_request(number);
        }
        let pause = self.clients.rng.within(100..4000);
        self.schedule_after(pause, Event::SendRequest(number));
    }

    fn finish_request(&mut self, number: usize) {
        let request = &mut self.clients.requests[number];
        if !request.is_done {
            request.is_done = true;
            self.clients.pending_requests -= 1;
        }
    }
}

impl Operation {
    /// Creates the network for all VMs of a large simulation; the automatic one has only four thousand addresses.
    pub(crate) fn create_large_network() -> Self {
        Self::CreateNetwork(CreateNetwork {
            name: "default".into(),
            ipv4_subnet: "172.16.0.0/12".into(),
            ..CreateNetwork::default()
        })
    }

    /// Creates the image of the VMs.
    pub(crate) fn create_vm_image() -> Self {
        Self::CreateImage(CreateImage {
            name: IMAGE_NAME.into(),
            sha256: digest(1).to_string(),
            virtual_size: IMAGE_SIZE.0,
            ..CreateImage::default()
        })
    }
}

pub(super) fn admit_operation(view: &Cluster, requested: &Operation, random: u128) -> Result<Body, Error> {
    let expect = Precondition::default();
    let vm = |target: &Target| admit::find_vm(view, target).map(|vm| vm.uid());
    Ok(match requested {
        Operation::CreateVm(request) => {
            admit::create_vm(view, request, random, &MemberSealingKey { is_present: true })?
        }
        Operation::SetRunStrategy(target, run) => Body::SetRun { vm: vm(target)?, run: *run, expect },
        Operation::Restart(target, force) => Body::RestartVm { vm: vm(target)?, force: *force, expect },
        Operation::Start(target) => Body::StartVm { vm: vm(target)?, expect },
        Operation::Stop(target, force) => Body::StopVm { vm: vm(target)?, force: *force, expect },
        Operation::Reset(target) => Body::ResetVm { vm: vm(target)?, expect },
        Operation::Pause(target) => Body::PauseVm { vm: vm(target)?, expect },
        Operation::Resume(target) => Body::ResumeVm { vm: vm(target)?, expect },
        Operation::DeleteVm(target) => Body::DeleteVm { vm: vm(target)?, expect },
        Operation::UpdateLabels(target, labels) => admit::update_labels(view, target, labels)?,
        Operation::CreateImage(request) => admit::create_image(view, request, random)?,
        Operation::DeleteImage(name) => Body::DeleteImage { name: admit::parse_name("image name", name)? },
        Operation::AdoptOrphan(target) => {
            let (host, vm) = admit::resolve_orphan_target(view, target)?;
            Body::AdoptOrphan { host, vm, expect }
        }
        Operation::RemoveOrphan(target) => {
            let (host, vm) = admit::resolve_orphan_target(view, target)?;
            Body::RemoveOrphan { host, vm, expect }
        }
        Operation::UpdateVm(target, request) => admit::update_vm(view, target, request)?,
        Operation::UpdateHost(target, request) => admit::update_host(view, target, request)?,
        Operation::ConfirmDead(target) => admit::confirm_dead(view, target, &target.name)?,
        Operation::RemoveHost(target) => admit::remove_host(view, target, false)?,
        Operation::CreateInstanceType(name, cpus) => admit::create_instance_type(
            view,
            name,
            InstanceTypeSpec { cpus: *cpus, memory: Bytes::mib(64), device: None },
            random,
        )?,
        Operation::DeleteInstanceType(name) => admit::delete_instance_type(view, name)?,
        Operation::CreatePreference(name, preference) => admit::create_preference(view, name, *preference, random)?,
        Operation::DeletePreference(name) => admit::delete_preference(view, name)?,
        Operation::CreateProject(request) => admit::create_project(view, request, random)?,
        Operation::UpdateProject(target, request) => admit::update_project(view, target, request)?,
        Operation::DeleteProject(target) => admit::delete_project(view, target)?,
        Operation::CreateAccount(request) => admit::create_account(view, request, random)?,
        Operation::UpdateAccount(target, request) => admit::update_account(target, request)?,
        Operation::DeleteAccount(target) => admit::delete_account(view, target)?,
        Operation::CreateRole(name, right) => admit::create_role(view, name, std::slice::from_ref(right), random)?,
        Operation::UpdateRole(target, right) => admit::update_role(view, target, std::slice::from_ref(right))?,
        Operation::DeleteRole(target) => admit::delete_role(view, target)?,
        Operation::CreateNetwork(request) => admit::create_network(view, request, random)?,
        Operation::DeleteNetwork(target) => admit::delete_network(view, target)?,
        Operation::CreateVolume(request) => admit::create_volume(view, request, random)?,
        Operation::UpdateVolume(target, request) => admit::update_volume(view, target, request)?,
        Operation::DeleteVolume(target) => admit::delete_volume(view, target)?,
        Operation::AttachDisk(target, disk) => admit::attach_disk(view, target, disk)?,
        Operation::DetachDisk(target, volume) => admit::detach_disk(view, target, volume)?,
        Operation::AttachNic(target, nic) => admit::attach_nic(view, target, nic)?,
        Operation::DetachNic(target, mac) => admit::detach_nic(view, target, mac)?,
        Operation::Storage(operation) => operation.admit(view, random)?,
        Operation::RawCommand(body) | Operation::WithoutAccount(body) => body.clone(),
    })
}
