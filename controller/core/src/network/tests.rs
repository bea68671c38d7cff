//! Directories, readiness, announcers and traces, with hosts that program what they are sent.

mod old_hosts;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use berth_model::failover::{FenceProof, KeeperStatus, Protection};
use berth_model::host::{Inventory, Liveness};
use berth_model::network::NetworkObjectKind::{ExternalAddress, LoadBalancer, Policy, SharedAddress};
use berth_model::network::{
    AddressRequest, CompiledPolicy, Directory, DirectoryChange, ExternalAddressSpec, HealthCheck, LoadBalancerSpec,
    NetworkObjectSpec, Peer, PolicyRule, PolicySpec, Protocol, Transport,
};
use berth_model::session::Report;
use berth_model::testing::{NOW, host_uid, name, vm_uid};
use berth_model::update::{PlannedMachine, UpdateMethod};
use berth_model::vm::{DomainState, NicSpec, VmSpec};
use berth_model::{HostUid, Millis, NetworkUid, Timestamp};
use berth_state::network_objects::NetworkCommand;
use berth_state::testing::migration::migrating_inventory;
use berth_state::testing::network::{
    app, balancer, create_object, external_address, ingress_policy, new_network, pool, set_app, update_object,
};
use berth_state::testing::{World, delete_vm_command, report_host_command};
use berth_state::updates::{MachineStep, UpdateCommand};
use berth_state::{Body, LabelChanges, Precondition};
use proptest::prelude::*;

use super::{AddressClaim, AnnouncementReport, Directories, HostReports, Serving, TraceTarget, decide, serving, trace};
use crate::liveness::{HEARTBEAT_INTERVAL, HeartbeatTable};

struct Leader {
    world: World,
    directories: Directories,
    reports: HostReports,
    controllers: Vec<IpAddr>,
}

impl Leader {
    /// VM number n runs on host 1 + n % 3.
    fn with_apps(apps: impl IntoIterator<Item = &'static str>) -> Self {
        let mut world = World::with_address_pool();
        for (number, app) in (1..).zip(apps) {
            world.run_app(number, app, 1 + number % 3);
        }
        Self { world, directories: Directories::default(), reports: HostReports::new(), controllers: Vec::new() }
    }

    fn network(&self) -> NetworkUid {
        self.world.cluster.network_by_name(&name("default"), &name("default")).unwrap().uid()
    }

    fn directory(&self) -> &Directory {
        &self.directories.get(self.network()).unwrap().directory
    }

    /// Decides until nothing is left to do, and returns the changes that were sent.
    fn settle(&mut self) -> Vec<DirectoryChange> {
        let mut sent = Vec::new();
        loop {
            sent.extend(self.directories.update(&Arc::new(self.world.cluster.clone()), &self.reports).into_values());
            let commands = decide(&self.world.cluster, &self.directories, &self.reports, Millis(0), &self.controllers);
            if commands.is_empty() {
                return sent;
            }
            for command in commands {
                self.world.apply_ok(command);
            }
        }
    }

    /// A host has programmed the last directory.
    fn confirm(&mut self, host: &str) {
        let (uid, host) = (self.network(), name(host));
        let network = self.directories.get(uid).unwrap();
        let own = network.directory.rules.announcements.iter().filter(|announcement| announcement.host == host);
        let announcements = own.map(|announcement| (announcement.uid, AnnouncementReport::default())).collect();
        let report = self.reports.entry(host.clone()).or_default();
        (report.rules_digests, report.announcements) = ([(uid, network.rules_digest)].into(), announcements);
        self.settle();
    }

    fn announcer(&self, object_name: &str) -> Option<HostUid> {
        self.world.network_object(LoadBalancer, object_name).assignment.as_ref().unwrap().host
    }
}

