//! Follows a migration, and checks at each state what hosts are sent and what users see.

use std::sync::Arc;

use berth_model::host::Inventory;
use berth_model::mobility::{
    MigrationCause, MigrationFigures, MigrationMethod, MigrationReport, MigrationRole, MigrationStage, MigrationState,
};
use berth_model::network::NetworkObjectKind;
use berth_model::session::{DesiredEntry, Present, Report, VmReport};
use berth_model::testing::{host_uid, name};
use berth_model::vm::{Machine, Observed, VmPhase};
use berth_model::{ConditionStatus, Millis, Name, Uid, VmUid, VolumeUid};
use berth_state::history::vm_changes;
use berth_state::mobility::MigrationCommand;
use berth_state::testing::network::{create_object, external_address};
use berth_state::testing::{World, delete_vm_command, report_host_command};

use super::{ChangedVms, SentSet, affected_hosts};
use crate::network::{self, Directories, HostReports};
use crate::storage::MissingImages;
use crate::testing::ReversingSeal;
use crate::{events, status, watch_cache};

const SOURCE: u32 = 1;
const TARGET: u32 = 2;

struct Scene {
    world: World,
    vm: VmUid,
    migration: Uid,
}

impl Scene {
    /// A VM runs on the source, and its migration is queued.
    fn new() -> Self {
        let mut world = World::with_address_pool();
        let vm = world.run_app(1, "web", SOURCE);
        let mut scene = Self { world, vm, migration: Uid::from_bits(77) };
        for host in [SOURCE, TARGET] {
            scene.change_inventory(host, |inventory| inventory.machines.machine_types = vec!["pc-q35-7.2".into()]);
        }
        let running = scene.world.current_vm(vm).observed.clone().unwrap();
        let seen = VmReport::Seen(Observed { machine: Some(Machine::default()), ..running });
        scene.world.apply_ok(report_host_command(SOURCE, Report { vms: vec![(vm, seen)], ..Report::default() }));
        let (uid, method, cause) = (scene.migration, MigrationMethod::Live, MigrationCause::Request);
        scene.world.apply_ok(MigrationCommand::Request { uid, vm, to: None, method, cause, priority: None }.into());
        scene
    }

    fn change_inventory(&mut self, host: u32, change: impl FnOnce(&mut Inventory)) {
        let mut inventory = self.world.cluster.hosts[&host_uid(host.into())].inventory.clone();
        change(&mut inventory);
        self.world.apply_ok(report_host_command(host, Report { inventory: Some(inventory), ..Report::default() }));
    }

    fn book(&mut self) {
        let (migration, host) = (self.migration, host_uid(TARGET.into()));
        let (resources, file_ids_from) = (self.world.resources_on_host(self.vm, host, [9], 0), Uid::from_bits(5));
        self.world.apply_ok(MigrationCommand::Book { migration, host, resources, file_ids_from }.into());
    }

    fn report(&mut self, host: u32, stage: MigrationStage, passes: u32) {
        let figures = MigrationFigures { passes, downtime: Some(Millis(40)), ..MigrationFigures::default() };
        let migrations = vec![MigrationReport { migration: self.migration, vm: self.vm, stage, figures }];
        self.world.apply_ok(report_host_command(host, Report { migrations, ..Report::default() }));
    }

    /// From `Booked` to `Switched`.
    fn switch(&mut self) {
        self.report(TARGET, MigrationStage::Ready, 0);
        self.report(SOURCE, MigrationStage::Sending, 0);
        self.report(SOURCE, MigrationStage::Sent, 3);
    }

    fn entry(&self, host: u32) -> Option<DesiredEntry> {
        let (view, host) = (&self.world.cluster, host_uid(host.into()));
        SentSet::default().update(view, host, &ChangedVms::All, &ReversingSeal).entries.pop()
    }

    fn present(&self, host: u32) -> Present {
        match self.entry(host) {
            Some(DesiredEntry::Present(present)) => *present,
            other => panic!("host {host} has {other:?}"),
        }
    }

    /// Whether source and target are notified of what `change` does.
    fn notified_by(&mut self, change: impl FnOnce(&mut Self)) -> [bool; 2] {
        let since = self.world.changes.len();
        change(self);
        let changes = &self.world.changes[since..];
        assert!(!changes.is_empty());
        let hosts: Vec<_> = changes.iter().flat_map(|change| affected_hosts(&self.world.cluster, change)).collect();
        [SOURCE, TARGET].map(|host| hosts.contains(&(host_uid(host.into()), ChangedVms::Some([self.vm].into()))))
    }

