//! `berth vm update`.

use std::time::Duration;

use berth_proto::v1;
use berth_view::VmView;
use berth_view::spec::HardwareSettings;
use berth_view::vm::VmSpecView;

use super::super::{Session, WriteOptions, migration, require_field};
use super::{get, label, service_client, start, stop, wait_for_effect};
use crate::args::common::WaitArgs;
use crate::args::vm::{Label, Update, VmChangeArgs};
use crate::client::RequestKind;
use crate::commands::labels::split_changes;
use crate::commands::request::none_if_rejected;
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render::keyword;
use crate::wait::{self, Goal};

/// Builds the new spec, and the list of fields that change.
fn build_spec_update(update: &Update) -> Result<(v1::VmSpec, Vec<String>), Failure> {
    let Update {
        instancetype,
        cpus,
        memory,
        image,
        disk_size,
        run_strategy,
        grace,
        placement,
        nics,
        mobility,
        drop,
        ..
    } = update;
    let mut spec = v1::VmSpec {
        instance_type: instancetype.clone().unwrap_or_default(),
        cpus: *cpus,
        memory_bytes: memory.map(|memory| memory.0),
        image: image.clone().unwrap_or_default(),
        disk_size_bytes: disk_size.map(|size| size.0),
        run_strategy: run_strategy.map_or(v1::RunStrategy::Unspecified, Into::into).into(),
        grace_ms: grace.map(to_millis),
        ..v1::VmSpec::default()
    };
    placement.put_into(&mut spec);
    nics.put_into(&mut spec);
    mobility.put_into(&mut spec);
    let sizes = [
        ("instance_type", instancetype.is_some()),
        ("cpus", cpus.is_some()),
        ("memory_bytes", memory.is_some()),
        ("image", image.is_some()),
        ("disk_size_bytes", disk_size.is_some()),
        ("run_strategy", run_strategy.is_some()),
        ("grace_ms", grace.is_some()),
        ("machine", update.renew_hardware),
    ];
    let mut fields: Vec<String> =
        sizes.into_iter().filter(|(_, given)| *given).map(|(field, _)| field.to_owned()).collect();
    fields.extend(placement.specified_fields());
    fields.extend(nics.specified_fields());
    fields.extend(mobility.specified_fields());
    for dropped in drop {
        let field = dropped.field_name();
        let part_prefix = format!("{field}.");
        if fields.iter().any(|given| given == field || given.starts_with(&part_prefix)) {
            return Err(Failure::usage(format!("--drop {} removes what other options set", keyword(dropped)))
                .hint("either set it or drop it"));
        }
        fields.push(field.to_owned());
    }
    Ok((spec, fields))
}

/// Code of a change that is possible once the VM is stopped.
pub(in crate::commands) const MUST_BE_STOPPED_CODE: &str = "BE-2015";

pub(super) async fn request_update(
    session: &mut Session<'_>,
    request_kind: &RequestKind,
    request: v1::UpdateVmRequest,
) -> Result<v1::VmAnswer, Failure> {
    session
        .client
        .call(request_kind, request, |channel, request| async move { service_client(channel).update_vm(request).await })
        .await
}

pub(in crate::commands) fn check_restartable(vm: &VmView) -> Result<(), Failure> {
    if vm.spec.run_strategy != "Once" {
        return Ok(());
    }
    Err(Failure::failed(format!("VM {} has the run strategy Once, so it cannot be restarted", vm.metadata.name))
        .code("BE-2014")
        .hint("change its run strategy first: 'berth vm update --run-strategy'"))
}

/// Stops the VM, changes it, and starts it again even if the change fails.
async fn update_with_restart(
    session: &mut Session<'_>,
    request_kind: &RequestKind,
    mut request: v1::UpdateVmRequest,
    wait_timeout: Duration,
) -> Result<v1::VmAnswer, Failure> {
    let name = request.name.clone();
    let vm = get(session, name.clone()).await?;
    check_restartable(&vm)?;
    let change = VmChangeArgs {
        name: name.clone(),
        // Stopping the VM changes its revision, which was checked before.
        expected_uid: Some(vm.metadata.uid),
        expected_revision: None,
        request_id: None,
        waiting: WaitArgs { wait: true, no_wait: false, wait_timeout },
    };
    if let Some(write) = &mut request.write {
        write.expected_uid.clone_from(&change.expected_uid);
        write.expected_revision = None;
    }
    session.printer.print_note(&format!(
        "stopping VM {name} to change it; 'berth vm start {name}' starts it if this is interrupted"
    ));
    let stopped = stop::request_stop(session, &change, false).await?;
    wait_for_effect(session, stopped, |_| Goal::Stopped, change.waiting).await.map_err(|failure| {
        failure.note(format!("VM {name} is not changed, and not started again; do both when it has stopped"))
    })?;
    let halts = request.spec.as_ref().is_some_and(|spec| spec.run_strategy() == v1::RunStrategy::Halted);
    let updated = request_update(session, request_kind, request).await;
    if halts && updated.is_ok() {
        return updated;
    }
    let start = async {
        let started = start::request_start(session, &change).await?;
        wait_for_effect(session, started, |_| Goal::Running, change.waiting).await
    };
    match (updated, start.await) {
        (updated, Ok(_)) => updated,
        (Ok(_), Err(failure)) => Err(failure.note(format!("VM {name} was changed, but does not run again"))),
        (Err(failure), Err(_)) => {
            Err(failure.note(format!("VM {name} does not run again: use 'berth vm start {name}'")))
        }
    }
}

