//! Digest of the replicated state, updated with each change. Members compare their digests (invariant: Diverged members
//! stop).
//!
//! Every object, remembered request and orphan placement contributes the SHA-256 hash of its frozen encoding. The
//! digest is the sum of these hashes, in four lanes of 64 bits. So storing and removing cost one hash each, and the
//! order does not matter. Single values (revision, entry time, identity) are hashed when the digest is read. Indices
//! are left out, because they follow from the objects; [`crate::invariants`] checks them. The history contributes only
//! its last link. The frozen encodings make the digest the same in all releases: an extension enters it only when it
//! is set, which needs its cluster version. From cluster version 3 on, a rejection counts without its texts.
//!
//! ```text
//!   digest = Σ H(object) + Σ H(sealed secret) + Σ H(request) + Σ H(orphan placement) + Σ H(proposal)
//!          + Σ H(next address of a network) + Σ H(head of an access log) + Σ H(pools on a host) + H(single values)
//!          + H(first and last link of the audit log)
//! ```

use std::fmt;

use berth_model::credential::AccessLogHead;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::hash::sha256;
use crate::kinds::ObjectRef;
use crate::record;

/// Type of a hashed value, so that values of different types never have the same hash.
/// Those of objects are in [`crate::kinds`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct DigestTag(pub(crate) u8);

impl DigestTag {
    pub(crate) const SEALED: Self = Self(5);
    pub(crate) const REQUEST: Self = Self(6);
    pub(crate) const OTHER_STATE: Self = Self(7);
    pub(crate) const ORPHAN_PLACEMENT: Self = Self(8);
    pub(crate) const PROPOSAL: Self = Self(10);
    pub(crate) const NEXT_ADDRESS: Self = Self(12);
    pub(crate) const ACCESS_LOG: Self = Self(19);
    pub(crate) const POOLS_ON_HOST: Self = Self(25);
    pub(crate) const REJECTED_REQUEST: Self = Self(28);
    pub(crate) const AUDIT: Self = Self(54);
    #[cfg(test)]
    pub(crate) const OF_OTHER_VALUES: [Self; 10] = [
        Self::SEALED,
        Self::REQUEST,
        Self::OTHER_STATE,
        Self::ORPHAN_PLACEMENT,
        Self::PROPOSAL,
        Self::NEXT_ADDRESS,
        Self::ACCESS_LOG,
        Self::POOLS_ON_HOST,
        Self::REJECTED_REQUEST,
        Self::AUDIT,
    ];
}

/// Digest of a state, or of a part of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Digest(pub(crate) [u64; 4]);

impl Digest {
    /// Hash of one value. Each piece is hashed with its length, so that two lists of pieces never look the same.
    pub(crate) fn of(tag: DigestTag, pieces: &[&[u8]]) -> Self {
        Self::from_bytes(sha256(|hasher| {
            hasher.update(&[tag.0]);
            for piece in pieces {
                hasher.update(&(piece.len() as u64).to_le_bytes());
                hasher.update(piece);
            }
        }))
    }

    /// Adds a value that consists of these pieces.
    pub(crate) fn add(&mut self, tag: DigestTag, pieces: &[&[u8]]) {
        self.merge(Self::of(tag, pieces));
    }

    /// Removes a value that was added as these pieces.
    pub(crate) fn remove(&mut self, tag: DigestTag, pieces: &[&[u8]]) {
        self.subtract(Self::of(tag, pieces));
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (lane, term) in self.0.iter_mut().zip(other.0) {
            *lane = lane.wrapping_add(term);
        }
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        for (lane, term) in self.0.iter_mut().zip(other.0) {
            *lane = lane.wrapping_sub(term);
        }
    }

    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let mut lanes = [0; 4];
        for (lane, part) in lanes.iter_mut().zip(bytes.as_chunks::<8>().0) {
            *lane = u64::from_le_bytes(*part);
        }
        Self(lanes)
    }

    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (part, lane) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.0) {
            *part = lane.to_le_bytes();
        }
        bytes
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Adds an object. Its secret is a separate term, because it is large and rarely changes.
pub(crate) fn add_object(sum: &mut Digest, object: ObjectRef<'_>, body: &[u8]) {
    sum.add(object.kind().digest_tag(), &[&object.meta().revision.0.to_le_bytes(), body]);
}

pub(crate) fn remove_object(sum: &mut Digest, object: ObjectRef<'_>, body: &[u8]) {
    sum.remove(object.kind().digest_tag(), &[&object.meta().revision.0.to_le_bytes(), body]);
}

