//! Bytes of rollouts, the settings for updates, and their commands.

use berth_model::session::{Report, VmReport};
use berth_model::testing::{NOW, host_uid, name, observed, operator_actor, vm_uid};
use berth_model::update::{ChannelIndex, ChannelState, PlannedMachine, Release, UpdateFile, UpdateMethod, UpdateSpec};
use berth_model::vm::{DomainState, Observed};
use berth_model::{Epoch, Generation, Revision};

use super::assert_golden;
use crate::history::StoredObject;
use crate::record::{decode_batch, encode_batch};
use crate::testing::{World, report_host_command};
use crate::updates::{MachineStep, RolloutAction, UpdateCommand};
use crate::{Batch, Body, Command, Precondition, Rejection};

const GOLDEN: &str = include_str!("../golden/cluster-3-updates.hex");

fn commands_that_start() -> [Body; 3] {
    let spec = UpdateSpec { source: "/srv".into(), window: "Sat 22:00-04:00".parse().ok(), ..UpdateSpec::default() };
    let file = Some(UpdateFile { name: "berth-2.update".into(), size: 7, sha256: "ab".into() });
    let release = Release { version: "2".into(), published_at: NOW, is_preview: false, is_withdrawn: false, file };
    let index = ChannelIndex { sequence: 4, signed_at: NOW, expires_at: NOW, releases: vec![release] };
    let found = ChannelState { index, offered: vec!["2".into()], problem: String::new() };
    let machine = PlannedMachine {
        name: name("h1"),
        host: Some(host_uid(1)),
        controller: Some(name("c1")),
        method: UpdateMethod::Image,
        previous_version: "1".into(),
        batch: 1,
        obstacle: String::new(),
    };
    [
        UpdateCommand::Configure { spec, expect: Precondition::default() }.into(),
        UpdateCommand::NoteChannel { generation: Generation(1), found }.into(),
        UpdateCommand::Start { uid: vm_uid(3).0, version: "2".into(), ignores_window: true, machines: vec![machine] }
            .into(),
    ]
}

fn other_commands() -> [Body; 5] {
    let action = RolloutAction::Resume { skip: vec![name("h1")], ignores_window: true };
    let step = MachineStep::Fail { reason: "it is off".into(), is_intact: true };
    let outdated = VmReport::Seen(Observed { has_old_qemu: true, ..observed(Epoch(1), DomainState::Running) });
    [
        UpdateCommand::Steer { rollout: vm_uid(3).0, action, expect: Precondition::default() }.into(),
        UpdateCommand::NoteWait { message: "closed".into(), is_for_window: true }.into(),
        UpdateCommand::Advance { position: 2, revision: Revision(9), step }.into(),
        UpdateCommand::RenewVm { vm: vm_uid(2), migration: vm_uid(4).0, to: Some(host_uid(1)) }.into(),
        report_host_command(1, Report { vms: vec![(vm_uid(2), outdated)], ..Report::default() }),
    ]
}

#[test]
fn updates_golden_bytes() {
    let (mut written, mut world) = (Vec::new(), World::with_version(3));
    for body in commands_that_start().into_iter().chain(other_commands()) {
        assert!(matches!(World::with_version(2).apply_rejected(body.clone()), Rejection::NeedsClusterVersion { .. }));
        let label = body.name().to_owned();
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        written.push((label, bytes));
    }
    for body in commands_that_start() {
        world.apply_ok(body);
    }
    let updates = world.cluster.updates;
    let objects = [
        StoredObject::UpdateSettings(Box::new((*updates.settings.unwrap()).clone())),
        StoredObject::Rollout(Box::new((*updates.rollout.unwrap()).clone())),
        StoredObject::RolloutMachine(Box::new((*updates.machines[&0]).clone())),
    ];
    written.extend(objects.map(|object| (object.meta().name.to_string(), object.encode())));
    assert_golden("cluster-3-updates.hex", GOLDEN, &written);
}