/// Changes the spec of a VM. With `restart`, a running VM is restarted if the change needs it.
pub(in crate::commands) async fn change_spec(
    session: &mut Session<'_>,
    request_kind: &RequestKind,
    request: v1::UpdateVmRequest,
    restart: bool,
    wait_timeout: Duration,
) -> Result<v1::VmAnswer, Failure> {
    match request_update(session, request_kind, request.clone()).await {
        Err(failure) if restart && failure.code_text() == Some(MUST_BE_STOPPED_CODE) => {
            Box::pin(update_with_restart(session, request_kind, request, wait_timeout)).await
        }
        answer => answer,
    }
}

/// Fields of the API whose change replaces the values of several options.
const FIELDS_OF_SEVERAL_OPTIONS: [&str; 7] =
    ["performance", "preference", "tuning", "guest", "guest.hardware", "dns", "rules.affinity"];

/// The earlier values that an update has replaced only because their options belong to one that it named.
fn unnamed_changes(requested: &VmSpecView, before: &VmSpecView, after: &VmSpecView) -> Vec<String> {
    let mut changes = Vec::new();
    for (option, anti) in [("--near", false), ("--apart", true)] {
        let has_rule =
            |spec: &VmSpecView| spec.rules.iter().flat_map(|rules| &rules.affinity).any(|rule| rule.anti == anti);
        if has_rule(before) && !has_rule(after) {
            changes.push(format!("the rules of {option}"));
        }
    }
    let [requested, before, after] = [requested, before, after].map(|spec| serde_json::json!(spec));
    for group in ["tuning", "guest", "guest.hardware", "dns"] {
        let [requested, before, after] =
            [&requested, &before, &after].map(|spec| group.split('.').fold(spec, |part, key| &part[key]));
        for (key, value) in before.as_object().into_iter().flatten() {
            let is_named = !requested[key].is_null() && requested[key] != "";
            // The output leaves out a default policy if it is the only DNS setting.
            let is_default_policy = key == "policy" && value == "network";
            if !is_named && !is_default_policy && after[key] != *value {
                changes.push(format!("{group}.{key} (was {value})"));
            }
        }
    }
    changes
}

/// Hardware options replace each other. The limits of the boot disk must not, because they change while the VM runs. Returns whether
/// only limits were given.
async fn keep_hardware_beside_limits(session: &mut Session<'_>, update: &mut Update) -> Result<bool, Failure> {
    let given = &mut update.placement.hardware;
    let HardwareSettings { boot_iops, boot_bandwidth, .. } = *given;
    let limits = HardwareSettings { boot_iops, boot_bandwidth, ..HardwareSettings::default() };
    let is_kept = *given == limits && limits != HardwareSettings::default();
    if is_kept {
        let vm = get(session, update.name.clone()).await?;
        // A repetition with the same ID reads another revision, and has to send the same request.
        if update.request_id.is_none() {
            update.expected_revision.get_or_insert(vm.metadata.revision);
        }
        *given = vm.spec.guest.hardware.unwrap_or_default();
        given.boot_iops = boot_iops.or(given.boot_iops);
        given.boot_bandwidth = boot_bandwidth.or(given.boot_bandwidth);
    }
    Ok(is_kept)
}

/// Waits only with `--restart`: 'berth vm explain' and 'berth vm watch' show the effect of other changes.
pub(in crate::commands) async fn run(mut session: Session<'_>, mut update: Update) -> Result<ExitStatus, Failure> {
    let (given, mut attempts) = ((update.placement.hardware.clone(), update.expected_revision), 0);
    loop {
        let keeps_hardware = keep_hardware_beside_limits(&mut session, &mut update).await?;
        let (spec, fields) = build_spec_update(&update)?;
        if fields.is_empty() {
            let Update { name, labels, expected_uid, expected_revision, request_id, .. } = update;
            if labels.is_empty() {
                return Err(Failure::usage("no change is given").hint("see 'berth vm update --help'"));
            }
            return label::run(session, Label { name, changes: labels, expected_uid, expected_revision, request_id })
                .await;
        }
        let result = send_update(&mut session, &update, (spec, fields), keeps_hardware).await;
        if !keeps_hardware || given.1.is_some() || !crate::commands::request::is_built_again(&result, &mut attempts) {
            return result;
        }
        (update.placement.hardware, update.expected_revision) = given.clone();
    }
}

