//! `berth host update`, `berth host cordon` and `berth host uncordon`.

use berth_model::placement::TaintEffect;
use berth_proto::v1;
use berth_view::HostView;

use super::super::{Session, WriteOptions, require_field};
use super::service_client;
use crate::args::common::ObjectArgs;
use crate::args::host::{TaintChange, Update};
use crate::commands::labels::split_changes;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(session: Session<'_>, update: Update) -> Result<ExitStatus, Failure> {
    let Update { host, labels, zone, rack, groups, taints, cpu_overcommit, memory_overcommit } = update;
    let (set_labels, remove_labels) = split_changes(labels)?;
    let mut request = v1::UpdateHostRequest {
        set_labels,
        remove_labels,
        zone,
        rack,
        cpu_overcommit_percent: cpu_overcommit,
        memory_overcommit_percent: memory_overcommit,
        ..v1::UpdateHostRequest::default()
    };
    for group in groups {
        // A group name never ends with a hyphen.
        match group.strip_suffix('-') {
            Some(removed) => request.remove_groups.push(removed.to_owned()),
            None => request.add_groups.push(group),
        }
    }
    for change in taints {
        let effect = |effect| v1::TaintEffect::from(TaintEffect::from(effect)).into();
        match change {
            TaintChange::Set(key, value, kind) => {
                request.set_taints.push(v1::Taint { key, value, effect: effect(kind) });
            }
            TaintChange::Remove(key, kind) => {
                request.remove_taints.push(v1::TaintKey { key, effect: kind.map_or(0, effect) });
            }
        }
    }
    send_update(session, host, request).await
}

pub(in crate::commands) async fn set_cordoned(
    session: Session<'_>,
    host: ObjectArgs,
    cordoned: bool,
) -> Result<ExitStatus, Failure> {
    send_update(session, host, v1::UpdateHostRequest { cordoned: Some(cordoned), ..v1::UpdateHostRequest::default() })
        .await
}

pub(super) fn write_options(host: &ObjectArgs) -> WriteOptions {
    let ObjectArgs { name, expected_uid, expected_revision, request_id } = host;
    let check = format!("berth host show {name}");
    WriteOptions::new(request_id.as_deref(), expected_uid.clone(), *expected_revision, check)
}

async fn send_update(
    mut session: Session<'_>,
    host: ObjectArgs,
    request: v1::UpdateHostRequest,
) -> Result<ExitStatus, Failure> {
    let WriteOptions { write, request_kind: effect } = write_options(&host);
    let request = v1::UpdateHostRequest { write: Some(write), name: host.name, ..request };
    let answer = session
        .client
        .call(&effect, request, |channel, request| async move { service_client(channel).update_host(request).await })
        .await?;
    let host = HostView::from(require_field(answer.host, "host")?);
    session.print(&host, |_| render::host::properties_line(&host))?;
    Ok(ExitStatus::Ok)
}