#[test]
fn policy_over_50_vms_is_ready_after_the_last_host() {
    let mut leader = Leader::with_apps(["db"; 50]);
    for change in
        [create_object("db", ingress_policy("db", "web", 1)), update_object("db", ingress_policy("db", "web", 2))]
    {
        leader.world.apply_ok(change);
        leader.settle();
        for host in ["h1", "h2", "h3"] {
            assert!(!leader.world.network_object(Policy, "db").is_ready(), "before {host}");
            leader.confirm(host);
        }
        assert!(leader.world.network_object(Policy, "db").is_ready());
    }
}

/// The hosts may still be programming the rules in between.
#[test]
fn policy_that_is_changed_back_waits_for_the_hosts() {
    let mut leader = Leader::with_apps(["db"]);
    leader.world.apply_ok(create_object("db", ingress_policy("db", "web", 1)));
    leader.settle();
    leader.confirm("h2");
    for port in [2, 1] {
        leader.world.apply_ok(update_object("db", ingress_policy("db", "web", port)));
        leader.settle();
        assert!(!leader.world.network_object(Policy, "db").is_ready(), "with port {port}");
    }
    leader.confirm("h2");
    assert!(leader.world.network_object(Policy, "db").is_ready());
}

#[test]
fn policy_names_the_host_that_it_waits_for() {
    let mut leader = Leader::with_apps(["db"; 3]);
    leader.world.apply_ok(create_object("db", ingress_policy("db", "web", 1)));
    leader.settle();
    leader.confirm("h1");
    leader.confirm("h3");
    assert_eq!(leader.world.network_object(Policy, "db").observed.message, "host h2 is not connected");
    leader.reports.entry(name("h2")).or_default().problem = "nft failed".into();
    leader.settle();
    assert_eq!(leader.world.network_object(Policy, "db").observed.message, "host h2: nft failed");
}

#[test]
fn new_vm_changes_one_member_and_no_rule() {
    let mut leader = Leader::with_apps(["db", "web", "web"]);
    leader.world.apply_ok(create_object("db", ingress_policy("db", "web", 1)));
    leader.settle();
    leader.world.run_app(4, "web", 1);
    let [DirectoryChange { rules: None, hosts: None, members }] = &leader.settle()[..] else { panic!() };
    assert_eq!(members.len(), 1);
    assert!(leader.settle().is_empty());
}

/// The host is cut off just after a heartbeat. The leader checks liveness and sends directories once a second.
#[test]
fn address_of_a_silent_host_moves_within_15_s() {
    let mut leader = Leader::with_apps(["web"; 3]);
    leader.world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web"))));
    leader.settle();
    let (cut_off, before) = (leader.announcer("web").unwrap(), leader.directory().rules.announcements[0].clone());
    let mut heartbeats = HeartbeatTable::new(Millis(0));
    let mut pass = |leader: &mut Leader, second: u64, is_cut_off: bool| {
        let last_heartbeat = Millis(second * 1000 / HEARTBEAT_INTERVAL.0 * HEARTBEAT_INTERVAL.0);
        for host in (1..=3).map(host_uid).filter(|host| *host != cut_off || !is_cut_off) {
            heartbeats.record(host, last_heartbeat);
        }
        for change in heartbeats.liveness_changes(&leader.world.cluster, Millis::seconds(second)) {
            leader.world.apply_ok(change);
        }
        leader.settle();
        leader.directory().rules.announcements.clone()
    };
    pass(&mut leader, 0, false);
    let moved_at = (1..=14).find(|second| pass(&mut leader, *second, true)[0].host != before.host).unwrap();
    let after = leader.directory().rules.announcements.clone();
    assert!(after.len() == 1 && after[0].epoch > before.epoch, "{after:?}");
    for second in moved_at + 1..90 {
        assert_eq!(
            pass(&mut leader, second, second < 70),
            after,
            "it stays when the host is lost, and when it returns"
        );
    }
}

