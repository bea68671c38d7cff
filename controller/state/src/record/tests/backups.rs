//! Golden file for the commands about backups, and for the record that pools have.

use std::collections::BTreeMap;

use berth_model::network::{DnsConfig, Link, MacAddress, NicAddress};
use berth_model::storage::{BackupFacts, BackupSchedule, PoolAccess, SecretRef};
use berth_model::testing::{NOW, host_uid, name, operator_actor, vm_spec, volume_uid};
use berth_model::vm::NicSpec;
use berth_model::{Bytes, Millis};

use super::assert_golden;
use crate::kinds::StoredObject;
use crate::record::{
    decode_batch, decode_saved_backup, decode_snapshot, encode_batch, encode_saved_backup, encode_snapshot,
};
use crate::settings::SettingsCommand;
use crate::storage::{
    BackupCommand, BackupRef, Recreation, SavedBackup, SavedNetwork, SavedVm, SavedVolume, SnapshotSource,
};
use crate::testing::World;
use crate::testing::storage::{daily_schedule, new_object, put_schedule};
use crate::{Batch, Body, Command};

const GOLDEN: &str = include_str!("../golden/cluster-3-backups.hex");

fn saved_vm() -> SavedVm {
    let nic = NicSpec::in_network(name("lan"));
    let address = NicAddress { mac: MacAddress([2; 6]), v4: [10, 0, 0, 2].into(), v6: "fd00::2".parse().unwrap() };
    let network = SavedNetwork {
        name: name("lan"),
        labels: BTreeMap::new(),
        v4: "10.0.0.0/24".parse().unwrap(),
        v6: "fd00::/64".parse().unwrap(),
        dns: DnsConfig::default(),
        link: Link::default(),
    };
    SavedVm { object: new_object("web"), nics: vec![(nic, Some(address))], networks: vec![network] }
}

#[test]
fn backups_golden_bytes() {
    let (mut world, spec, pool, uid) =
        (World::with_pools(), vm_spec(1, Bytes::mib(64)), || name("vault"), new_object("u").uid);
    let source = SnapshotSource::Vm(world.add_running_vm(1, spec.clone(), 1));
    let facts = BackupFacts {
        schedule: Some((name("nightly"), NOW)),
        is_full: true,
        verified_at: Some(NOW),
        is_bare: false,
        excluded: Vec::new(),
        vm_deleted_at: None,
    };
    let create = BackupCommand::Create { backup: new_object("a"), source, pool: pool(), freeze: Millis(1), facts };
    world.apply_ok(create.clone().into());
    world.finish_jobs(true);
    let snapshot = world.cluster.backups_in(&pool()).next().unwrap().unpack();
    let (backup, host) = (|| BackupRef::of(&snapshot), Some(host_uid(1)));
    let volumes = vec![SavedVolume {
        source: volume_uid(1),
        object: new_object("data"),
        class: Some(name("nfs")),
        is_retained: true,
    }];
    let recreation = Recreation {
        job: uid,
        backup: backup(),
        project: name("shop"),
        vm: Some((saved_vm(), spec)),
        volumes: volumes.clone(),
        host,
        is_instant: false,
    };
    let commands = [
        BackupCommand::SetUpPool {
            pool: pool(),
            access: PoolAccess::TakeOver,
            key: Some(SecretRef { project: name("p"), name: name("k") }),
        },
        BackupCommand::DetachPool { pool: pool(), expect: backup().expect },
        create,
        BackupCommand::Verify { job: uid, backup: backup() },
        BackupCommand::RestoreDisks { job: uid, backup: backup(), volume: Some(volume_uid(1)), host },
        BackupCommand::Recreate(Box::new(recreation)),
        BackupCommand::Expire { backup: backup(), successor: backup() },
        BackupCommand::Import { pool: uid, backup: Box::new(snapshot.clone()), replaces: vec![backup()] },
        BackupCommand::Forget { backup: backup() },
        BackupCommand::NotePoolRead { pool: uid },
        BackupCommand::NoteStateSaved { pool: uid, schedule: name("nightly"), at: NOW },
    ];
    let bodies = commands.into_iter().map(Body::from).chain([put_schedule(daily_schedule())]);
    let commands = bodies.map(|body| Command { request: None, actor: operator_actor(), body }).collect();
    let batch = Batch { proposed_at: NOW, commands };
    assert!(batch.commands.iter().all(|command| command.body.required_cluster_version() == 3));
    world.apply_ok(put_schedule(daily_schedule()));
    world.add_host(1, crate::testing::migration::migrating_inventory());
    world.apply_ok(BackupCommand::Verify { job: uid, backup: backup() }.into());
    let saved = SavedBackup { backup: snapshot, vm: Some(saved_vm()), volumes };
    let written = [
        ("Batch".into(), encode_batch(&batch).unwrap()),
        ("SavedBackup".into(), encode_saved_backup(saved.clone())),
        ("Pool".into(), StoredObject::Pool(Box::new(world.cluster.pool(&pool()).unwrap().clone())).encode()),
        ("Job".into(), StoredObject::Job(Box::new(world.job("u").clone())).encode()),
    ];
    assert_golden("cluster-3-backups.hex", GOLDEN, &written);
    assert_eq!(decode_batch(&written[0].1).unwrap(), batch);
    assert_eq!(decode_saved_backup(&written[1].1).unwrap(), saved);
    assert!(decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap() == world.cluster);
}

#[test]
fn take_over_golden_bytes() {
    let (pool, uid, expect) = (name("vault"), new_object("u").uid, crate::Precondition::default());
    let body = Body::from(BackupCommand::TakeOverPool { pool, uid, expect });
    assert_eq!(body.required_cluster_version(), 4);
    let batch = Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
    let written = [("Batch".into(), encode_batch(&batch).unwrap())];
    assert_golden("cluster-4-backups.hex", include_str!("../golden/cluster-4-backups.hex"), &written);
    assert_eq!(decode_batch(&written[0].1).unwrap(), batch);
}

#[test]
fn retention_golden_bytes() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    let (span, source) = (Millis::seconds(40 * 86_400), SnapshotSource::Vm(vm));
    let facts =
        BackupFacts { schedule: Some((name("nightly"), NOW)), vm_deleted_at: Some(NOW), ..BackupFacts::default() };
    let mut bodies = vec![
        put_schedule(BackupSchedule { keeps_deleted: Some(span), ..daily_schedule() }),
        SettingsCommand::SetAuditRetention(span).into(),
        BackupCommand::Create { backup: new_object("a"), source, pool: name("vault"), freeze: Millis(1), facts }.into(),
    ];
    for body in &bodies {
        world.apply_ok(body.clone());
    }
    bodies
        .push(BackupCommand::ExpireAfterVm { backup: world.cluster.backups_of_vm(vm).next().unwrap().to_ref() }.into());
    assert_eq!(bodies.iter().map(Body::required_cluster_version).collect::<Vec<_>>(), [4; 4]);
    let commands = bodies.into_iter().map(|body| Command { request: None, actor: operator_actor(), body }).collect();
    let batch = Batch { proposed_at: NOW, commands };
    let settings = StoredObject::Settings(Box::new(world.cluster.settings.as_deref().unwrap().clone()));
    let written = [("Batch".into(), encode_batch(&batch).unwrap()), ("Settings".into(), settings.encode())];
    assert_golden("cluster-4-retention.hex", include_str!("../golden/cluster-4-retention.hex"), &written);
    assert_eq!(decode_batch(&written[0].1).unwrap(), batch);
    assert!(decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap() == world.cluster);
}