    fn event_texts(&self) -> Vec<String> {
        let view = &self.world.cluster;
        let (changes, has_older) = vm_changes(view, &Name::default_project(), &name("vm-1"), 100).unwrap();
        let events = events::list_events(view, &changes, has_older).into_iter().rev();
        events.map(|event| format!("{}: {}", event.reason, event.message)).collect()
    }
}

#[test]
fn each_host_keeps_its_placement_across_the_switch() {
    let mut scene = Scene::new();
    assert_eq!((scene.present(SOURCE).desired.migration, scene.entry(TARGET)), (None, None), "it is only queued");
    scene.book();
    let [mut source, mut target] = [SOURCE, TARGET].map(|host| scene.present(host));
    assert!(source.desired.stamp < target.desired.stamp);
    assert_ne!(source.desired.placed.resources, target.desired.placed.resources);
    assert!(source.storage.locations.is_empty() && target.storage.locations.contains_key(&VolumeUid(scene.vm.0)));

    scene.switch();
    for (present, role, peer) in
        [(&mut source, MigrationRole::Source, "h2"), (&mut target, MigrationRole::Target, "h1")]
    {
        let order = present.desired.migration.as_mut().unwrap();
        assert_eq!((order.role, order.peer.name.as_str(), order.state), (role, peer, MigrationState::Booked));
        assert_eq!(order.local_disks, [VolumeUid(scene.vm.0)]);
        order.state = MigrationState::Switched;
    }
    assert_eq!([SOURCE, TARGET].map(|host| scene.present(host)), [source.clone(), target]);

    scene.report(TARGET, MigrationStage::Arrived, 0);
    assert_eq!(scene.present(TARGET).desired.migration, None);
    assert!(matches!(scene.entry(SOURCE), Some(DesiredEntry::Absent(absent)) if absent.stamp == source.desired.stamp));
}

#[test]
fn deletion_after_the_switch_waits_for_the_hosts() {
    let mut scene = Scene::new();
    scene.book();
    scene.switch();
    scene.world.apply_ok(delete_vm_command(scene.vm));
    assert!([SOURCE, TARGET].iter().all(|host| scene.present(*host).desired.migration.is_some()));
    assert_eq!(scene.notified_by(|scene| scene.report(TARGET, MigrationStage::Arrived, 0)), [true; 2]);
    assert!([SOURCE, TARGET].iter().all(|host| matches!(scene.entry(*host), Some(DesiredEntry::Absent(_)))));
}

#[test]
fn aborted_migration_orders_only_the_source() {
    let mut scene = Scene::new();
    scene.book();
    let abort = MigrationCommand::Abort { migration: scene.migration, reason: "it was cancelled".into() };
    assert_eq!(scene.notified_by(|scene| _ = scene.world.apply_ok(abort.into())), [true; 2]);
    assert_eq!(scene.present(SOURCE).desired.migration.unwrap().state, MigrationState::Aborting);
    assert!(matches!(scene.entry(TARGET), Some(DesiredEntry::Absent(_))));
    scene.report(SOURCE, MigrationStage::Stayed { reason: String::new() }, 0);
    assert_eq!(scene.event_texts().pop().unwrap(), "MigrationAborted: from host h1 to host h2: it was cancelled");
}

#[test]
fn hosts_are_notified_of_states_but_not_of_figures() {
    let mut scene = Scene::new();
    assert_eq!(scene.notified_by(Scene::book), [true; 2]);
    assert_eq!(scene.notified_by(|scene| scene.report(TARGET, MigrationStage::Ready, 0)), [true; 2]);
    assert_eq!(scene.notified_by(|scene| scene.report(SOURCE, MigrationStage::Sending, 1)), [true; 2]);
    assert_eq!(scene.notified_by(|scene| scene.report(SOURCE, MigrationStage::Sending, 2)), [false; 2]);
    assert_eq!(scene.notified_by(|scene| scene.report(SOURCE, MigrationStage::Sent, 3)), [true; 2]);
}