#[test]
fn address_of_a_controller_is_withdrawn() {
    let mut leader = Leader::with_apps(["web"]);
    leader.world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web"))));
    leader.settle();
    assert!(leader.announcer("web").is_some());
    leader.controllers.push(IpAddr::from([192, 0, 2, 10]));
    leader.settle();
    assert_eq!(leader.directory().rules.announcements, []);
    let web = leader.world.network_object(LoadBalancer, "web");
    assert!(!web.is_ready() && web.observed.message.contains("192.0.2.10, the address of a controller"), "{web:?}");
}

#[test]
fn restore_moves_no_address_while_hosts_report() {
    let mut leader = Leader::with_apps(["web"; 3]);
    leader.world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web"))));
    leader.settle();
    let (before, announcer) = (leader.directory().clone(), leader.announcer("web").unwrap());
    let host = Arc::make_mut(leader.world.cluster.hosts.get_mut(&announcer).unwrap());
    (host.liveness, host.awaiting_report_since) = (Liveness::Lost, Some(NOW));
    let view = Arc::new(leader.world.cluster.clone());
    leader.directories.update(&view, &leader.reports);
    assert_eq!(*leader.directory(), before);
    let moves = |seconds| {
        let commands = decide(&view, &leader.directories, &leader.reports, Millis::seconds(seconds), &[]);
        commands.iter().filter(|command| command.name() == "AnnounceAddress").count()
    };
    assert_eq!([29, 30].map(moves), [0, 1]);
}

#[test]
fn client_on_the_announcing_host_counts_as_its_address() {
    let mut leader = Leader::with_apps(["web"]);
    let (world, own, external) = (&mut leader.world, IpAddr::from([10, 9, 0, 2]), IpAddr::from([192, 0, 2, 11]));
    world.apply_ok(create_object("web", external_address(vm_uid(1))));
    world.apply_ok(new_network(u128::MAX, "lan", Some("10.9.0.0/24"), Transport::Overlay).into());
    let nics = vec![NicSpec::in_network(name("lan"))];
    let vm = world.add_vm(2, VmSpec { nics, ..world.current_vm(vm_uid(1)).spec.clone() });
    world.assign(vm, host_uid(2), [9], 0);
    let spec = ExternalAddressSpec { network: name("lan"), address: AddressRequest::default(), vm };
    world.apply_ok(create_object("client", NetworkObjectSpec::ExternalAddress(spec)));
    for (object_name, subnet, except) in
        [("a", external.into(), None), ("b", "0.0.0.0/0".parse().unwrap(), Some(external))]
    {
        let peers = vec![Peer::Subnet { subnet, except: except.map(Into::into).into_iter().collect() }];
        let ingress = Some(vec![PolicyRule { peers, ports: Vec::new() }]);
        let spec = PolicySpec { network: None, vms: app("web"), ingress, egress: None };
        world.apply_ok(create_object(object_name, NetworkObjectSpec::Policy(spec)));
    }
    leader.settle();
    let allows_own =
        |policy: &CompiledPolicy| policy.ingress.as_ref().unwrap()[0].ranges.iter().any(|range| range.contains(own));
    assert_eq!(leader.directory().rules.policies.iter().map(allows_own).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn load_balancer_leaves_a_host_that_is_drained() {
    let mut leader = Leader::with_apps(["db"]);
    leader.world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web"))));
    leader.settle();
    let host = leader.announcer("web");
    let machines = vec![PlannedMachine {
        name: name("h"),
        host,
        controller: None,
        method: UpdateMethod::Command,
        previous_version: "1".into(),
        batch: 1,
        obstacle: String::new(),
    }];
    leader.world.apply_ok(
        UpdateCommand::Start { uid: vm_uid(9).0, version: String::new(), ignores_window: true, machines }.into(),
    );
    for step in [MachineStep::Drain, MachineStep::Update] {
        let revision = leader.world.cluster.updates.machines[&0].meta.revision;
        leader.world.apply_ok(UpdateCommand::Advance { position: 0, revision, step }.into());
        leader.settle();
        assert_ne!(leader.announcer("web"), host);
    }
}

#[test]
fn lost_host_and_stopped_vm_leave_the_endpoints() {
    let mut leader = Leader::with_apps(["web", "web", "web", "db"]);
    leader.world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web"))));
    let endpoints = |leader: &mut Leader| {
        leader.settle();
        let (announcement, balancer) = leader.directory().rules.balancers().next().unwrap();
        leader.directory().endpoints(announcement, balancer).iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(endpoints(&mut leader), ["10.128.0.2", "10.128.0.3", "10.128.0.4"]);
    leader.world.report_vm_state(2, vm_uid(1), DomainState::Paused);
    leader.world.set_liveness(host_uid(3), Liveness::Lost);
    assert_eq!(endpoints(&mut leader), ["10.128.0.4"]);
}

#[test]
fn balancer_follows_a_failover() {
    let mut world = World::with_failover();
    for number in 1..=3 {
        world.add_host(
            number,
            Inventory { versions: vec![Inventory::daemon_version("0.3.0")], ..migrating_inventory() },
        );
        world.report_keeper(number, KeeperStatus::Idle);
    }
    world.apply_ok(create_object("outside", NetworkObjectSpec::AddressPool(pool("192.0.2.10-192.0.2.12"))));
    let vm = world.run_app(1, "web", 1);
    let VmSpec { mut mobility, machine, .. } = world.current_vm(vm).spec.clone();
    mobility.protection = Protection::Disposable;
    world.apply_ok(Body::SetVmMobility { vm, mobility, machine, expect: Precondition::default() });
    world.arm(1);
    world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("web"))));
    let mut leader = Leader { world, ..Leader::with_apps([]) };
    let serving = |leader: &mut Leader| {
        leader.settle();
        let (announcement, balancer) = leader.directory().rules.balancers().next().unwrap();
        (announcement.host.to_string(), leader.directory().endpoints(announcement, balancer).len())
    };
    assert_eq!(serving(&mut leader), ("h1".into(), 1));
    let complete = leader.world.begin_fence(1, FenceProof::Lease);
    assert_eq!(serving(&mut leader).0, "h2", "the address moves when the fence begins");
    leader.world.apply_ok(complete);
    assert_eq!(serving(&mut leader), ("h2".into(), 0));
    leader.world.assign(vm, host_uid(3), [2], 0);
    leader.world.report_vm_state(3, vm, DomainState::Running);
    assert_eq!(serving(&mut leader), ("h2".into(), 1));
}