async fn send_update(
    session: &mut Session<'_>,
    update: &Update,
    (spec, fields): (v1::VmSpec, Vec<String>),
    keeps_hardware: bool,
) -> Result<ExitStatus, Failure> {
    let (project, name, labels) = (session.global.project.clone(), update.name.clone(), update.labels.clone());
    let Update { ref expected_uid, expected_revision, ref request_id, restart, wait_timeout, .. } = *update;
    // Contradictory labels must fail before the spec is changed.
    split_changes(labels.clone())?;
    crate::commands::machine_details::require_for(session, std::iter::once(&spec)).await?;
    if migration::update_needs_support(&fields) {
        migration::require_support(session).await?;
    }
    let WriteOptions { write, request_kind } = WriteOptions::new(
        request_id.as_deref(),
        expected_uid.clone(),
        expected_revision,
        wait::check_command(&project, &name),
    );
    let before = if fields.iter().any(|field| FIELDS_OF_SEVERAL_OPTIONS.contains(&field.as_str())) {
        none_if_rejected(get(session, name.clone()).await)?
    } else {
        None
    };
    let requested = VmSpecView::from(spec.clone());
    let request = v1::UpdateVmRequest { write: Some(write), project, name, spec: Some(spec), fields: fields.clone() };
    let answer = Box::pin(change_spec(session, &request_kind, request, restart, wait_timeout)).await?;
    let mut vm = VmView::from(require_field(answer.vm, "VM")?);
    if !labels.is_empty() {
        // The API changes labels with a request of their own; the user's preconditions were for the first one.
        let (name, expected_uid) = (vm.metadata.name, Some(vm.metadata.uid));
        let label = Label { name, changes: labels, expected_uid, expected_revision: None, request_id: None };
        let relabelled = label::change_labels(session, label).await;
        vm = relabelled.map_err(|failure| failure.note("everything but the labels was changed"))?;
    }
    let mut resets = before.map_or_default(|before| unnamed_changes(&requested, &before.spec, &vm.spec));
    resets.retain(|reset| !(keeps_hardware && reset.starts_with("guest.hardware")));
    if !resets.is_empty() {
        session.printer.print_warning(&format!("settings that you did not name were reset: {}", resets.join(", ")));
    }
    session.print(&vm, |_| {
        let changes_rules = fields.iter().any(|field| field.starts_with("rules"));
        let when = if changes_rules && vm.status.placement.is_some() {
            "; the placement rules apply when it is placed again"
        } else {
            ""
        };
        let changes_machine = fields.iter().any(|field| field.starts_with("machine."));
        let is_running = matches!(vm.status.phase.as_str(), "Running" | "Paused");
        let restart =
            if changes_machine && is_running { "; CPU model and machine type apply at its next start" } else { "" };
        format!("updated VM {} (spec generation {}){when}{restart}\n", vm.metadata.name, vm.metadata.generation)
    })?;
    Ok(ExitStatus::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Command, vm::Verb};
    use clap::Parser as _;

    fn parse_args(words: &[&str]) -> Update {
        let words = ["berth", "vm", "update", "web-1"].iter().chain(words);
        match Args::try_parse_from(words).unwrap().command {
            Command::Vm(Verb::Update(update)) => *update,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn update_changes_only_given_fields() {
        let words = ["--cpus", "4", "--near", "zone:app=db", "--drop", "spread", "--drop", "preference"];
        let (spec, fields) = build_spec_update(&parse_args(&words)).unwrap();
        assert_eq!(fields, ["cpus", "rules.affinity", "rules.spread", "preference"]);
        assert_eq!((spec.cpus, spec.rules.unwrap().affinity.len()), (Some(4), 1));
        assert!(build_spec_update(&parse_args(&[])).unwrap().1.is_empty());
    }

    #[test]
    fn settings_that_are_reset_with_others_are_named() {
        let spec = |line: &str| {
            VmSpecView::from(build_spec_update(&parse_args(&line.split(' ').collect::<Vec<_>>())).unwrap().0)
        };
        let before = spec("--apart host:app=web --dns-server 192.0.2.1 --dns-search a.example");
        let after = spec("--near zone:app=db --dns-search b.example");
        assert_eq!(
            unnamed_changes(&after, &before, &after),
            ["the rules of --apart", "dns.servers (was [\"192.0.2.1\"])"]
        );
    }

    #[test]
    fn field_cannot_be_set_and_dropped() {
        for words in [["--spread", "zone:1:a", "--drop", "spread"], ["--spread", "zone:1:a", "--drop", "rules"]] {
            assert_eq!(build_spec_update(&parse_args(&words)).unwrap_err().status(), ExitStatus::Usage);
        }
    }
}