pub(crate) fn add_access_log_head(sum: &mut Digest, member: &str, head: AccessLogHead) {
    sum.add(DigestTag::ACCESS_LOG, &[member.as_bytes(), &head.entries.to_le_bytes(), &head.link]);
}

pub(crate) fn remove_access_log_head(sum: &mut Digest, member: &str, head: AccessLogHead) {
    sum.remove(DigestTag::ACCESS_LOG, &[member.as_bytes(), &head.entries.to_le_bytes(), &head.link]);
}

/// Updates the digest after the secret of an object changed.
pub(crate) fn replace_sealed_value(sum: &mut Digest, before: Option<ObjectRef<'_>>, after: Option<ObjectRef<'_>>) {
    let (old, new) = (before.and_then(ObjectRef::sealed_value), after.and_then(ObjectRef::sealed_value));
    if old == new {
        return;
    }
    if let Some((object, sealed)) = before.zip(old) {
        let uid = object.meta().uid;
        sum.remove(
            DigestTag::SEALED,
            &[uid.as_str().as_bytes(), sealed.key_id.as_bytes(), &sealed.nonce, &sealed.ciphertext],
        );
    }
    if let Some((object, sealed)) = after.zip(new) {
        let uid = object.meta().uid;
        sum.add(
            DigestTag::SEALED,
            &[uid.as_str().as_bytes(), sealed.key_id.as_bytes(), &sealed.nonce, &sealed.ciphertext],
        );
    }
}

impl Cluster {
    /// Digest of the whole state, in constant time.
    pub fn digest(&self) -> Digest {
        let mut digest = self.digest_sum;
        digest.merge(self.idempotency_cache.digests.at_version(self.info.map_or(0, |info| info.version)));
        digest.add(DigestTag::OTHER_STATE, &[&record::encode_other_state(self)]);
        if self.audit.head_link != crate::history::Link::default() {
            digest.add(DigestTag::AUDIT, &[&self.audit.base_link.0, &self.audit.head_link.0]);
        }
        digest
    }

    /// Computes the sum over all objects from scratch.
    pub(crate) fn recompute_digest(&self) -> Digest {
        let mut sum = Digest::default();
        for object in self.objects() {
            let object = object.to_ref();
            add_object(&mut sum, object, &object.encode_body());
            replace_sealed_value(&mut sum, None, Some(object));
        }
        for (host, pools) in &self.storage.pools_on_hosts {
            sum.add(DigestTag::POOLS_ON_HOST, &[&record::encode_pools_on_host(*host, pools)]);
        }
        for proposal in &self.move_proposals {
            sum.add(DigestTag::PROPOSAL, &[&record::encode_proposal(proposal)]);
        }
        for (network, next) in &self.next_addresses {
            sum.add(DigestTag::NEXT_ADDRESS, &[network.0.as_str().as_bytes(), &next.octets()]);
        }
        for (member, head) in &self.access_log_heads {
            add_access_log_head(&mut sum, member, *head);
        }
        for ((host, _), placement) in &self.orphan_placements {
            sum.add(DigestTag::ORPHAN_PLACEMENT, &[&record::encode_orphan_placement(*host, placement)]);
        }
        sum
    }
}

/// Digest at a point of the log that all members pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Taken after the first entry that brought the revision to this many times [`Checkpoint::REVISION_INTERVAL`].
    pub number: u64,
    /// Revision after that entry.
    pub revision: berth_model::Revision,
    pub digest: Digest,
}

impl Checkpoint {
    /// Revisions between two checkpoints.
    pub const REVISION_INTERVAL: u64 = 1000;
    /// Number of checkpoints that are kept. Members that are seconds apart still have some in common.
    pub const MAX_CHECKPOINTS: usize = 32;
}

/// Stores a checkpoint if the entry brought the revision past the next one.
pub(crate) fn store_checkpoint(cluster: &mut Cluster, before: berth_model::Revision) {
    let number = cluster.revision.0 / Checkpoint::REVISION_INTERVAL;
    if number > before.0 / Checkpoint::REVISION_INTERVAL {
        let checkpoint = Checkpoint { number, revision: cluster.revision, digest: cluster.digest() };
        cluster.checkpoints.push_back(checkpoint);
        while cluster.checkpoints.len() > Checkpoint::MAX_CHECKPOINTS {
            cluster.checkpoints.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