#[test]
fn balancer_that_preserves_clients_follows_its_vms() {
    let mut leader = Leader::with_apps(["web", "db"]);
    let spec = LoadBalancerSpec { preserves_clients: true, ..balancer("web") };
    leader.world.apply_ok(create_object("web", NetworkObjectSpec::LoadBalancer(spec)));
    leader.settle();
    assert_eq!(leader.announcer("web"), Some(host_uid(2)));
    leader.world.apply_ok(set_app(vm_uid(1), "db"));
    leader.world.apply_ok(set_app(vm_uid(2), "web"));
    leader.settle();
    assert_eq!(leader.announcer("web"), Some(host_uid(3)));
}

#[test]
fn balancer_that_preserves_clients_goes_where_its_check_passes() {
    let mut leader = Leader::with_apps(["web", "web"]);
    for host in 1..=3 {
        let known = Inventory::clone(&leader.world.cluster.hosts[&host_uid(host.into())].inventory);
        let inventory = Some(Inventory { versions: vec![Inventory::daemon_version("0.4.0")], ..known });
        leader.world.apply_ok(report_host_command(host, Report { number: 2, inventory, ..Report::default() }));
    }
    let health_check = Some(HealthCheck { port: 80, http_path: None, is_https: false });
    let spec = LoadBalancerSpec { preserves_clients: true, health_check, ..balancer("web") };
    leader.create("web", NetworkObjectSpec::LoadBalancer(spec));
    let first = leader.announcer("web").unwrap();
    leader.confirm(&leader.world.cluster.hosts[&first].meta.name.to_string());
    let failing = leader.world.cluster.vms_on(first).next().unwrap().nics[0].address.v4;
    for report in leader.reports.values_mut().flat_map(|report| report.announcements.values_mut()) {
        report.unhealthy_endpoints = vec![failing.into()];
    }
    leader.settle();
    let next = leader.announcer("web").unwrap();
    assert!(next != first && leader.world.cluster.vms_on(next).next().is_some());
}

