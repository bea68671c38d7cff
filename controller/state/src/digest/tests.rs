use berth_model::host::Liveness;
use berth_model::testing::{MachineShape, vm_spec};
use berth_model::{Bytes, Sealed};
use proptest::prelude::*;

use super::*;
use crate::apply::apply;
use crate::command::{Batch, Body, Precondition};
use crate::record::{decode_snapshot, encode_snapshot};
use crate::testing::{World, create_vm_command, delete_vm_command};

fn sealed_data(byte: u8) -> Sealed {
    Sealed { key_id: "k1".into(), nonce: vec![byte; 12], ciphertext: vec![byte; 40] }
}

#[test]
fn digest_depends_only_on_the_state() {
    let mut world = World::new();
    let before = world.cluster.digest_sum;
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    assert_ne!(world.cluster.digest_sum, before);
    world.apply_ok(delete_vm_command(vm));
    assert_eq!(world.cluster.digest_sum, before, "adding and removing an object restores the digest");
}

#[test]
fn digest_covers_secrets_requests_and_entry_time() {
    let mut world = World::new();
    let mut other = world.clone();
    for (world, byte) in [(&mut world, 1), (&mut other, 2)] {
        let spec = berth_model::vm::VmSpec { user_data: Some(sealed_data(byte).into()), ..vm_spec(1, Bytes::mib(64)) };
        world.apply_ok(create_vm_command(1, spec));
    }
    assert_ne!(world.cluster.digest(), other.cluster.digest(), "only the sealed bytes differ");

    let digest = world.cluster.digest();
    let id = berth_model::RequestId::from_parts(world.now, 9);
    let refused = world.apply_command(
        Some((id, [1; 32])),
        berth_model::testing::operator_actor(),
        Body::DeleteImage { name: berth_model::testing::name("none") },
    );
    assert!(refused.result.is_err());
    assert_ne!(world.cluster.digest(), digest, "a remembered rejection is part of the state");

    let mut later = other.cluster.clone();
    later.last_entry_time = later.last_entry_time.plus(berth_model::Millis(1));
    assert_ne!(later.digest(), other.cluster.digest(), "entry time");
}

#[test]
fn checkpoints_differ_only_on_diverged_member() {
    let mut world = World::new();
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let mut diverged = world.cluster.clone();
    let (mut one, mut two) = (world.cluster.clone(), world.cluster.clone());
    let run = |halted| if halted { berth_model::vm::RunStrategy::Halted } else { berth_model::vm::RunStrategy::Always };
    for round in 0..2500_u64 {
        let body = Body::SetRun { vm, run: run(round % 2 == 0), expect: Precondition::default() };
        let command = crate::command::Command { request: None, actor: berth_model::testing::operator_actor(), body };
        let batch = Batch { proposed_at: world.now, commands: vec![command] };
        apply(&mut one, &batch);
        apply(&mut two, &batch);
        // Injected fault: one member applies another entry time once.
        let actor_less =
            Batch { proposed_at: world.now.plus(berth_model::Millis(1)), commands: batch.commands.clone() };
        apply(&mut diverged, if round == 1200 { &actor_less } else { &batch });
    }
    assert_eq!(one.checkpoints, two.checkpoints);
    let numbers: Vec<_> = one.checkpoints.iter().map(|checkpoint| (checkpoint.number, checkpoint.revision.0)).collect();
    assert_eq!(numbers, [(1, 1000), (2, 2000)]);
    assert_eq!(one.checkpoints[0], diverged.checkpoints[0], "before the fault they agree");
    assert_ne!(one.checkpoints[1].digest, diverged.checkpoints[1].digest, "after it they do not");
}

#[test]
fn snapshot_with_wrong_digest_is_rejected() {
    let mut world = World::new();
    world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let mut wrong = world.cluster.clone();
    wrong.digest_sum.add(DigestTag::PROPOSAL, &[b"something that is not there"]);
    let refused = decode_snapshot(&encode_snapshot(&wrong).unwrap()).unwrap_err();
    assert!(refused.to_string().contains("digest"), "{refused}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    // `World` checks the invariants after each command, and so compares with a digest that is computed from scratch.
    #[test]
    fn incremental_digest_matches_recomputed_digest(
        steps in prop::collection::vec((0_u32..6, 1_u32..5), 0..40),
    ) {
        let mut world = World::new();
        let host = world.add_host(1, MachineShape::with_cores(4).inventory());
        for (step, number) in steps {
            let vm = berth_model::testing::vm_uid(u128::from(number));
            let request = berth_model::RequestId::from_parts(world.now, u128::from(number % 3));
            let body = match step {
                0 | 1 => {
                    let user_data = (step == 1).then(|| sealed_data(9).into());
                    create_vm_command(number, berth_model::vm::VmSpec { user_data, ..vm_spec(1, Bytes::mib(64)) })
                }
                2 => delete_vm_command(vm),
                3 => Body::RestartVm { vm, force: false, expect: Precondition::default() },
                4 => Body::SetLiveness { host, liveness: if number % 2 == 0 { Liveness::Suspect } else { Liveness::Alive } },
                _ => Body::SetRun { vm, run: berth_model::vm::RunStrategy::Halted, expect: Precondition::default() },
            };
            world.apply_command(Some((request, [7; 32])), berth_model::testing::operator_actor(), body);
        }
        let restored = decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap();
        prop_assert!(restored == world.cluster);
        prop_assert_eq!(restored.digest(), world.cluster.digest());
    }
}
