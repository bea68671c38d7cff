//! Digest of the replicated state, updated with each change. Members compare their digests (invariant: Diverged members
//! stop).
//!
//! Every object, remembered request and orphan placement contributes the SHA-256 hash of its frozen encoding. The
//! digest is the sum of these hashes, in four lanes of 64 bits. So storing and removing cost one hash each, and the
//! order does not matter. Single values (revision, entry time, identity) are hashed when the digest is read. Indices
//! are left out, because they follow from the objects; [`crate::invariants`] checks them. The history contributes only
//! its last link. The frozen encodings make the digest the same in all releases. A new layout of a record may enter the
//! digest only together with a higher cluster version.
//!
//! ```text
//!   digest = Σ H(object) + Σ H(sealed secret) + Σ H(request) + Σ H(orphan placement) + Σ H(proposal)
//!          + Σ H(next address of a network) + Σ H(head of an access log) + Σ H(pools on a host) + H(single values)
//! ```

use std::fmt;

use berth_model::credential::AccessLogHead;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::hash::sha256;
use crate::history::ObjectRef;
use crate::record;

/// Type of a hashed value, so that values of different types never have the same hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DigestTag {
    Vm = 1,
    Host = 2,
    Image = 3,
    InstanceType = 4,
    Sealed = 5,
    Request = 6,
    OtherState = 7,
    OrphanPlacement = 8,
    Preference = 9,
    Proposal = 10,
    Network = 11,
    NextAddress = 12,
    Volume = 13,
    Project = 14,
    Account = 15,
    Role = 16,
    Token = 17,
    Authority = 18,
    AccessLog = 19,
    Secret = 20,
    Pool = 21,
    StorageClass = 22,
    Snapshot = 23,
    Job = 24,
    PoolsOnHost = 25,
    KubeObject = 26,
    NetworkObject = 27,
}

/// Digest of a state, or of a part of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Digest(pub(crate) [u64; 4]);

impl Digest {
    /// Adds a value that consists of these pieces.
    pub(crate) fn add(&mut self, part: DigestTag, pieces: &[&[u8]]) {
        let term = hash_value(part, pieces);
        self.merge(term);
    }

    /// Removes a value that was added as these pieces.
    pub(crate) fn remove(&mut self, part: DigestTag, pieces: &[&[u8]]) {
        for (lane, gone) in self.0.iter_mut().zip(hash_value(part, pieces).0) {
            *lane = lane.wrapping_sub(gone);
        }
    }

