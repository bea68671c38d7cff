//! Errors of setting up guest networks.

use std::io;
use std::path::PathBuf;

use berth_model::network::NeededAddress;
use berth_model::{Name, NetworkUid, VmUid};

/// Why a host's networks could not be set up. The message says what is needed and is used in a host's condition.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot run nft, which guest networks need ({0}); check that the package nftables is installed")]
    NftMissing(#[source] io::Error),
    #[error(
        "the kernel rejected the packet filter for guest networks ({0}); the filter needs \
         CAP_NET_ADMIN and a kernel with nftables for the families inet and bridge, connection tracking and \
         masquerading (modules nf_tables, nft_ct, nft_masq, nft_chain_nat)"
    )]
    FilterRejected(String),
    /// The kernel did not return its network devices.
    #[error("cannot read this host's network devices: {0}")]
    DevicesUnreadable(#[source] io::Error),
    /// A device could not be created or changed.
    #[error(
        "network device {name}: {operation} failed: {source}; this needs CAP_NET_ADMIN and the kernel's {kernel_feature}"
    )]
    DeviceFailed {
        name: String,
        /// The failed operation, such as `creating the bridge`.
        operation: &'static str,
        /// What the kernel must support for it, such as `module bridge`.
        kernel_feature: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("cannot write {value} to {}: {source}; set it in /etc/sysctl.d, or allow the daemon to write it", path.display())]
    SysctlFailed {
        path: PathBuf,
        value: &'static str,
        #[source]
        source: io::Error,
    },
    /// Berth needs a device with this name, but a device of someone else has it.
    #[error("cannot create the network device {name}: the name is used by {owner}")]
    NameTaken {
        name: String,
        /// Describes what has the name, and says what to do.
        owner: String,
    },
    #[error("cannot connect a provider network to the interface {name}: {reason}")]
    InterfaceUnusable { name: String, reason: String },
    #[error("encrypted networks need WireGuard in the kernel and the package wireguard-tools: {0}")]
    EncryptionFailed(String),
    #[error(
        "this host is not the gateway of a network of project {project}, because it would no longer reach {needed}; \
         move the VMs to a network with another subnet"
    )]
    NetworkRefused { project: Name, needed: NeededAddress },
    #[error("refusing to announce {0}; use another address")]
    AddressRefused(NeededAddress),
    #[error("cannot read or add tracked connections: {0}")]
    TrackingFailed(#[source] io::Error),
    /// A NIC belongs to a network that is missing in the request.
    #[error("NIC {index} of VM {vm} is in network {network}, which this host does not know")]
    UnknownNetwork {
        vm: VmUid,
        /// Index of the NIC in its VM.
        index: u32,
        network: NetworkUid,
    },
}

impl Error {
    /// One `UpperCamelCase` word for programs, used as a condition's reason.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::NftMissing(_) => "NftMissing",
            Self::FilterRejected(_) => "FilterRefused",
            Self::DevicesUnreadable(_) => "DevicesUnreadable",
            Self::DeviceFailed { .. } => "DeviceFailed",
            Self::SysctlFailed { .. } => "SettingRefused",
            Self::NameTaken { .. } => "NameTaken",
            Self::InterfaceUnusable { .. } => "InterfaceUnusable",
            Self::EncryptionFailed(_) => "EncryptionFailed",
            Self::NetworkRefused { .. } | Self::AddressRefused(_) => "AddressNeeded",
            Self::TrackingFailed(_) => "TrackingFailed",
            Self::UnknownNetwork { .. } => "NetworkUnknown",
        }
    }
}