#[test]
fn network_for_migrations_is_used_if_both_have_one() {
    let mut scene = Scene::new();
    scene.book();
    let usual = scene.world.cluster.hosts[&host_uid(TARGET.into())].address.clone();
    for (host, expected) in [(TARGET, usual.as_str()), (SOURCE, "10.9.0.2:7443")] {
        let set_address = |inventory: &mut Inventory| inventory.migration_address = Some(format!("10.9.0.{host}:7443"));
        assert_eq!(scene.notified_by(|scene| scene.change_inventory(host, set_address)), [true; 2]);
        assert_eq!(scene.present(SOURCE).desired.migration.unwrap().peer.address, expected);
    }
}

#[test]
fn migrating_vm_stays_ready_and_says_where_it_goes() {
    let mut scene = Scene::new();
    let migrating = |scene: &Scene| {
        let status = status::derive_vm_status(&scene.world.cluster, scene.world.current_vm(scene.vm));
        assert_eq!(status.phase, VmPhase::Running);
        let condition = status.conditions.into_iter().find(|condition| condition.kind == "Migrating")?;
        Some((condition.status, format!("{} {}", condition.reason, condition.message)))
    };
    assert_eq!(migrating(&scene), Some((ConditionStatus::False, "Queued from host h1".into())));
    let since = scene.world.changes.len();
    scene.book();
    assert_eq!(watch_cache::build_events(&scene.world.cluster, &scene.world.changes[since..]).len(), 1);
    scene.switch();
    assert_eq!(migrating(&scene), Some((ConditionStatus::True, "Switched from host h1 to host h2".into())));
    scene.report(TARGET, MigrationStage::Arrived, 0);
    assert_eq!(migrating(&scene), None);
    let expected = [
        "MigrationStarted: from host h1 to host h2",
        "Placed: on host h2",
        "Migrated: from host h1 to host h2; its guest was paused for 40 ms",
    ];
    assert!(scene.event_texts().ends_with(&expected.map(String::from)), "{:?}", scene.event_texts());
}

#[test]
fn target_fetches_the_image_and_keeps_it() {
    let mut scene = Scene::new();
    let (target, image) = (host_uid(TARGET.into()), scene.world.current_vm(scene.vm).spec.image.sha256);
    scene.book();
    scene.world.apply_ok(report_host_command(TARGET, Report { images: vec![(image, None)], ..Report::default() }));
    assert!(MissingImages::default().update(&Arc::new(scene.world.cluster.clone())).contains(&(target, image)));
    assert!(scene.world.cluster.used_images(Some(target)).contains(&image));
}

#[test]
fn directories_and_addresses_follow_without_delay() {
    let (mut scene, mut directories, reports) = (Scene::new(), Directories::default(), HostReports::new());
    scene.world.apply_ok(create_object("front", external_address(scene.vm)));
    let nic = scene.world.current_vm(scene.vm).nics[0];
    // Whether the change was urgent, the hosts that get the directory, and the host of the NIC.
    let mut follow = |scene: &mut Scene| {
        let is_urgent = directories.lack_urgent_change(&scene.world.cluster);
        directories.update(&Arc::new(scene.world.cluster.clone()), &reports);
        for command in network::decide(&scene.world.cluster, &directories, &reports, Millis(0), &[]) {
            scene.world.apply_ok(command);
        }
        let network = directories.get(nic.network).unwrap();
        assert!(network.directory.hosts.keys().eq(&network.carriers));
        let carriers: Vec<_> = network.carriers.iter().map(Name::as_str).collect();
        (is_urgent, carriers.join(" "), network.directory.members[&nic.address.v4].host.to_string())
    };
    follow(&mut scene);
    assert_eq!(follow(&mut scene), (false, "h1".into(), "h1".into()));
    scene.book();
    assert_eq!(follow(&mut scene), (true, "h1 h2".into(), "h1".into()));
    scene.switch();
    assert_eq!(follow(&mut scene), (true, "h1 h2".into(), "h2".into()));
    let address = scene.world.network_object(NetworkObjectKind::ExternalAddress, "front").assignment.clone();
    assert_eq!(address.unwrap().host, Some(host_uid(TARGET.into())));
    assert_eq!(follow(&mut scene), (true, "h1 h2".into(), "h2".into()), "the address has moved");
    scene.report(TARGET, MigrationStage::Arrived, 0);
    assert_eq!(follow(&mut scene), (false, "h2".into(), "h2".into()));
}