    fn merge(&mut self, other: Self) {
        for (lane, more) in self.0.iter_mut().zip(other.0) {
            *lane = lane.wrapping_add(more);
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

/// Hash of one value. Each piece is hashed with its length, so that two lists of pieces never look the same.
fn hash_value(part: DigestTag, pieces: &[&[u8]]) -> Digest {
    Digest::from_bytes(sha256(|hasher| {
        hasher.update(&[part as u8]);
        for piece in pieces {
            hasher.update(&(piece.len() as u64).to_le_bytes());
            hasher.update(piece);
        }
    }))
}

/// Adds an object. Its secret is a separate term, because it is large and rarely changes.
pub(crate) fn add_object(sum: &mut Digest, held: &ObjectRef<'_>, body: &[u8]) {
    sum.add(held.digest_tag(), &[&held.meta().revision.0.to_le_bytes(), body]);
}

pub(crate) fn remove_object(sum: &mut Digest, held: &ObjectRef<'_>, body: &[u8]) {
    sum.remove(held.digest_tag(), &[&held.meta().revision.0.to_le_bytes(), body]);
}

pub(crate) fn add_access_log_head(sum: &mut Digest, member: &str, head: AccessLogHead) {
    sum.add(DigestTag::AccessLog, &[member.as_bytes(), &head.entries.to_le_bytes(), &head.link]);
}

pub(crate) fn remove_access_log_head(sum: &mut Digest, member: &str, head: AccessLogHead) {
    sum.remove(DigestTag::AccessLog, &[member.as_bytes(), &head.entries.to_le_bytes(), &head.link]);
}

/// Updates the digest after the secret of an object changed.
pub(crate) fn replace_sealed_value(sum: &mut Digest, before: Option<&ObjectRef<'_>>, after: Option<&ObjectRef<'_>>) {
    let (old, new) = (before.and_then(ObjectRef::sealed_value), after.and_then(ObjectRef::sealed_value));
    if old == new {
        return;
    }
    if let Some((held, sealed)) = before.zip(old) {
        let uid = held.meta().uid;
        sum.remove(
            DigestTag::Sealed,
            &[uid.as_str().as_bytes(), sealed.key_id.as_bytes(), &sealed.nonce, &sealed.ciphertext],
        );
    }
    if let Some((held, sealed)) = after.zip(new) {
        let uid = held.meta().uid;
        sum.add(
            DigestTag::Sealed,
            &[uid.as_str().as_bytes(), sealed.key_id.as_bytes(), &sealed.nonce, &sealed.ciphertext],
        );
    }
}

impl Cluster {
    /// Digest of the whole state, in constant time.
    pub fn digest(&self) -> Digest {
        let mut digest = self.digest_sum;
        digest.merge(self.idempotency_cache.digest_sum);
        digest.add(DigestTag::OtherState, &[&record::encode_other_state(self)]);
        digest
    }

    /// Computes the sum over all objects from scratch.
    pub(crate) fn recompute_digest(&self) -> Digest {
        let mut sum = Digest::default();
        let vms = self.vms.values().map(|vm| ObjectRef::Vm(vm));
        let hosts = self.hosts.values().map(|host| ObjectRef::Host(host));
        let images = self.images.values().map(|image| ObjectRef::Image(image));
        let types = self.instance_types.values().map(|instance_type| ObjectRef::InstanceType(instance_type));
        let preferences = self.preferences.values().map(|preference| ObjectRef::Preference(preference));
        let networks = self.networks.values().map(|network| ObjectRef::Network(network));
        let networks = networks.chain(self.network_objects.values().map(|object| ObjectRef::NetworkObject(object)));
        let volumes = self.volumes.values().map(|volume| ObjectRef::Volume(volume));
        let projects = self.projects.values().map(|project| ObjectRef::Project(project));
        let accounts = self.accounts.values().map(|account| ObjectRef::Account(account));
        let roles = self.roles.values().map(|role| ObjectRef::Role(role));
        let tokens = self.tokens.values().map(|token| ObjectRef::Token(token));
        let secrets = self.secrets.values().map(|secret| ObjectRef::Secret(secret));
        let authority = self.authority.iter().map(|authority| ObjectRef::Authority(authority));
        let names = images.chain(types).chain(preferences).chain(projects).chain(accounts).chain(roles).chain(tokens);
        let volumes =
            volumes.chain(self.storage.objects()).chain(self.kube.all().map(|object| ObjectRef::Kube(object)));
        for held in vms.chain(hosts).chain(names).chain(networks).chain(volumes).chain(secrets).chain(authority) {
            add_object(&mut sum, &held, &held.encode_body());
            replace_sealed_value(&mut sum, None, Some(&held));
        }
        for (host, pools) in &self.storage.pools_on_hosts {
            sum.add(DigestTag::PoolsOnHost, &[&record::encode_pools_on_host(*host, pools)]);
        }
        for proposal in &self.move_proposals {
            sum.add(DigestTag::Proposal, &[&record::encode_proposal(proposal)]);
        }
        for (network, next) in &self.next_addresses {
            sum.add(DigestTag::NextAddress, &[network.0.as_str().as_bytes(), &next.octets()]);
        }
        for (member, head) in &self.access_log_heads {
            add_access_log_head(&mut sum, member, *head);
        }
        for ((host, _), holding) in &self.orphan_placements {
            sum.add(DigestTag::OrphanPlacement, &[&record::encode_orphan_placement(*host, holding)]);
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
