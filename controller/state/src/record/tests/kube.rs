//! Golden files for the objects of the Kubernetes API, with every variant of their enums.

use berth_model::access::Right;
use berth_model::kube::{KubeAction, KubeKind, KubeObject, KubeProgress};
use berth_model::testing::{NOW, name, operator_actor};
use berth_model::{Actor, Bytes, Meta, Name, Revision, Sealed, Uid};

use super::{assert_golden, parse_golden, split_records};
use crate::kube::KubeCommand;
use crate::record::{decode_batch, decode_snapshot, encode_batch, encode_snapshot};
use crate::testing::World;
use crate::{Batch, Body, Command, Precondition};

const GOLDEN_BATCH: &str = include_str!("../golden/v2-kube-batch.hex");
const GOLDEN_MOBILITY_BATCHES: &str = include_str!("../golden/cluster-3-kube-batches.hex");
const GOLDEN_SNAPSHOT: &str = include_str!("../golden/v3-kube-snapshot.hex");

fn object(kind: KubeKind) -> KubeObject {
    let progress = KubeProgress {
        is_created: true,
        pending_fields: ["cpus".into()].into(),
        is_restarting: false,
        applied_size: Some((2, Bytes::mib(64))),
        obstacle: Some(("Reason".into(), "why".into())),
        ..KubeProgress::default()
    };
    KubeObject {
        meta: Meta::new(Name::default_project(), name(kind.name()), Uid::from_bits(kind as u128 + 1), NOW),
        kind,
        name: "a.b".into(),
        owner_uids: vec!["owner".into()],
        author: operator_actor(),
        progress,
        body: Sealed { key_id: "k1".into(), nonce: vec![1], ciphertext: vec![2] },
    }
}

fn put(action: KubeAction, kind: KubeKind) -> KubeCommand {
    KubeCommand::Put { action, object: Box::new(object(kind)), is_new: true, expect: Precondition::default() }
}

#[test]
fn kube_batch_golden_bytes() {
    use KubeKind::*;
    let kinds = [
        VirtualMachine,
        DataVolume,
        PersistentVolumeClaim,
        Secret,
        ConfigMap,
        Event,
        ServiceAccount,
        Role,
        RoleBinding,
        Instancetype,
        Preference,
        ClusterInstancetype,
        ClusterPreference,
        Namespace,
    ];
    let (key, expect) = (object(Secret).key(), Precondition { revision: Some(Revision(7)) });
    let others = [
        put(KubeAction::Update, Secret),
        put(KubeAction::Delete, Secret),
        KubeCommand::NoteProgress { key: key.clone(), progress: KubeProgress::default(), expect },
        KubeCommand::Remove { key, expect },
    ];
    let step = |command: KubeCommand| Command { request: None, actor: operator_actor(), body: command.into() };
    let steps = kinds.map(|kind| put(KubeAction::Create, kind)).into_iter().chain(others).map(step).collect();
    let rights = [Right::SecretReveal, Right::ConfigRead, Right::ConfigUpdate].into();
    let bodies =
        [Body::Transaction { steps }, Body::CreateRole { uid: "role".parse().unwrap(), name: name("role"), rights }];
    let batch = Batch {
        proposed_at: NOW,
        commands: bodies.map(|body| Command { request: None, actor: Actor::leader(), body }).into(),
    };
    assert_golden("v2-kube-batch.hex", GOLDEN_BATCH, &[("All".into(), encode_batch(&batch).unwrap())]);
    let stored: Vec<u8> = parse_golden(GOLDEN_BATCH).flat_map(|(_, bytes)| bytes).collect();
    assert_eq!(decode_batch(&stored).unwrap(), batch);
}

#[test]
fn kube_mobility_golden_bytes() {
    let progress = KubeProgress { is_eviction_applied: true, ..KubeProgress::default() };
    let (instance_uid, ready_instance) = (Some(Uid::from_bits(1)), Some(Uid::from_bits(2)));
    let of_instance = KubeProgress { instance_uid, ready_instance, ..KubeProgress::default() };
    let (key, expect) = (object(KubeKind::VirtualMachine).key(), Precondition::default());
    let batches = [
        ("Migration", put(KubeAction::Create, KubeKind::Migration)),
        ("MigrationPolicy", put(KubeAction::Create, KubeKind::MigrationPolicy)),
        ("VolumeSnapshot", put(KubeAction::Create, KubeKind::VolumeSnapshot)),
        ("VmSnapshot", put(KubeAction::Create, KubeKind::VmSnapshot)),
        ("VmRestore", put(KubeAction::Create, KubeKind::VmRestore)),
        ("VmClone", put(KubeAction::Create, KubeKind::VmClone)),
        ("DataSource", put(KubeAction::Create, KubeKind::DataSource)),
        ("EvictionApplied", KubeCommand::NoteProgress { key: key.clone(), progress, expect }),
        ("Instance", KubeCommand::NoteProgress { key, progress: of_instance, expect }),
    ]
    .map(|(label, command)| {
        let commands = vec![Command { request: None, actor: Actor::leader(), body: command.into() }];
        (label, Batch { proposed_at: NOW, commands })
    });
    let written = batches.each_ref().map(|(label, batch)| ((*label).to_owned(), encode_batch(batch).unwrap()));
    assert_golden("cluster-3-kube-batches.hex", GOLDEN_MOBILITY_BATCHES, &written);
    for ((label, batch), (_, bytes)) in batches.iter().zip(parse_golden(GOLDEN_MOBILITY_BATCHES)) {
        assert_eq!(&decode_batch(&bytes).unwrap(), batch, "{label}");
        assert_eq!(batch.commands[0].body.required_cluster_version(), 3, "{label}");
    }
}

#[test]
fn kube_snapshot_golden_bytes() {
    let mut world = World::with_version(2);
    world.apply_ok(put(KubeAction::Create, KubeKind::Secret).into());
    assert_golden("v3-kube-snapshot.hex", GOLDEN_SNAPSHOT, &split_records(&encode_snapshot(&world.cluster).unwrap()));
    let stored: Vec<u8> = parse_golden(GOLDEN_SNAPSHOT).flat_map(|(_, bytes)| bytes).collect();
    assert!(decode_snapshot(&stored).unwrap() == world.cluster);
}
