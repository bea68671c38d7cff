//! Bytes of drains, disruption budgets and their commands.

use berth_model::mobility::{BudgetLimit, DisruptionBudget, Drain, DrainState, DrainedVm, Evacuation, VmShare};
use berth_model::testing::{NOW, host_uid, meta, name, operator_actor, vm_uid};

use super::assert_golden;
use crate::drains::DrainCommand;
use crate::history::StoredObject;
use crate::record::{decode_batch, encode_batch};
use crate::testing::drain::{cancel_drain, create_budget, start_drain};
use crate::{Batch, Body, Command, Precondition};

const GOLDEN: &str = include_str!("../golden/cluster-3-drains.hex");

fn commands() -> Vec<Body> {
    let (host, vm, uid, expect) = (host_uid(1), vm_uid(2), vm_uid(3).0, Precondition::default());
    let (vms, limit) = ("app=web".parse().unwrap(), BudgetLimit::MinAvailable(VmShare::Percent(60)));
    vec![
        start_drain(1),
        cancel_drain(1),
        DrainCommand::EvictVm { vm }.into(),
        create_budget("web", BudgetLimit::MaxUnavailable(VmShare::Count(1))),
        DrainCommand::UpdateBudget { project: name("shop"), name: name("web"), vms, limit, expect }.into(),
        DrainCommand::DeleteBudget { project: name("shop"), name: name("web"), expect }.into(),
        DrainCommand::Review { host, waits: vec![(vm, "it is starting".into())] }.into(),
        DrainCommand::Evacuate { host, vm, evacuation: Evacuation::PausedCopy, migration: uid }.into(),
        DrainCommand::MoveStopped { host, vm, job: uid, target: Ok(host_uid(4)) }.into(),
    ]
}

pub(super) fn objects() -> [StoredObject; 2] {
    let entry = DrainedVm {
        vm: vm_uid(2),
        evacuation: Some(Evacuation::ColdMove),
        attempts: 3,
        cold_moves: 2,
        job: Some(vm_uid(3).0),
        last_failure: Some((NOW, "the pool is full".into())),
        is_stopped_by_drain: true,
        waits_for: "it is shutting down".into(),
    };
    let drain = Drain {
        meta: meta(vm_uid(5).0, "h1"),
        host: host_uid(1),
        is_partial: true,
        deadline: NOW,
        state: DrainState::Expired,
        state_since: NOW,
        remaining: vec![entry],
        evacuated: 7,
        given_up: Vec::new(),
        has_let_go: false,
        waits_for: String::new(),
    };
    let (vms, limit) = ("app=web".parse().unwrap(), BudgetLimit::MinAvailable(VmShare::Count(2)));
    let budget = DisruptionBudget { meta: meta(vm_uid(6).0, "web"), vms, limit };
    [StoredObject::Drain(Box::new(drain)), StoredObject::DisruptionBudget(Box::new(budget))]
}

#[test]
fn drains_and_budgets_golden_bytes() {
    let mut written = Vec::new();
    for body in commands() {
        let label = body.name().to_owned();
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    written.extend(objects().map(|object| (object.meta().name.to_string(), object.encode())));
    assert_golden("cluster-3-drains.hex", GOLDEN, &written);
}
