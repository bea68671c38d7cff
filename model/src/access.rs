//! Access control: rights, roles that combine them, and accounts that have roles in projects or everywhere.
//!
//! What is not granted is denied. A right applies either in one project or in the whole cluster. A right that concerns
//! the cluster itself has an effect only if its role was granted for the whole cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{Meta, Name};

/// Where a right has an effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Where its role was granted: in a project, or in the whole cluster.
    Project,
    /// Only if its role was granted for the whole cluster.
    Cluster,
}

macro_rules! rights {
    ($($(#[doc = $doc:literal])* $variant:ident = $name:literal in $scope:ident,)*) => {
        /// Permission for one kind of action.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        pub enum Right {
            $($(#[doc = $doc])* $variant,)*
        }

        impl Right {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Name in the API and in output: the kind of object and the action.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            pub const fn scope(self) -> Scope {
                match self {
                    $(Self::$variant => Scope::$scope,)*
                }
            }
        }
    };
}

rights! {
    /// See VMs, their events, and why they wait.
    VmRead = "vm.read" in Project,
    VmCreate = "vm.create" in Project,
    /// Change the spec, labels, disks and NICs of VMs.
    VmUpdate = "vm.update" in Project,
    /// Delete VMs with their disks.
    VmDelete = "vm.delete" in Project,
    /// Start, stop, restart, reset, pause and resume VMs.
    VmPower = "vm.power" in Project,
    /// Read and write serial consoles.
    VmConsole = "vm.console" in Project,
    /// Use screens, with keyboard and mouse.
    VmScreen = "vm.screen" in Project,
    /// Connect to ports of guests.
    VmPort = "vm.port" in Project,
    /// Use guest agents, also to freeze file systems.
    VmAgent = "vm.agent" in Project,
    /// Run programs in guests.
    VmExec = "vm.exec" in Project,
    /// Pass devices of hosts through to VMs.
    DeviceUse = "device.use" in Project,
    VolumeRead = "volume.read" in Project,
    VolumeCreate = "volume.create" in Project,
    /// Enlarge volumes and change their limits.
    VolumeUpdate = "volume.update" in Project,
    /// Delete volumes with their data.
    VolumeDelete = "volume.delete" in Project,
    /// Attach volumes to VMs.
    VolumeUse = "volume.use" in Project,
    NetworkRead = "network.read" in Project,
    /// Create and change networks and their policies.
    NetworkCreate = "network.create" in Project,
    NetworkDelete = "network.delete" in Project,
    /// Give VMs NICs in networks.
    NetworkUse = "network.use" in Project,
    /// See which secrets of `berth secret` exist. Nobody can read their data.
    SecretRead = "secret.read" in Project,
    /// Create, replace and delete secrets.
    SecretUpdate = "secret.update" in Project,
    /// Use the data of secrets in VMs.
    SecretUse = "secret.use" in Project,
    /// Read the Secrets of the Kubernetes API, with their data.
    SecretReveal = "secret.reveal" in Project,
    /// See ConfigMaps, and the instance types and preferences of a namespace.
    ConfigRead = "config.read" in Project,
    /// Create, change and delete these, and Events.
    ConfigUpdate = "config.update" in Project,
    /// See the quota and the usage of a project.
    ProjectRead = "project.read" in Project,
    /// See who changed what, and objects at earlier revisions.
    HistoryRead = "history.read" in Project,
    /// See the roles of accounts in a project.
    MemberRead = "member.read" in Project,
    /// Grant and revoke roles in a project.
    MemberUpdate = "member.update" in Project,
    ProjectCreate = "project.create" in Cluster,
    /// Change the quotas and labels of projects.
    ProjectUpdate = "project.update" in Cluster,
    ProjectDelete = "project.delete" in Cluster,
    /// Create and delete images.
    ImageUpdate = "image.update" in Cluster,
    /// Create and delete instance types and preferences.
    CatalogUpdate = "catalog.update" in Cluster,
    /// See hosts, their VMs and their capacity.
    HostRead = "host.read" in Cluster,
    /// Change labels, location, taints and over-subscription of hosts.
    HostUpdate = "host.update" in Cluster,
    /// Let new hosts join.
    HostAdd = "host.add" in Cluster,
    HostRemove = "host.remove" in Cluster,
    /// Confirm that a host is dead, so that its VMs start elsewhere.
    HostConfirmDead = "host.confirm-dead" in Cluster,
    /// Adopt and remove orphans.
    HostOrphans = "host.orphans" in Cluster,
    /// See the controllers and their state.
    ClusterRead = "cluster.read" in Cluster,
    /// Add and remove controllers, transfer leadership, replace the CA and the sealing key, raise the cluster version.
    ClusterUpdate = "cluster.update" in Cluster,
    /// Take backups. They contain everything except the keys.
    ClusterBackup = "cluster.backup" in Cluster,
    /// See all accounts and roles.
    AccountRead = "account.read" in Cluster,
    /// Create and delete accounts and roles, and grant roles for the whole cluster.
    AccountUpdate = "account.update" in Cluster,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no right {name:?}")]
pub struct UnknownRight {
    pub name: String,
}

impl FromStr for Right {
    type Err = UnknownRight;

    fn from_str(text: &str) -> Result<Self, UnknownRight> {
        let found = Self::ALL.iter().find(|right| right.name() == text);
        found.copied().ok_or_else(|| UnknownRight { name: text.to_owned() })
    }
}

impl Right {
    /// Whether it only permits reading.
    const fn is_read(self) -> bool {
        matches!(
            self,
            Self::VmRead
                | Self::VolumeRead
                | Self::NetworkRead
                | Self::SecretRead
                | Self::ConfigRead
                | Self::ProjectRead
                | Self::HistoryRead
                | Self::MemberRead
                | Self::HostRead
                | Self::ClusterRead
                | Self::AccountRead
        )
    }

    /// Whether release 0.1 does not know it.
    pub const fn is_since_version_2(self) -> bool {
        matches!(self, Self::SecretReveal | Self::ConfigRead | Self::ConfigUpdate)
    }

    /// Whether the role `operator` has it.
    pub const fn is_for_operators(self) -> bool {
        matches!(self.scope(), Scope::Project) && !self.is_admin_only()
    }

    /// Whether it is reserved for administrators of a project or of the cluster.
    const fn is_admin_only(self) -> bool {
        matches!(
            self,
            Self::VmExec
                | Self::DeviceUse
                | Self::NetworkCreate
                | Self::NetworkDelete
                | Self::MemberUpdate
                | Self::ProjectCreate
                | Self::ProjectUpdate
                | Self::ProjectDelete
                | Self::HostAdd
                | Self::HostRemove
                | Self::HostConfirmDead
                | Self::HostOrphans
                | Self::ClusterUpdate
                | Self::ClusterBackup
                | Self::AccountUpdate
        )
    }
}

/// Role with every right.
pub const CLUSTER_ADMIN_ROLE: &str = "cluster-admin";

/// Whether a built-in role has a right.
pub type RightFilter = fn(Right) -> bool;

/// Built-in roles with their rights. Rights that later releases add belong to these roles too. Custom roles do not
/// change.
pub const BUILT_IN_ROLES: [(&str, RightFilter); 6] = [
    ("viewer", |right| matches!(right.scope(), Scope::Project) && right.is_read()),
    ("operator", Right::is_for_operators),
    ("admin", |right| matches!(right.scope(), Scope::Project)),
    ("cluster-viewer", Right::is_read),
    ("cluster-operator", |right| !right.is_admin_only()),
    (CLUSTER_ADMIN_ROLE, |_| true),
];

/// Rights of a built-in role; none if there is none with this name.
pub fn built_in_role_rights(name: &Name) -> Option<BTreeSet<Right>> {
    let (_, has) = BUILT_IN_ROLES.into_iter().find(|(built_in, _)| *built_in == name.as_str())?;
    Some(Right::ALL.iter().copied().filter(|right| has(*right)).collect())
}

/// Rights of the role `operator`, which are the most that a service account can have.
pub fn operator_rights() -> impl Iterator<Item = Right> {
    Right::ALL.iter().copied().filter(|right| right.is_for_operators())
}

/// A role that an operator created.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Role {
    /// Roles belong to no project: `meta.project` is the default one.
    pub meta: Meta,
    pub rights: BTreeSet<Right>,
}

/// A role that an account has, in one project or in the whole cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Grant {
    pub role: Name,
    /// None: the whole cluster.
    pub project: Option<Name>,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.project {
            Some(project) => write!(f, "{} in {project}", self.role),
            None => write!(f, "{} everywhere", self.role),
        }
    }
}

/// A person or program that may send requests. A certificate with this name proves its identity.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Account {
    /// Accounts belong to no project: `meta.project` is the default one.
    pub meta: Meta,
    pub grants: BTreeSet<Grant>,
    pub logins: crate::login::Logins,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn right_names_parse_back() {
        for right in Right::ALL {
            assert_eq!(right.name().parse(), Ok(*right));
        }
        assert_eq!("vm.fly".parse::<Right>().unwrap_err().to_string(), "there is no right \"vm.fly\"");
    }

    #[test]
    fn built_in_roles_extend_each_other() {
        let role = |name: &str| built_in_role_rights(&name.parse().unwrap()).unwrap();
        for chain in [["viewer", "operator", "admin"], ["cluster-viewer", "cluster-operator", "cluster-admin"]] {
            for pair in chain.windows(2) {
                assert!(role(pair[0]).is_subset(&role(pair[1])), "{pair:?}");
            }
        }
        for (inner, outer) in
            [("viewer", "cluster-viewer"), ("operator", "cluster-operator"), ("admin", "cluster-admin")]
        {
            assert!(role(inner).is_subset(&role(outer)), "{inner}");
        }
        assert_eq!(role(CLUSTER_ADMIN_ROLE).len(), Right::ALL.len());
        assert_eq!(built_in_role_rights(&"root".parse().unwrap()), None);
    }

    #[test]
    fn operator_roles_lack_sensitive_rights() {
        let role = |name: &str| built_in_role_rights(&name.parse().unwrap()).unwrap();
        assert!(!role("operator").contains(&Right::VmExec) && role("admin").contains(&Right::VmExec));
        assert!(!role("cluster-operator").contains(&Right::HostConfirmDead));
        assert!(!role("admin").iter().any(|right| right.scope() == Scope::Cluster));
    }
}
