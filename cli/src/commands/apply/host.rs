//! Updates hosts. Only joining creates one.

use berth_model::placement::TaintEffect;
use berth_proto::v1;
use berth_view::HostView;

use super::difference::set_fields;
use super::dry_run::{change, unchecked_change};
use super::mobility::invalid;
use super::objects::label_differences;
use super::{Change, Options};
use crate::args::host::{TaintChange, parse_taint_change};
use crate::client::RequestKind;
use crate::commands::request::{plain_write, qualify_secret, send};
use crate::commands::{Session, failover, host, require_field};
use crate::failure::Failure;
use crate::manifest::settings::{BmcSpec, HostManifest, HostSpec};

pub(super) async fn apply(
    session: &mut Session<'_>,
    options: &mut Options,
    HostManifest { metadata, mut spec, .. }: HostManifest,
) -> Result<Change, Failure> {
    let name = metadata.name.to_string();
    if !metadata.annotations.is_empty() {
        return Err(invalid("Host", &metadata, "it cannot have annotations; use labels"));
    }
    let request = v1::GetHostRequest { consistency: session.consistency(), name: name.clone() };
    let answer = send!(session, &RequestKind::Read, host::service_client, get_host, request).map_err(|failure| {
        let hint = format!("a manifest creates no host; let it join with 'berth host add {name}'");
        if failure.code_text() == Some("BE-3003") { failure.hint(hint) } else { failure }
    })?;
    let wire = require_field(answer.host, "host")?;
    let mut request = v1::UpdateHostRequest::default();
    if let Some(texts) = &spec.taints {
        let taints: Result<Vec<_>, _> = texts.iter().map(|text| parse_taint(text)).collect();
        let taints = taints.map_err(|reason| invalid("Host", &metadata, &format!("spec.taints: {reason}")))?;
        let removed =
            wire.taints.iter().filter(|old| taints.iter().all(|new| (&new.key, new.effect) != (&old.key, old.effect)));
        request.remove_taints = removed.map(|old| v1::TaintKey { key: old.key.clone(), effect: old.effect }).collect();
        request.set_taints = taints.into_iter().filter(|new| !wire.taints.contains(new)).collect();
        if request == v1::UpdateHostRequest::default() {
            spec.taints = None;
        }
    }
    if let Some(bmc) = &mut spec.bmc {
        // The same form as the cluster stores.
        qualify_secret(&session.global.project, &mut bmc.secret);
        bmc.url.truncate(bmc.url.trim_end_matches('/').len());
        bmc.fingerprint = bmc.fingerprint.replace(':', "").to_ascii_lowercase();
    }
    let view = HostView::from(wire);
    let mut changes = label_differences(&metadata, &view.metadata.labels);
    request.set_labels = metadata.labels;
    request.set_labels.retain(|key, value| view.metadata.labels.get(key) != Some(value));
    let current = HostSpec::from(view);
    let spec = spec.without_values_of(&current);
    changes.extend(set_fields(&spec, &current));
    let HostSpec { cordoned, zone, rack, groups, taints: _, cpu_overcommit_percent, memory_overcommit_percent, bmc } =
        spec;
    if let Some((new, old)) = groups.zip(current.groups) {
        request.add_groups = new.difference(&old).cloned().collect();
        request.remove_groups = old.difference(&new).cloned().collect();
    }
    let request =
        v1::UpdateHostRequest { cordoned, zone, rack, cpu_overcommit_percent, memory_overcommit_percent, ..request };
    let check = format!("berth host show {name}");
    if request != v1::UpdateHostRequest::default() {
        let (write, kind) = plain_write(None, check.clone());
        let request = v1::UpdateHostRequest { write, name: name.clone(), ..request };
        unchecked_change!(session, options, &kind, host::service_client, update_host, request)?;
    }
    let (write, kind) = plain_write(None, check);
    if bmc == Some(BmcSpec::default()) {
        let request = v1::RemoveBmcRequest { write, host: name };
        unchecked_change!(session, options, &kind, failover::service_client, remove_bmc, request)?;
    } else if let Some(BmcSpec { url, secret, fingerprint }) = bmc {
        let request = v1::SetBmcRequest { write, host: name, url, secret: secret.unwrap_or_default(), fingerprint };
        change!(session, options, &kind, failover::service_client, set_bmc as SetBmc, request)?;
    }
    Ok(if changes.is_empty() { Change::Unchanged } else { Change::Updated(changes) })
}

fn parse_taint(text: &str) -> Result<v1::Taint, String> {
    match parse_taint_change(text)? {
        TaintChange::Set(key, value, effect) => {
            Ok(v1::Taint { key, value, effect: v1::TaintEffect::from(TaintEffect::from(effect)).into() })
        }
        TaintChange::Remove(..) => Err(format!("{text:?} is no taint; to remove one, leave it out of the list")),
    }
}
