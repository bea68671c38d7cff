//! What users have asked of a guest cluster beside its spec.

use std::collections::BTreeMap;

use super::EtcdBackup;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GuestRequests {
    /// The accounts with valid kubeconfigs, each with the ID of the group in their certificates. An ID is never used again.
    pub holders: BTreeMap<String, String>,
    /// Grows whenever the guest cluster must learn the holders again.
    pub holders_generation: u32,
    /// A token of the add-ons from another generation is replaced at once.
    pub token_generation: u32,
    /// Counts the requests for a backup.
    pub backups: u32,
    /// From the request until the first new control-plane node has joined.
    pub restore: Option<EtcdBackup>,
}

impl GuestRequests {
    /// The whole object is stored with each change of a node.
    pub const MAX_HOLDERS: usize = 500;
}

/// A change of [`GuestRequests`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GuestRequest {
    /// An account gets its first kubeconfig. One that is a holder keeps its ID.
    AddHolder {
        holder: String,
        id: String,
    },
    /// Ends the kubeconfigs of these accounts, and the token of the add-ons if `token` is set.
    Revoke {
        holders: Vec<String>,
        token: bool,
    },
    BackUp,
    /// Gives up all control-plane nodes, and founds new ones with this data.
    Restore(EtcdBackup),
}
