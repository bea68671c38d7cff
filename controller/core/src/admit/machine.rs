//! Chooses and validates the machine type and the CPU model of a VM.
//!
//! The default lets the VM migrate as widely as possible, and never keeps it from a host on which it could run otherwise.
//! So where hosts have no good model in common, the VM gets the CPU of its host and not the poorest model.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::{Host, Liveness};
use berth_model::placement::Rules;
use berth_model::vm::{Accelerator, CpuFeatures, CpuModel, Firmware, Guest, GuestSystem, Machine, MachineSupport};
use berth_planner::{is_permitted_by_rules, machine_refusal};
use berth_state::Cluster;

use super::fields::{is_label_word, truncated};
use crate::cpu_baseline::{shared_features, vendor_of};
use crate::error::Error;

/// Every host runs these, but they lack instructions that current guest systems require.
const GENERIC_MODELS: [&str; 4] = ["qemu32", "qemu64", "kvm32", "kvm64"];
/// A hint lists at most this many of the names that hosts offer.
const MAX_SUGGESTIONS: usize = 12;

/// The hosts for which the machine of one VM is chosen.
pub(super) struct MachineChoice<'a> {
    view: &'a Cluster,
    rules: &'a Rules,
    /// The host of a placed VM, which must be able to start it again.
    own_host: Option<&'a Host>,
    /// One of each kind.
    hosts: Vec<&'a Host>,
}

impl<'a> MachineChoice<'a> {
    pub(super) fn new(view: &'a Cluster, rules: &'a Rules, own_host: Option<&'a Host>) -> Self {
        Self { view, rules, own_host, hosts: one_of_each_kind(view, |_| true) }
    }

    /// `requested` is `host`, `cluster`, the name of a model, or nothing.
    pub(super) fn cpu(&self, requested: Option<&str>) -> Result<(CpuModel, CpuFeatures), Error> {
        match self.with_features(requested.unwrap_or_default()) {
            Some((model, features)) => Ok((CpuModel::Named(model), features)),
            None => Ok((self.cpu_model(requested)?, CpuFeatures::default())),
        }
    }

    /// A model with all that the VM's hosts share. A name that hosts run as it is keeps meaning just that model.
    fn with_features(&self, requested: &str) -> Option<(String, CpuFeatures)> {
        let offers = |names: &[String]| names.iter().any(|name| name == requested);
        let is_default = matches!(requested, "" | "cluster");
        if self.hosts.iter().all(|host| host.inventory.machines.base_models.is_empty())
            || !is_default && self.hosts.iter().any(|host| offers(&host.inventory.machines.cpu_models))
        {
            return None;
        }
        let mut hosts = if requested == "cluster" { self.family()? } else { self.permitted_hosts() };
        let model = if is_default {
            first_common(&hosts, |offered| &offered.base_models)?
        } else {
            hosts.retain(|host| offers(&host.inventory.machines.base_models));
            requested.to_owned()
        };
        let fits_own = self.own_host.is_none_or(|own| own.inventory.machines.base_models.contains(&model));
        Some((model, shared_features(hosts))).filter(|(_, features)| fits_own && !features.is_empty())
    }

