//! Commands that are executed together or not at all.

use berth_model::failover::Protection;
use berth_model::testing::{name, operator_actor, vm_spec};
use berth_model::{Actor, Bytes};

use crate::command::{Body, Command, Precondition};
use crate::failover::FailoverCommand;
use crate::outcome::Rejection;
use crate::testing::{World, create_project_command, create_vm_command, create_volume_command};

fn transaction(actor: &Actor, bodies: impl IntoIterator<Item = Body>) -> Body {
    Body::Transaction {
        steps: bodies.into_iter().map(|body| Command { request: None, actor: actor.clone(), body }).collect(),
    }
}

fn create_vm() -> Body {
    create_vm_command(1, vm_spec(1, Bytes::mib(64)))
}

#[test]
fn rejected_step_undoes_those_before_it() {
    let (mut world, volume) = (World::new(), create_volume_command(1, Bytes::gib(1)));
    let change_count = world.changes.len();
    world.apply_rejected(transaction(&operator_actor(), [volume.clone(), create_vm(), create_vm()]));
    assert_eq!(world.changes.len(), change_count);
    world.apply_ok(transaction(&operator_actor(), [volume, create_vm()]));
    assert_eq!((world.cluster.volumes.len(), world.cluster.vms.len()), (1, 1));
}

#[test]
fn each_step_needs_the_rights_of_its_actor() {
    let mut world = World::new();
    world.apply_ok(create_project_command("shop", []));
    let robot = |project: &str| Actor::service_account(&name(project), "robot");
    world.apply_rejected(transaction(&robot("shop"), [create_vm()]));
    world.apply_rejected(transaction(&robot("default"), [create_vm(), create_project_command("other", [])]));
    world.apply_ok(transaction(&robot("default"), [create_vm()]));
}

#[test]
fn only_controllers_act_for_others() {
    let answer = World::new().apply_command(None, operator_actor(), transaction(&Actor::leader(), [create_vm()]));
    assert!(matches!(answer.result, Err(Rejection::InternalCommand { .. })), "{answer:?}");
}

#[test]
fn operator_sends_own_steps_with_own_rights() {
    let (project, protection, expect) = (name("shop"), Protection::On, Precondition::default());
    let steps =
        [create_project_command("shop", []), FailoverCommand::SetProjectDefault { project, protection, expect }.into()];
    let (mut world, robot) = (World::new(), Actor::service_account(&name("default"), "robot"));
    let mut send = |sender: &Actor, body| world.apply_command(None, sender.clone(), body).result;
    let denied = send(&robot, transaction(&robot, steps.clone()));
    assert!(matches!(denied, Err(Rejection::PermissionDenied { .. })), "{denied:?}");
    let borrowed = transaction(&operator_actor(), steps);
    for body in [borrowed.clone(), transaction(&robot, [borrowed.clone()])] {
        assert!(matches!(send(&robot, body), Err(Rejection::InternalCommand { .. })));
    }
    send(&operator_actor(), borrowed).unwrap();
    assert_eq!(world.cluster.projects["shop"].default_protection, protection);
}
