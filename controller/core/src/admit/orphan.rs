//! Finds the orphans that requests address.

use berth_model::{HostUid, Revision, VmUid};
use berth_state::{Cluster, Precondition};

use super::host::{HostTarget, find_host};
use crate::error::Error;

/// Identifies an orphan on a host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OrphanTarget {
    /// Name of the host.
    pub host: String,
    /// Expected UID of the host; empty accepts any.
    pub expected_host_uid: String,
    /// Expected revision of the host; none accepts any.
    pub expected_host_revision: Option<u64>,
    /// UID of the VM to which the orphan belonged.
    pub vm_uid: String,
}

impl OrphanTarget {
    pub(crate) fn precondition(&self) -> Precondition {
        Precondition { revision: self.expected_host_revision.map(Revision) }
    }
}

/// Finds the host of an orphan. Apply checks whether the host has reported the orphan.
pub fn resolve_orphan_target(view: &Cluster, target: &OrphanTarget) -> Result<(HostUid, VmUid), Error> {
    let OrphanTarget { host, expected_host_uid: host_uid, expected_host_revision: revision, vm_uid: _ } =
        target.clone();
    let host = find_host(view, &HostTarget { name: host, expected_uid: host_uid, expected_revision: revision })?;
    let vm = target.vm_uid.parse().map_err(|reason| {
        Error::invalid("BE-1001", format!("the orphan's uid is not valid: {reason}"))
            .hint("'berth host orphans' shows the uids")
    })?;
    Ok((host.uid(), vm))
}