#[test]
fn external_address_is_ready_on_the_host_of_its_vm() {
    let mut leader = Leader::with_apps(["web"]);
    leader.world.apply_ok(create_object("own", external_address(vm_uid(1))));
    leader.settle();
    assert_eq!(leader.world.network_object(ExternalAddress, "own").observed.message, "host h2 has not confirmed it");
    leader.confirm("h2");
    assert!(leader.world.network_object(ExternalAddress, "own").is_ready());
}

#[test]
fn shared_address_follows_the_claims_of_a_vms_own_host() {
    let mut leader = Leader::with_apps(["web", "web"]);
    let address = IpAddr::from([10, 128, 0, 100]);
    let [_, second] = [1, 2].map(vm_uid).map(|vm| {
        let (uid, mac) = ("shared".parse().unwrap(), leader.world.current_vm(vm).nics[0].address.mac);
        leader.world.apply_ok(NetworkCommand::AllowAddress { uid, vm, mac, address }.into());
        mac
    });
    let mut claim = |host: &str, at: Timestamp| {
        leader.reports.entry(name(host)).or_default().claims = vec![AddressClaim { address, mac: second, at }];
        leader.settle();
        leader.directory().member_at(address).unwrap().name.to_string()
    };
    assert_eq!(claim("h2", NOW), "vm-1");
    assert_eq!(claim("h3", NOW), "vm-2");
    assert_eq!(leader.world.network_object(SharedAddress, "ip-10-128-0-100").observed.holder, Some(second));
}

#[test]
fn trace_names_the_rule_or_the_reason() {
    let mut leader = Leader::with_apps(["web", "db"]);
    leader.world.apply_ok(create_object("db", ingress_policy("db", "web", 5432)));
    let world = &leader.world;
    let steps = |to, port| {
        let steps = trace(&world.cluster, world.current_vm(vm_uid(1)), to, Some((Protocol::Tcp, port)), &|_| true);
        steps.iter().map(|step| format!("{} {}: {}", step.stage, step.passes, step.message)).collect::<Vec<_>>()
    };
    let db = TraceTarget::Vm { vm: world.current_vm(vm_uid(2)), is_ipv6: false };
    assert_eq!(
        steps(db, 5432),
        [
            "source true: vm-1 runs on h2",
            "egress true: no policy restricts the egress of vm-1",
            "path true: 10.128.0.2 to 10.128.0.3 in network default, through the tunnel from h2 to h3",
            "ingress true: allowed by ingress rule 1 of policy db",
            "destination true: vm-2 runs on h3",
        ]
    );
    let last = |to| steps(to, 22).pop().unwrap();
    assert_eq!(last(db), "ingress false: no ingress rule allows it in the policies that select vm-2: db");
    assert_eq!(last(TraceTarget::Address([10, 128, 0, 77].into())), "path false: no VM has 10.128.0.77");
    assert!(last(TraceTarget::Address([169, 254, 169, 254].into())).starts_with("path false: "));
}

impl Leader {
    /// The step that drops a TCP connection of VM 1, or the last one.
    fn last_step(&self, to: [u8; 4], port: u16) -> String {
        let (view, from) = (&self.world.cluster, self.world.current_vm(vm_uid(1)));
        let steps = trace(view, from, TraceTarget::Address(to.into()), Some((Protocol::Tcp, port)), &|_| true);
        steps.last().map(|step| format!("{} {}: {}", step.stage, step.passes, step.message)).unwrap()
    }

    fn upgrade(&mut self, host: u32) {
        self.set_release(host, "0.3.0", 2);
    }

