//! The machine type and the CPU model of a VM. A running guest can move only to a host that offers both.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::CpuFeatures;

/// The CPU that a guest sees.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum CpuModel {
    /// The host's own, with all its features. The VM migrates only between identical CPUs.
    #[default]
    Host,
    /// A model of QEMU, such as `Cascadelake-Server`.
    Named(String),
}

impl fmt::Display for CpuModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host => f.pad("host"),
            Self::Named(name) => f.pad(name),
        }
    }
}

/// The virtual hardware of a VM. The default is what VMs of releases 0.1 and 0.2 have.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Machine {
    /// Such as `pc-q35-7.2`; none: the newest of its host.
    pub machine_type: Option<String>,
    pub cpu: CpuModel,
    /// All that its hosts shared; they replace those of the named model. Empty: the model as it is.
    pub features: CpuFeatures,
    /// Whether the guest can run VMs. None: as the model or the host's CPU allows, and with `features` only on Intel's CPUs,
    /// because KVM does not promise that such a guest survives a migration on AMD's.
    pub nested: Option<bool>,
    /// Which defaults of devices and firmware it has, up to [`Self::EDITION`]. It stays 0 where they make no difference.
    pub edition: u32,
}

impl Machine {
    /// From 1 on, Windows has a tablet, and Secure Boot has the operator's certificates.
    pub const EDITION: u32 = 1;

    /// Those of `features` that the guest gets.
    pub fn guest_features(&self) -> CpuFeatures {
        if self.features.is_empty() || self.nested.unwrap_or_else(|| self.features.contains("vmx")) {
            self.features.clone()
        } else {
            self.features.without(&self.features.for_nesting())
        }
    }
}

/// The virtual hardware that a host offers. The default is a host that cannot migrate, as those of 0.1 and 0.2.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct MachineSupport {
    /// The machine types that the host offers, newest first.
    pub machine_types: Vec<String>,
    /// The named models that it can run, best first.
    pub cpu_models: Vec<String>,
    /// Vendor and model of its own CPU, such as `Intel Cascadelake-Server`.
    pub host_cpu: String,
    /// Features of its own CPU that guests can get, in ascending order.
    pub cpu_features: Vec<String>,
    /// Whether it can compress the memory of a migration.
    pub can_compress: bool,
    /// The models that it can run with a list of features, with their versions, best first. Only with KVM, from release 0.4 on.
    pub base_models: Vec<String>,
    /// What such a list can have.
    pub guest_features: CpuFeatures,
}

impl MachineSupport {
    pub fn offers_model(&self, machine: &Machine) -> bool {
        let CpuModel::Named(name) = &machine.cpu else { return true };
        self.cpu_models.contains(name) || !machine.features.is_empty() && self.base_models.contains(name)
    }

    /// What keeps a VM from starting here.
    pub fn missing_features(&self, machine: &Machine) -> CpuFeatures {
        if machine.nested == Some(true) && !self.guest_features.allows_nesting() {
            return CpuFeatures::from_iter([if self.host_cpu.starts_with("AMD") { "svm" } else { "vmx" }]);
        }
        let missing = machine.features.without(&self.guest_features);
        if missing.is_empty() { missing } else { missing.shared_with(&machine.guest_features()) }
    }

    pub fn can_migrate(&self) -> bool {
        !self.machine_types.is_empty()
    }

    /// Whether the host knows [`super::Hardware`] and can change CDs. Both came with the release that reports machines.
    pub fn has_hardware_support(&self) -> bool {
        self.can_migrate()
    }
}