    /// The VM's own family of hosts, or else the largest.
    fn family(&self) -> Option<Vec<&'a Host>> {
        let mut families: BTreeMap<_, Vec<&Host>> = BTreeMap::new();
        for host in
            self.view.hosts.values().filter(|host| host.inventory.machines.can_migrate() && self.is_permitted(host))
        {
            families.entry(family_of(host)).or_default().push(host);
        }
        match self.own_host {
            Some(own) => families.remove(&family_of(own)),
            None => families.into_values().min_by_key(|hosts| Reverse(hosts.len())),
        }
    }

    pub(super) fn edition(&self, guest: &Guest) -> u32 {
        let differs = guest.system == GuestSystem::Windows || guest.firmware == Firmware::SecureBoot;
        if differs && self.view.has_machine_details() { Machine::EDITION } else { 0 }
    }

    fn check_nesting(&self, machine: &Machine) -> Result<(), Error> {
        let hosts = self.own_host.as_ref().map_or(self.hosts.as_slice(), std::slice::from_ref);
        let is_possible = if machine.features.is_empty() {
            hosts.is_empty() || hosts.iter().any(|host| host.inventory.machines.guest_features.allows_nesting())
        } else {
            machine.features.allows_nesting()
        };
        if machine.nested != Some(true) || is_possible {
            return Ok(());
        }
        Err(not_offered_error("machine.nested: the hosts of this VM do not all offer nested virtualisation".into())
            .hint("it needs KVM, with the option nested=1 of the module kvm_intel or kvm_amd"))
    }

    fn cpu_model(&self, requested: Option<&str>) -> Result<CpuModel, Error> {
        match requested.unwrap_or_default() {
            "host" => Ok(CpuModel::Host),
            "" => Ok(self.default_of(common_model).map_or(CpuModel::Host, CpuModel::Named)),
            "cluster" => self.model_of_cluster().map(CpuModel::Named),
            name => {
                let machine = Machine { cpu: CpuModel::Named(name.to_owned()), ..Machine::default() };
                self.check_name("machine.cpu_model", name, &machine, |offered| &offered.cpu_models)?;
                Ok(machine.cpu)
            }
        }
    }

    /// `q35` is QEMU's name for the newest type of that family, and so means the default.
    pub(super) fn machine_type(&self, requested: Option<&str>) -> Result<Option<String>, Error> {
        match requested.unwrap_or_default() {
            "" | "q35" => Ok(self.default_of(common_machine_type)),
            name => {
                let machine = Machine { machine_type: Some(name.to_owned()), ..Machine::default() };
                self.check_name("machine.machine_type", name, &machine, |offered| &offered.machine_types)?;
                Ok(machine.machine_type)
            }
        }
    }

    /// What all hosts have in common, or else those that the VM may use.
    fn default_of(&self, common: fn(&[&Host]) -> Option<String>) -> Option<String> {
        if !self.view.has_migrations() {
            return None;
        }
        common(&self.hosts).or_else(|| common(&self.permitted_hosts()))
    }

    fn permitted_hosts(&self) -> Vec<&'a Host> {
        one_of_each_kind(self.view, |host| self.is_permitted(host))
    }

    fn is_permitted(&self, host: &Host) -> bool {
        self.own_host.is_some_and(|own| own.uid() == host.uid()) || is_permitted_by_rules(host, self.rules)
    }

    /// The default model if there is one. Otherwise the best of the VM's own family of hosts, or of the largest.
    fn model_of_cluster(&self) -> Result<String, Error> {
        let of_one_family = || common_model(&self.family()?);
        self.default_of(common_model).or_else(of_one_family).ok_or_else(|| {
            not_offered_error(
                "machine.cpu_model is cluster, but the hosts of this VM have no CPU model in common".into(),
            )
            .hint("use the model 'host', or name one; 'berth host show' lists what a host offers")
        })
    }

    fn check_name(
        &self,
        field: &str,
        name: &str,
        machine: &Machine,
        names_of: fn(&MachineSupport) -> &Vec<String>,
    ) -> Result<(), Error> {
        if !is_label_word(name, 63) {
            return Err(Error::invalid("BE-1070", format!("{field}: {:?} is not a valid name", truncated(name)))
                .hint("use QEMU's name, such as Cascadelake-Server or pc-q35-7.2"));
        }
        let hosts = self.own_host.as_ref().map_or(self.hosts.as_slice(), std::slice::from_ref);
        // VMs can be created before the first host has joined.
        if hosts.is_empty() || hosts.iter().any(|host| machine_refusal(host, machine).is_none()) {
            return Ok(());
        }
        let message = match self.own_host {
            Some(own) => format!("{field}: the VM's host {} does not offer {name}", own.meta.name),
            None => format!("{field}: no host offers {name}"),
        };
        let mut seen = BTreeSet::new();
        let offered = hosts.iter().flat_map(|host| names_of(&host.inventory.machines)).map(String::as_str);
        let suggestions: Vec<&str> = offered.filter(|name| seen.insert(*name)).take(MAX_SUGGESTIONS).collect();
        Err(not_offered_error(message).hint(match suggestions.as_slice() {
            [] => "upgrade berth-hostd, or omit the setting".to_owned(),
            names => format!("omit the setting, or choose one such as {}", names.join(", ")),
        }))
    }

    /// Checks that one host offers both, after each was found on some host.
    pub(super) fn check_together(&self, machine: &Machine) -> Result<(), Error> {
        self.check_nesting(machine)?;
        let (Some(machine_type), CpuModel::Named(model)) = (&machine.machine_type, &machine.cpu) else { return Ok(()) };
        if self.hosts.is_empty() || self.hosts.iter().any(|host| machine_refusal(host, machine).is_none()) {
            return Ok(());
        }
        Err(not_offered_error(format!("no host offers both the machine type {machine_type} and the CPU model {model}"))
            .hint("omit one of the two; 'berth host show' lists what a host offers"))
    }
}

/// Without lost hosts of an earlier release, which may never return, and daemons that are still asking libvirt.
fn one_of_each_kind(view: &Cluster, is_wanted: impl Fn(&Host) -> bool) -> Vec<&Host> {
    let can_migrate = |host: &Host| host.inventory.machines.can_migrate();
    let firsts = view.hosts_by_kind().filter_map(|hosts| {
        let mut started = hosts.take_while(|host| can_migrate(host) || !host.inventory.has_release_0_4());
        started.find(|host| (can_migrate(host) || host.liveness != Liveness::Lost) && is_wanted(host))
    });
    let mut hosts: Vec<_> = firsts.collect();
    hosts.sort_by_key(|host| host.uid());
    hosts
}

fn not_offered_error(message: String) -> Error {
    Error::invalid("BE-1071", message)
}

/// Accelerator and vendor of the CPU. A guest of one family would not work on another, even with the same model.
fn family_of(host: &Host) -> (Accelerator, &str) {
    (host.inventory.accelerator.accelerator, vendor_of(host))
}

fn common_model(hosts: &[&Host]) -> Option<String> {
    let family = family_of(hosts.first()?);
    if hosts.iter().any(|host| family_of(host) != family) {
        return None;
    }
    first_common(hosts, |offered| &offered.cpu_models).filter(|model| !GENERIC_MODELS.contains(&model.as_str()))
}

fn common_machine_type(hosts: &[&Host]) -> Option<String> {
    first_common(hosts, |offered| &offered.machine_types)
}

/// The first name of the first host that all hosts have.
fn first_common(hosts: &[&Host], names_of: fn(&MachineSupport) -> &Vec<String>) -> Option<String> {
    let lacks = |host: &Host, name: &String| !names_of(&host.inventory.machines).contains(name);
    // The host that lacked the last name probably lacks the next too. Asking it first saves most visits of all hosts.
    let mut poorest = *hosts.first()?;
    for name in names_of(&hosts[0].inventory.machines) {
        match std::iter::once(poorest).chain(hosts.iter().copied()).find(|host| lacks(host, name)) {
            Some(host) => poorest = host,
            None => return Some(name.clone()),
        }
    }
    None
}

#[cfg(test)]
mod tests;