    /// `number` is that of the host's report.
    fn set_release(&mut self, host: u32, release: &str, number: u64) {
        let mut inventory = Inventory::clone(&self.world.cluster.hosts[&host_uid(host.into())].inventory);
        inventory.versions = vec![Inventory::daemon_version(release)];
        let report = Report { number, inventory: Some(inventory), ..Report::default() };
        self.world.apply_ok(report_host_command(host, report));
        self.settle();
    }

    fn create(&mut self, object_name: &str, spec: NetworkObjectSpec) {
        self.world.apply_ok(create_object(object_name, spec));
        self.settle();
    }
}

fn policy_with_ingress(of: &str, rules: Vec<PolicyRule>) -> NetworkObjectSpec {
    NetworkObjectSpec::Policy(PolicySpec { network: None, vms: app(of), ingress: Some(rules), egress: None })
}

#[test]
fn trace_follows_outside_addresses_to_their_vms() {
    let (balanced, external) = ([192, 0, 2, 10], [192, 0, 2, 11]);
    let mut leader = Leader::with_apps(["web", "db"]);
    leader.create("lb", NetworkObjectSpec::LoadBalancer(balancer("db")));
    leader.create("own", external_address(vm_uid(2)));
    assert_eq!(leader.last_step(balanced, 9), "balancer false: it does not balance port 9/tcp");
    for address in [balanced, external] {
        assert_eq!(leader.last_step(address, 80), "destination true: vm-2 runs on h3");
    }
    leader.create("closed", policy_with_ingress("db", Vec::new()));
    for address in [balanced, external] {
        assert!(leader.last_step(address, 80).starts_with("ingress false: no ingress rule allows it"));
    }

    // On another host, the client is recognised only by an external address.
    leader.create("open", ingress_policy("db", "web", 80));
    assert!(leader.last_step(external, 80).starts_with("ingress false"));
    assert!(leader.last_step([192, 0, 2, 12], 80).contains("no load balancer or VM has it"));
    leader.create("client", external_address(vm_uid(1)));
    assert!(leader.last_step(external, 80).starts_with("destination true"));

    leader.world.apply_ok(set_app(vm_uid(2), "other"));
    assert!(leader.last_step(balanced, 80).starts_with("balancer false: no running VM"));
}

#[test]
fn balancer_recognises_vms_once_both_hosts_are_upgraded() {
    let mut leader = Leader::with_apps(["web", "db"]);
    leader.create("lb", NetworkObjectSpec::LoadBalancer(balancer("db")));
    leader.create("open", ingress_policy("db", "web", 80));
    let state = |leader: &Leader| {
        let (_, balancer) = leader.directory().rules.balancers().next().unwrap();
        (balancer.answers_inside, leader.last_step([192, 0, 2, 10], 80).starts_with("destination true"))
    };
    assert_eq!((leader.announcer("lb"), state(&leader)), (Some(host_uid(3)), (false, false)));
    leader.upgrade(3);
    assert_eq!(state(&leader), (true, false));
    leader.upgrade(2);
    assert_eq!(state(&leader), (true, true));
}

#[test]
fn egress_to_vms_includes_their_inner_addresses() {
    let mut leader = Leader::with_apps(["web", "db", "cache"]);
    (1..=3).for_each(|host| leader.upgrade(host));
    let [db, cache] = ["db", "cache"].map(|target| {
        let spec = LoadBalancerSpec { is_internal: true, ..balancer(target) };
        leader.create(target, NetworkObjectSpec::LoadBalancer(spec));
        let assignment = leader.world.network_object(LoadBalancer, target).assignment.clone().unwrap();
        assignment.inner_address.unwrap().octets()
    });
    assert_eq!(leader.last_step(cache, 80), "destination true: vm-3 runs on h1");
    let rule = PolicyRule { peers: vec![Peer::Vms { projects: None, vms: app("db") }], ports: Vec::new() };
    let policy = PolicySpec { network: None, vms: app("web"), ingress: None, egress: Some(vec![rule]) };
    leader.create("only-db", NetworkObjectSpec::Policy(policy));
    assert_eq!(leader.last_step(db, 80), "destination true: vm-2 runs on h3");
    assert!(leader.last_step(cache, 80).starts_with("egress false"));
}

