//! The machine type and the CPU model of a VM. A running guest can move only to a host that offers both.

use std::fmt;

use serde::{Deserialize, Serialize};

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
}

/// The virtual hardware that a host offers. The default is a host that cannot migrate, as those of 0.1 and 0.2.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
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
}

impl MachineSupport {
    pub fn can_migrate(&self) -> bool {
        !self.machine_types.is_empty()
    }

    /// Whether the host knows [`super::Hardware`] and can change CDs. Both came with the release that reports machines.
    pub fn has_hardware_support(&self) -> bool {
        self.can_migrate()
    }
}
