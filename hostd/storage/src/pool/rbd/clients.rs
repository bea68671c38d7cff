//! Keeps earlier clients from a disk (invariant: Earlier clients of Ceph are blocklisted).
//!
//! RBD's lock goes to whoever asks, and Ceph forgets a silent client after 30 s. So a host notes the clients of each disk that
//! its guests use, and the next host blocklists them. That covers every way in which a VM can lose its host.

use std::collections::BTreeSet;

use berth_model::{Stamp, Uid, VmUid};
use serde::{Deserialize, Serialize};

use super::CephPool;
use crate::StorageError;
use crate::notes::Notes as _;
use crate::sidecar::Sidecar;

/// Who uses a disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    pub vm: VmUid,
    pub placement: Stamp,
    /// Name and boot ID of the machine.
    pub boot: String,
}

/// Content of [`Sidecar::Clients`]. Stored as JSON, so fields may be added but not changed.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Clients {
    claim: Claim,
    addresses: BTreeSet<String>,
}

impl Clients {
    /// Then the claim is that of a host which has woken up too late.
    fn outrank(&self, claim: &Claim, watchers: &BTreeSet<String>) -> bool {
        self.claim.vm == claim.vm && self.claim.placement > claim.placement && !self.addresses.is_disjoint(watchers)
    }
}

impl CephPool {
    /// Makes sure that nobody else can write to a disk that no QEMU of this host has open.
    pub fn take_over(&self, disk: Uid, claim: &Claim) -> Result<(), StorageError> {
        let (image, noted) = (self.inspect(disk)?, self.noted_clients(disk)?);
        let (owner, watchers) = (image.lock_owner()?, image.watchers()?);
        let earlier = earlier_clients(noted.as_ref(), claim, &watchers, owner);
        for address in &earlier {
            self.connection.blocklist(address)?;
            tracing::info!(vm.id = %claim.vm, %disk, client = address, "blocklisted an earlier client of a disk in Ceph");
        }
        if !watchers.is_subset(&earlier) {
            return Err(self.open_elsewhere(disk, &watchers - &earlier));
        }
        self.store_clients(disk, noted.as_ref(), &Clients { claim: claim.clone(), addresses: BTreeSet::new() })
    }

    /// For a disk that a QEMU of this host has open. Returns false if Ceph does not list any client now.
    pub fn note_clients(&self, disk: Uid, claim: &Claim) -> Result<bool, StorageError> {
        let (addresses, noted) = (self.inspect(disk)?.watchers()?, self.noted_clients(disk)?);
        if addresses.is_empty() || noted.as_ref().is_some_and(|noted| noted.outrank(claim, &addresses)) {
            return Ok(false);
        }
        self.store_clients(disk, noted.as_ref(), &Clients { claim: claim.clone(), addresses }).map(|()| true)
    }

    /// Fails while a client that has written to the disk still has it open.
    pub(crate) fn check_no_writer(&self, disk: Uid) -> Result<(), StorageError> {
        let image = self.inspect(disk)?;
        match image.lock_owner()? {
            Some(owner) if image.watchers()?.contains(&owner) => Err(self.open_elsewhere(disk, [owner].into())),
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn check_closed(&self, disk: Uid) -> Result<(), StorageError> {
        let watchers = self.inspect(disk)?.watchers()?;
        if watchers.is_empty() { Ok(()) } else { Err(self.open_elsewhere(disk, watchers)) }
    }

    pub(super) fn open_elsewhere(&self, disk: Uid, clients: BTreeSet<String>) -> StorageError {
        StorageError::OpenInCeph { path: self.path_of(disk), clients: Vec::from_iter(clients).join(", ") }
    }

    fn noted_clients(&self, disk: Uid) -> Result<Option<Clients>, StorageError> {
        let name = Sidecar::Clients.name(disk);
        let clients = self.read(&name)?.map(|json| serde_json::from_slice(&json)).transpose();
        clients.map_err(|error| StorageError::Pool(format!("the object berth-{name} in Ceph is damaged: {error}")))
    }

    fn store_clients(&self, disk: Uid, noted: Option<&Clients>, clients: &Clients) -> Result<(), StorageError> {
        /// Always of one size, because a full pool takes only writes that add nothing.
        const NOTE_BYTES: usize = 512;
        if noted == Some(clients) {
            return Ok(());
        }
        let json = serde_json::to_string(clients).expect("plain values can be encoded as JSON");
        self.write(&Sidecar::Clients.name(disk), format!("{json:NOTE_BYTES$}").as_bytes())
    }
}

/// The clients to blocklist. A watcher that no host has noted is left alone: it may be a kernel that has other images too.
fn earlier_clients(
    noted: Option<&Clients>,
    claim: &Claim,
    watchers: &BTreeSet<String>,
    lock_owner: Option<String>,
) -> BTreeSet<String> {
    let mut earlier = match noted {
        Some(noted) if noted.outrank(claim, watchers) => return BTreeSet::new(),
        // This host knows that its QEMU has ended. Ceph may not, and would keep its lock for it.
        Some(noted) if noted.claim.boot == claim.boot => &noted.addresses & watchers,
        Some(noted) => noted.addresses.clone(),
        None => BTreeSet::new(),
    };
    earlier.extend(lock_owner.filter(|owner| !watchers.contains(owner)));
    earlier
}

#[cfg(test)]
mod tests {
    use berth_model::Epoch;

    use super::*;

    #[test]
    fn only_clients_that_may_wake_up_are_blocklisted() {
        let claim = |epoch, boot: &str| Claim {
            vm: "vm".parse().unwrap(),
            placement: Stamp { epoch: Epoch(epoch), ..Stamp::default() },
            boot: boot.into(),
        };
        let set = |text: &str| text.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>();
        let noted = Clients { claim: claim(5, "h1"), addresses: set("old") };
        for (case, claim, watchers, owner, expected) in [
            ("frozen and forgotten", claim(6, "h2"), "", None, "old"),
            ("just switched off", claim(6, "h2"), "old", Some("old"), "old"),
            ("restart on its host", claim(5, "h1"), "", None, ""),
            ("crash on its host", claim(5, "h1"), "old", Some("old"), "old"),
            ("frozen before it was noted", claim(6, "h2"), "", Some("new"), "new old"),
            ("mapped by an operator", claim(5, "h1"), "kernel", Some("kernel"), ""),
            ("a woken host starts its old placement", claim(4, "h0"), "old", Some("old"), ""),
        ] {
            let found = earlier_clients(Some(&noted), &claim, &set(watchers), owner.map(str::to_owned));
            assert_eq!(found, set(expected), "{case}");
        }
    }
}