#[test]
fn https_check_waits_for_an_upgraded_host() {
    let mut leader = Leader::with_apps(["web"]);
    leader.create("web", NetworkObjectSpec::LoadBalancer(balancer("web")));
    let health_check = Some(HealthCheck { port: 443, http_path: Some("/".into()), is_https: true });
    let spec = NetworkObjectSpec::LoadBalancer(LoadBalancerSpec { health_check, ..balancer("web") });
    leader.world.apply_ok(update_object("web", spec));
    leader.settle();
    leader.confirm("h2");
    let object = leader.world.network_object(LoadBalancer, "web");
    assert!(!object.is_ready() && object.observed.message.contains("release 0.3"));
    assert_eq!(leader.announcer("web"), Some(host_uid(2)), "its connections go on");
    leader.upgrade(1);
    assert_eq!(leader.announcer("web"), Some(host_uid(1)));
}

#[test]
fn policies_follow_the_labels_of_projects() {
    let mut leader = Leader::with_apps(["web", "db"]);
    let peers = vec![Peer::Vms { projects: Some(app("shop")), vms: app("web") }];
    leader.create("open", policy_with_ingress("db", vec![PolicyRule { peers, ports: Vec::new() }]));
    let db = leader.world.current_vm(vm_uid(2)).nics[0].address.v4.octets();
    assert!(leader.last_step(db, 80).starts_with("ingress false"));
    for (labels, last_step) in [
        (LabelChanges { set: [("app".into(), "shop".into())].into(), remove: Vec::new() }, "destination true"),
        (LabelChanges { set: BTreeMap::new(), remove: vec!["app".into()] }, "ingress false"),
    ] {
        let (quota, expect) = (BTreeMap::new(), Precondition::default());
        leader.world.apply_ok(Body::UpdateProject { name: name("default"), quota, labels, expect });
        assert!(leader.settle().iter().any(|change| change.rules.is_some()), "the hosts get new rules");
        assert!(leader.last_step(db, 80).starts_with(last_step), "{}", leader.last_step(db, 80));
    }
}

#[test]
fn trace_says_what_it_does_not_check() {
    let mut leader = Leader::with_apps(["web", "db"]);
    leader.create("own", external_address(vm_uid(2)));
    assert!(leader.last_step([198, 51, 100, 1], 80).ends_with("is not checked"));
    assert!(leader.last_step([10, 128, 0, 1], 80).starts_with("path false: the gateway"));
    assert!(leader.last_step([10, 128, 0, 1], 53).starts_with("path true: the gateway"));
    let (world, to) = (&leader.world, TraceTarget::Address([192, 0, 2, 10].into()));
    let hidden = trace(&world.cluster, world.current_vm(vm_uid(1)), to, None, &|_| false).pop().unwrap().message;
    assert!(hidden.ends_with("are not checked") && !hidden.contains("vm-2"), "{hidden}");
}

