//! The parts of a directory: its rules, its hosts, and its members in blocks of addresses.
//!
//! After an election, most hosts lack the last changes, and the new leader does not know them. It sends the parts whose digests differ.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use berth_model::network::{DirectoryChange, PartDigests};

use super::NetworkDirectory;

/// A block of members takes about 5 kB on the wire, and the digests of 250,000 members 15 kB.
const BLOCK_ADDRESSES: u32 = 256;
/// Beyond the numbers of all blocks.
pub(super) const RULES: u32 = u32::MAX;
pub(super) const HOSTS: u32 = u32::MAX - 1;

pub(super) const fn block_of(address: Ipv4Addr) -> u32 {
    address.to_bits() / BLOCK_ADDRESSES
}

/// What a host says that it has of a network.
#[derive(Clone, Debug, Default)]
pub struct HeldDirectory {
    pub digest: u64,
    pub parts: PartDigests,
}

impl HeldDirectory {
    /// They are incomplete if the host or one of its leaders was of release 0.3.
    pub fn has_all_parts(&self) -> bool {
        !self.parts.0.is_empty() && self.parts.sum() == self.digest
    }
}

impl NetworkDirectory {
    /// The digests that a host needs with this change.
    pub fn parts_of(&self, change: &DirectoryChange) -> PartDigests {
        let blocks: BTreeSet<u32> = change.members.iter().map(|(address, _)| block_of(*address)).collect();
        PartDigests(blocks.into_iter().chain([RULES, HOSTS]).map(|part| (part, self.parts.get(part))).collect())
    }

    /// The change that leads here from a directory with these parts. None if it would be longer than the whole.
    pub fn change_from(&self, held: &PartDigests) -> Option<DirectoryChange> {
        let differs = |part: &u32| held.get(*part) != self.parts.get(*part);
        let all = held.0.keys().chain(self.parts.0.keys()).copied();
        let blocks: BTreeSet<u32> = all.filter(|part| *part <= block_of(Ipv4Addr::BROADCAST)).filter(differs).collect();
        if blocks.len() > self.directory.members.len().div_ceil(BLOCK_ADDRESSES as usize) {
            return None;
        }
        // The host may have a member at any address of a block.
        let addresses_of = |block: u32| (0..BLOCK_ADDRESSES).map(move |offset| block * BLOCK_ADDRESSES + offset);
        let addresses = blocks.into_iter().flat_map(addresses_of).map(Ipv4Addr::from);
        Some(DirectoryChange {
            rules: differs(&RULES).then(|| self.directory.rules.clone()),
            hosts: differs(&HOSTS).then(|| self.directory.hosts.clone()),
            members: addresses.map(|address| (address, self.directory.members.get(&address).cloned())).collect(),
        })
    }
}
