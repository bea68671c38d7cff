//! Admission of host updates, dead-host confirmations and host removals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::host::{Host, HostSpec, Liveness, Overcommit, OvercommitPercent};
use berth_model::placement::{Taint, TaintEffect};
use berth_model::{Meta, Name, Revision};
use berth_state::{Body, Cluster, HostPatch, Precondition, Rejection};

use super::fields::{check_labels, is_label_key, is_label_word, parse_name, truncated};
use crate::error::{Error, ErrorKind};

/// An error travels in a header, whose size is limited.
const MAX_NAMED_LOSSES: usize = 10;

/// Identifies a host, with the UID and revision that the client expects.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostTarget {
    pub name: String,
    /// Expected UID; empty accepts any.
    pub expected_uid: String,
    /// Expected revision; none accepts any.
    pub expected_revision: Option<u64>,
}

impl HostTarget {
    pub(crate) fn precondition(&self) -> Precondition {
        Precondition { revision: self.expected_revision.map(Revision) }
    }
}

/// Finds a host by name and checks the UID that the client expects.
pub fn find_host<'a>(view: &'a Cluster, target: &HostTarget) -> Result<&'a Arc<Host>, Error> {
    let name = parse_name("host name", &target.name)?;
    let host = view.host_by_name(&name).ok_or_else(|| {
        Error::new(ErrorKind::NotFound, "BE-3003", format!("there is no host {name:?}"))
            .hint("'berth host list' shows the existing ones")
    })?;
    if !target.expected_uid.is_empty() && host.meta.uid.as_str() != target.expected_uid {
        let (expected, has) = (truncated(&target.expected_uid), host.meta.uid);
        let message = format!("host {name:?} has another uid than requested: expected {expected}, found {has}");
        return Err(Error::new(ErrorKind::Conflict, "BE-2003", message)
            .hint("it was probably deleted and created again; read it, then repeat the request if it still applies"));
    }
    Ok(host)
}

/// Request to change a host; not validated. Unset fields stay as they are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UpdateHost {
    pub set_labels: BTreeMap<String, String>,
    /// Keys of labels to remove.
    pub remove_labels: Vec<String>,
    /// Whether the host accepts no new VMs.
    pub cordoned: Option<bool>,
    /// Zone; empty removes the host from its zone.
    pub zone: Option<String>,
    /// Rack; empty removes the host from its rack.
    pub rack: Option<String>,
    pub add_groups: Vec<String>,
    pub remove_groups: Vec<String>,
    pub set_taints: Vec<Taint>,
    /// Taints to remove, by key; no effect means every effect.
    pub remove_taints: Vec<(String, Option<TaintEffect>)>,
    /// CPU overcommit: virtual CPUs of shared-CPU VMs in percent of CPU threads.
    pub cpu_overcommit: Option<u32>,
    /// Memory overcommit: guest memory in percent of real memory.
    pub memory_overcommit: Option<u32>,
}

/// Validates a change of a host. Apply checks the resulting number of labels, taints and groups.
pub fn update_host(view: &Cluster, target: &HostTarget, request: &UpdateHost) -> Result<Body, Error> {
    if *request == UpdateHost::default() {
        return Err(Error::invalid("BE-1012", "the request changes nothing")
            .hint("'berth host update --help' lists what can be changed"));
    }
    check_labels("labels", &request.set_labels, 63)?;
    check_removals(request)?;
    let place = |field: &str, text: &Option<String>| {
        let place = |text: &String| if text.is_empty() { Ok(None) } else { parse_name(field, text).map(Some) };
        text.as_ref().map(place).transpose()
    };
    let (zone, rack) = (place("zone", &request.zone)?, place("rack", &request.rack)?);
    let taints = validate_taints(request)?;
    let host = find_host(view, target)?;
    let patch = HostPatch {
        set_labels: request.set_labels.clone(),
        remove_labels: request.remove_labels.clone(),
        cordoned: request.cordoned,
        zone,
        rack,
        groups: resulting_groups(&host.spec, request)?,
        set_taints: taints,
        remove_taints: request.remove_taints.clone(),
        overcommit: resulting_overcommit(host.spec.overcommit, request)?,
    };
    Ok(Body::UpdateHost { host: host.uid(), patch: Box::new(patch), expect: target.precondition() })
}

fn check_removals(request: &UpdateHost) -> Result<(), Error> {
    let UpdateHost { set_labels, remove_labels, .. } = request;
    let refuse =
        |reason: String| Err(Error::invalid("BE-1013", reason).hint("'berth host show' shows the labels of the host"));
    if remove_labels.len() > Meta::MAX_LABELS {
        let max = Meta::MAX_LABELS;
        let message = format!("labels: {} keys to remove, at most {max} are allowed", remove_labels.len());
        return Err(Error::invalid("BE-1013", message).hint("remove them in several requests"));
    }
    if let Some(key) = remove_labels.iter().find(|key| !is_label_key(key)) {
        return refuse(format!("labels: {:?} is not a valid key", truncated(key)));
    }
    match remove_labels.iter().find(|key| set_labels.contains_key(*key)) {
        Some(key) => Err(Error::invalid("BE-1013", format!("labels: {key:?} is both set and removed"))
            .hint("request only one of the two")),
        None => Ok(()),
    }
}

fn invalid_host_error(reason: String, advice: &str) -> Error {
    Error::invalid("BE-1020", reason).hint(advice)
}