#[test]
fn balancer_says_why_it_serves_nothing() {
    let mut leader = Leader::with_apps(["db"]);
    let health_check = Some(HealthCheck { port: 80, http_path: None, is_https: false });
    leader.create("lb", NetworkObjectSpec::LoadBalancer(LoadBalancerSpec { health_check, ..balancer("web") }));
    for host in ["h1", "h2", "h3"] {
        leader.confirm(host);
    }
    let state =
        |leader: &Leader| serving(&leader.world.cluster, leader.world.network_object(LoadBalancer, "lb")).unwrap();
    assert!(leader.world.network_object(LoadBalancer, "lb").is_ready(), "clients wait for this before they create VMs");
    assert_eq!(state(&leader), Serving::No("no running VM in network default matches its selector".into()));
    leader.world.apply_ok(set_app(vm_uid(1), "web"));
    assert_eq!(state(&leader), Serving::Yes);
    leader.create("a", ingress_policy("web", "db", 22));
    assert_eq!(state(&leader), Serving::No("these policies drop all its connections: a".into()));
    leader.create("b", ingress_policy("web", "db", 80));
    assert!(matches!(state(&leader), Serving::Partly(reason) if reason.contains("only VMs")));
    leader.create("c", policy_with_ingress("web", vec![PolicyRule::default()]));
    assert_eq!(state(&leader), Serving::Yes);
    for report in leader.reports.values_mut().flat_map(|report| report.announcements.values_mut()) {
        report.unhealthy_endpoints = vec![[10, 128, 0, 2].into()];
    }
    leader.settle();
    assert_eq!(state(&leader), Serving::No("every endpoint fails the health check".into()));
}

#[test]
fn host_gets_only_the_parts_that_differ() {
    let mut leader = Leader::with_apps(["web", "db"]);
    leader.settle();
    let network = leader.directories.get(leader.network()).unwrap();
    assert_eq!(network.change_from(&network.parts), Some(DirectoryChange::default()));
    let mut held = network.parts.clone();
    held.update([(1, 7)]);
    let change = network.change_from(&held).unwrap();
    assert!(change.members.iter().all(|(address, member)| address.octets()[..3] == [0, 0, 1] && member.is_none()));
    held.update(network.parts_of(&change).0);
    assert_eq!(held, network.parts);
    held.update([(1, 7), (2, 7)]);
    assert_eq!(network.change_from(&held), None, "the whole is shorter");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn changes_add_up_to_what_a_new_leader_builds(steps in prop::collection::vec((0..7_u8, 1..6_u32, any::<bool>()), 1..25)) {
        let mut leader = Leader::with_apps(["web"]);
        leader.settle();
        let mut on_host = leader.directory().clone();
        let mut earlier = Vec::new();
        for (action, number, flag) in steps {
            let (world, vm, app) = (&mut leader.world, vm_uid(number.into()), if flag { "web" } else { "db" });
            let host = 1 + number % 3;
            let command = match action {
                0 | 1 if !world.cluster.vms.contains_key(&vm) => {
                    world.set_liveness(host_uid(host.into()), Liveness::Alive);
                    world.run_app(number, app, host);
                    continue;
                }
                0 | 1 => set_app(vm, app),
                2 => delete_vm_command(vm),
                3 => create_object(&format!("p{number}"), ingress_policy(app, "web", 80)),
                4 => create_object(app, NetworkObjectSpec::LoadBalancer(balancer(app))),
                5 => create_object(&format!("a{number}"), external_address(vm)),
                _ => {
                    let liveness = if flag { Liveness::Lost } else { Liveness::Alive };
                    berth_state::Body::SetLiveness { host: host_uid(host.into()), liveness }
                }
            };
            drop(world.apply(command));
            leader.settle().into_iter().for_each(|change| on_host.apply(change));
            let mut fresh = Directories::default();
            fresh.update(&Arc::new(leader.world.cluster.clone()), &BTreeMap::new());
            let [fresh, kept] = [&fresh, &leader.directories].map(|all| all.get(leader.network()).unwrap());
            prop_assert_eq!(&on_host, &fresh.directory);
            prop_assert_eq!((kept.digest, &kept.carriers), (fresh.digest, &fresh.carriers));
            earlier.push((kept.directory.clone(), kept.parts.clone()));
            for (mut directory, mut parts) in earlier.iter().filter(|_| !on_host.members.is_empty()).cloned() {
                let change = fresh.change_from(&parts).unwrap();
                parts.update(fresh.parts_of(&change).0);
                directory.apply(change);
                prop_assert_eq!((&directory, &parts), (&fresh.directory, &fresh.parts));
            }
        }
    }
}