fn validate_taints(request: &UpdateHost) -> Result<Vec<Taint>, Error> {
    let UpdateHost { set_taints, remove_taints, .. } = request;
    let form = "write a taint as KEY[=VALUE]:NoSchedule or KEY[=VALUE]:PreferNoSchedule, and KEY- to remove it";
    let max = HostSpec::MAX;
    for (what, count) in [("set", set_taints.len()), ("remove", remove_taints.len())] {
        if count > max {
            let message = format!("taints: {count} to {what}, at most {max} are allowed");
            return Err(invalid_host_error(message, &format!("a host can have at most {max} taints")));
        }
    }
    let keys = set_taints.iter().map(|taint| &taint.key).chain(remove_taints.iter().map(|(key, _)| key));
    if let Some(invalid) = keys.into_iter().find(|key| !is_label_key(key)) {
        return Err(invalid_host_error(format!("taints: {:?} is not a valid key", truncated(invalid)), form));
    }
    for Taint { key, value, effect } in set_taints {
        if !(value.is_empty() || is_label_word(value, 63)) {
            return Err(invalid_host_error(format!("taints: the value of {key:?} is not a valid label value"), form));
        }
        if remove_taints.iter().any(|(gone, of)| gone == key && of.is_none_or(|of| of == *effect)) {
            return Err(invalid_host_error(
                format!("taints: {key:?} is both set and removed"),
                "request only one of the two",
            ));
        }
    }
    let mut seen = BTreeSet::new();
    if let Some(twice) = set_taints.iter().find(|taint| !seen.insert((&taint.key, taint.effect))) {
        return Err(invalid_host_error(format!("taints: {:?} is set twice", twice.key), "request only one of the two"));
    }
    Ok(set_taints.clone())
}

/// All groups of the host after the change; none if the groups do not change.
fn resulting_groups(current: &HostSpec, request: &UpdateHost) -> Result<Option<BTreeSet<Name>>, Error> {
    let UpdateHost { add_groups, remove_groups, .. } = request;
    if add_groups.is_empty() && remove_groups.is_empty() {
        return Ok(None);
    }
    let max = HostSpec::MAX;
    if add_groups.len() > max || remove_groups.len() > max {
        return Err(invalid_host_error(
            format!(
                "groups: {} to add and {} to remove, at most {max} each are allowed",
                add_groups.len(),
                remove_groups.len()
            ),
            "a host cannot be in more groups",
        ));
    }
    let parsed =
        |groups: &[String]| groups.iter().map(|group| parse_name("group", group)).collect::<Result<BTreeSet<_>, _>>();
    let (add, remove) = (parsed(add_groups)?, parsed(remove_groups)?);
    if let Some(both) = add.intersection(&remove).next() {
        return Err(invalid_host_error(
            format!("groups: {both:?} is both added and removed"),
            "request only one of the two",
        ));
    }
    let kept = current.groups.iter().filter(|group| !remove.contains(*group)).cloned();
    Ok(Some(kept.chain(add.iter().cloned()).collect()))
}

fn resulting_overcommit(current: Overcommit, request: &UpdateHost) -> Result<Option<Overcommit>, Error> {
    let UpdateHost { cpu_overcommit, memory_overcommit, .. } = request;
    if cpu_overcommit.is_none() && memory_overcommit.is_none() {
        return Ok(None);
    }
    let checked = |what: &str, percent: Option<u32>, current: OvercommitPercent| match percent {
        None => Ok(current),
        Some(percent) => OvercommitPercent::try_new(percent).ok_or_else(|| {
            let message =
                format!("{what} overcommit is {percent} %; it must be from 100 % to {} %", OvercommitPercent::MAX);
            invalid_host_error(
                message,
                "100 % is the ratio 1, without overcommit; 400 % is the ratio 4, four times the real capacity",
            )
        }),
    };
    Ok(Some(Overcommit {
        cpu_percent: checked("CPU", *cpu_overcommit, current.cpu_percent)?,
        memory_percent: checked("memory", *memory_overcommit, current.memory_percent)?,
    }))
}

/// Admits the confirmation that a host is dead. It requires the name twice because it cannot be undone.
pub fn confirm_dead(view: &Cluster, target: &HostTarget, name_again: &str) -> Result<Body, Error> {
    let host = find_host(view, target)?;
    if target.name != name_again {
        let message =
            format!("the host's name is {:?}, but the repeated name is {:?}", target.name, truncated(name_again));
        return Err(Error::invalid("BE-1021", message)
            .hint("give the same name twice; if the host is in fact still running, its VMs will run twice"));
    }
    Ok(Body::ConfirmDead { host: host.uid(), expect: target.precondition() })
}

/// Names what the cluster would lose with a host, at every cluster version. Apply checks whether anything is bound to it.
pub fn remove_host(view: &Cluster, target: &HostTarget, never_returns: bool) -> Result<Body, Error> {
    let host = find_host(view, target)?;
    let lost = if never_returns || host.liveness == Liveness::Alive { Vec::new() } else { view.last_copies_on(host) };
    if !lost.is_empty() {
        let obstacle = view.obstacle_to_removal(host, false).map_or_default(|obstacle| obstacle + "; ");
        let more = match lost.len().saturating_sub(MAX_NAMED_LOSSES) {
            0 => String::new(),
            count => format!(", and {count} more"),
        };
        let named = lost[..lost.len().min(MAX_NAMED_LOSSES)].join(", ");
        let reason = format!("{obstacle}it has the last copy of {named}{more}");
        return Err(Rejection::HostInUse { name: host.meta.name.to_string(), reason }.into());
    }
    Ok(Body::RemoveHost { host: host.uid(), never_returns, expect: target.precondition() })
}

#[cfg(test)]
mod tests;
