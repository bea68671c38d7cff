//! History: who changed what, and every object at earlier revisions. There is one record for each revision, and at
//! least the last hundred thousand are kept.
//!
//! A record does not contain the object, but the difference that leads from its bytes back to those before the change.
//! An object at an earlier revision is found by going back from the current one. So a small change takes little space,
//! and newer records never need those that were dropped.
//!
//! ```text
//!   now ◀─ record 41 ─ record 40 ─ … ─ record 7        object at 20: now, without 41 … 21
//!          └ open, as written ┘ └ sealed blocks, compressed ┘
//! ```
//!
//! New records are collected in an open block. A full block is compressed and sealed, and all clones and snapshots of
//! the state share it. What is dropped depends only on counts and uncompressed size. So it is the same on every member,
//! whatever library compressed it. Secrets are not in the history: a record shows only that there was user data, and
//! the ID of its key.

mod chain;
mod changes;
mod query;

use std::sync::Arc;

use berth_model::access::{Account, Role};
use berth_model::credential::{Authority, Token};
use berth_model::host::Host;
use berth_model::image::Image;
use berth_model::instancetype::{InstanceType, Preference};
use berth_model::kube::KubeObject;
use berth_model::network::{Network, NetworkObject, NetworkObjectKind};
use berth_model::project::Project;
use berth_model::secret::Secret;
use berth_model::storage::{Job, Pool, Snapshot, StorageClass};
use berth_model::vm::{Vm, VmSpec};
use berth_model::volume::Volume;
use berth_model::{Actor, Meta, Name, RequestId, Revision, Sealed, Timestamp, Uid};
use imbl::Vector;

use crate::cluster::Cluster;
use crate::command::Command;
use crate::digest::{self, DigestTag};
use crate::outcome::{Change, ObjectVersions};
use crate::record::{self, RecordError};

pub use chain::{ChainError, Link, ParseLinkError, VerifiedChain, verify_links};
pub use changes::{VmChange, vm_changes};
pub use query::{HistoryError, ObjectKey, PastObject, Query, StoredObject, list_changes, object_at, verify_chain};

/// Kind of an object in the history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ObjectKind {
    Vm,
    Host,
    Image,
    InstanceType,
    Preference,
    Network,
    Volume,
    Project,
    Account,
    Role,
    Token,
    Authority,
    Secret,
    Pool,
    StorageClass,
    Snapshot,
    Job,
    Kube,
    NetworkObject(NetworkObjectKind),
}

impl ObjectKind {
    /// Whether such objects belong to projects. The others belong to the cluster.
    pub const fn is_in_project(self) -> bool {
        match self {
            Self::Vm | Self::Network | Self::Volume | Self::Secret | Self::Snapshot | Self::Job | Self::Kube => true,
            Self::NetworkObject(kind) => kind.is_in_project(),
            Self::Pool
            | Self::StorageClass
            | Self::Host
            | Self::Image
            | Self::InstanceType
            | Self::Preference
            | Self::Project
            | Self::Account
            | Self::Role
            | Self::Token
            | Self::Authority => false,
        }
    }

    /// Name in output and in queries.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vm => "vm",
            Self::Host => "host",
            Self::Image => "image",
            Self::InstanceType => "instancetype",
            Self::Preference => "preference",
            Self::Network => "network",
            Self::Volume => "volume",
            Self::Project => "project",
            Self::Account => "account",
            Self::Role => "role",
            Self::Token => "token",
            Self::Authority => "authority",
            Self::Secret => "secret",
            Self::Pool => "pool",
            Self::StorageClass => "storageclass",
            Self::Snapshot => "snapshot",
            Self::Job => "job",
            Self::Kube => "kube",
            Self::NetworkObject(kind) => kind.name(),
        }
    }
}

/// Difference that leads from an object back to its previous version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReverseDiff {
    /// Revision of the previous version.
    pub previous_revision: Revision,
    /// Version of the records that defines the layout of the bytes.
    pub record_version: u16,
    /// Number of bytes at the beginning that did not change.
    pub unchanged_prefix_bytes: u32,
    /// Number of bytes at the end that did not change.
    pub unchanged_suffix_bytes: u32,
    /// Previous bytes between them.
    pub replaced_bytes: Vec<u8>,
}

/// One change of one object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeRecord {
    /// Each change has a revision of its own.
    pub revision: Revision,
    /// Entry time of the change.
    pub changed_at: Timestamp,
    pub actor: Actor,
    /// ID of the client's request, if there was one.
    pub request: Option<RequestId>,
    pub command: String,
    pub kind: ObjectKind,
    pub project: Name,
    pub name: Name,
    pub uid: Uid,
    /// Whether the object exists after the change.
    pub exists_after: bool,
    /// None if the object did not exist before.
    pub reverse_diff: Option<ReverseDiff>,
}

/// Sealed block of records. Immutable and shared.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Block {
    pub(crate) record_count: u64,
    pub(crate) first_revision: Revision,
    pub(crate) last_revision: Revision,
    /// Uncompressed size of the records.
    pub(crate) uncompressed_bytes: u64,
    /// The encoded records, compressed with zstd.
    pub(crate) compressed: Vec<u8>,
    /// Link of the last record.
    pub(crate) last_link: Link,
}

impl Block {
    pub(crate) fn unpack(&self) -> Result<Vec<ChangeRecord>, RecordError> {
        let broken =
            |why: String| RecordError::Incomplete(format!("history from revision {}: {why}", self.first_revision));
        let size = usize::try_from(self.uncompressed_bytes).map_err(|error| broken(error.to_string()))?;
        let raw = zstd::bulk::decompress(&self.compressed, size).map_err(|error| broken(error.to_string()))?;
        record::decode_history(&raw)
    }
}

/// The history of the replicated state. Cloning is cheap.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct History {
    pub(crate) blocks: Vector<Arc<Block>>,
    /// Records that are not sealed yet, each encoded separately.
    pub(crate) unsealed_records: Vector<(Revision, Arc<[u8]>)>,
    pub(crate) unsealed_bytes: u64,
    pub(crate) record_count: u64,
    pub(crate) uncompressed_bytes: u64,
    /// All changes after this revision are known.
    pub(crate) complete_after: Revision,
    /// Link of the last record that was dropped.
    pub(crate) base_link: Link,
    /// Link of the last record.
    pub(crate) head_link: Link,
}

/// Level 1 takes a third of the time of the default level, and saves almost as much.
const COMPRESSION_LEVEL: i32 = 1;

impl History {
    /// Minimum number of records, unless they exceed [`History::MAX_BYTES`].
    pub const MIN_RECORDS: u64 = 100_000;
    /// Maximum size of all records before compression.
    pub const MAX_BYTES: u64 = 128 << 20;
    /// Maximum number of records in a block.
    const MAX_BLOCK_RECORDS: usize = 256;
    /// A block is sealed when it reaches this size. Its last record may exceed it.
    const TARGET_BLOCK_BYTES: u64 = 1 << 20;

    /// A history that starts after this revision, and continues the chain at `last_link`.
    pub(crate) fn starting_after(revision: Revision, link: Link) -> Self {
        Self { complete_after: revision, base_link: link, head_link: link, ..Self::default() }
    }

    /// Oldest revision at which objects can still be shown.
    pub fn oldest_revision(&self) -> Revision {
        self.complete_after
    }

    pub fn len(&self) -> u64 {
        self.record_count
    }

    pub fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Uncompressed size in bytes.
    pub fn uncompressed_bytes(&self) -> u64 {
        self.uncompressed_bytes
    }

    /// Memory use in bytes. Less than [`History::uncompressed_bytes`], and different on each member.
    pub fn memory_bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.compressed.len() as u64).sum::<u64>() + self.unsealed_bytes
    }

    pub(crate) fn push(&mut self, record: &ChangeRecord) {
        let encoded: Arc<[u8]> = record::encode_history(record).into();
        let length = encoded.len() as u64;
        self.head_link = self.head_link.next_link(&encoded);
        self.unsealed_records.push_back((record.revision, encoded));
        self.unsealed_bytes += length;
        self.uncompressed_bytes += length;
        self.record_count += 1;
        if self.unsealed_records.len() >= Self::MAX_BLOCK_RECORDS || self.unsealed_bytes >= Self::TARGET_BLOCK_BYTES {
            self.seal_block();
            self.evict_blocks(Self::MIN_RECORDS, Self::MAX_BYTES);
        }
    }

    pub(crate) fn seal_block(&mut self) {
        let (Some((first, _)), Some((last, _))) = (self.unsealed_records.front(), self.unsealed_records.back()) else {
            return;
        };
        let (first, last) = (*first, *last);
        let mut raw = Vec::with_capacity(usize::try_from(self.unsealed_bytes).unwrap_or_default());
        self.unsealed_records.iter().for_each(|(_, encoded)| raw.extend_from_slice(encoded));
        let packed =
            zstd::bulk::compress(&raw, COMPRESSION_LEVEL).expect("compressing from memory to memory cannot fail");
        let records = self.unsealed_records.len() as u64;
        self.blocks.push_back(Arc::new(Block {
            record_count: records,
            first_revision: first,
            last_revision: last,
            uncompressed_bytes: self.unsealed_bytes,
            compressed: packed,
            last_link: self.head_link,
        }));
        self.unsealed_records.clear();
        self.unsealed_bytes = 0;
    }

    /// Drops the oldest blocks beyond these limits. The limit of bytes has priority: then fewer records are kept.
    fn evict_blocks(&mut self, records: u64, bytes: u64) {
        while let Some(oldest) = self.blocks.front() {
            if self.record_count - oldest.record_count < records && self.uncompressed_bytes <= bytes {
                break;
            }
            self.record_count -= oldest.record_count;
            self.uncompressed_bytes -= oldest.uncompressed_bytes;
            self.complete_after = oldest.last_revision;
            self.base_link = oldest.last_link;
            self.blocks.pop_front();
        }
    }
}

/// An object of any kind, borrowed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ObjectRef<'a> {
    Vm(&'a Vm),
    Host(&'a Host),
    Image(&'a Image),
    InstanceType(&'a InstanceType),
    Preference(&'a Preference),
    Network(&'a Network),
    Volume(&'a Volume),
    Project(&'a Project),
    Account(&'a Account),
    Role(&'a Role),
    Token(&'a Token),
    Authority(&'a Authority),
    Secret(&'a Secret),
    Pool(&'a Pool),
    StorageClass(&'a StorageClass),
    Snapshot(&'a Snapshot),
    Job(&'a Job),
    Kube(&'a KubeObject),
    NetworkObject(&'a NetworkObject),
}

impl<'a> ObjectRef<'a> {
    pub(crate) const fn kind(&self) -> ObjectKind {
        match self {
            Self::Vm(_) => ObjectKind::Vm,
            Self::Host(_) => ObjectKind::Host,
            Self::Image(_) => ObjectKind::Image,
            Self::InstanceType(_) => ObjectKind::InstanceType,
            Self::Preference(_) => ObjectKind::Preference,
            Self::Network(_) => ObjectKind::Network,
            Self::Volume(_) => ObjectKind::Volume,
            Self::Project(_) => ObjectKind::Project,
            Self::Account(_) => ObjectKind::Account,
            Self::Role(_) => ObjectKind::Role,
            Self::Token(_) => ObjectKind::Token,
            Self::Authority(_) => ObjectKind::Authority,
            Self::Secret(_) => ObjectKind::Secret,
            Self::Pool(_) => ObjectKind::Pool,
            Self::StorageClass(_) => ObjectKind::StorageClass,
            Self::Snapshot(_) => ObjectKind::Snapshot,
            Self::Job(_) => ObjectKind::Job,
            Self::Kube(_) => ObjectKind::Kube,
            Self::NetworkObject(object) => ObjectKind::NetworkObject(object.spec.kind()),
        }
    }

    pub(crate) const fn digest_tag(&self) -> DigestTag {
        match self {
            Self::Vm(_) => DigestTag::Vm,
            Self::Host(_) => DigestTag::Host,
            Self::Image(_) => DigestTag::Image,
            Self::InstanceType(_) => DigestTag::InstanceType,
            Self::Preference(_) => DigestTag::Preference,
            Self::Network(_) => DigestTag::Network,
            Self::Volume(_) => DigestTag::Volume,
            Self::Project(_) => DigestTag::Project,
            Self::Account(_) => DigestTag::Account,
            Self::Role(_) => DigestTag::Role,
            Self::Token(_) => DigestTag::Token,
            Self::Authority(_) => DigestTag::Authority,
            Self::Secret(_) => DigestTag::Secret,
            Self::Pool(_) => DigestTag::Pool,
            Self::StorageClass(_) => DigestTag::StorageClass,
            Self::Snapshot(_) => DigestTag::Snapshot,
            Self::Job(_) => DigestTag::Job,
            Self::Kube(_) => DigestTag::KubeObject,
            Self::NetworkObject(_) => DigestTag::NetworkObject,
        }
    }

    pub(crate) const fn meta(&self) -> &'a Meta {
        match self {
            Self::Vm(vm) => &vm.meta,
            Self::Host(host) => &host.meta,
            Self::Image(image) => &image.meta,
            Self::InstanceType(instance_type) => &instance_type.meta,
            Self::Preference(preference) => &preference.meta,
            Self::Network(network) => &network.meta,
            Self::Volume(volume) => &volume.meta,
            Self::Project(project) => &project.meta,
            Self::Account(account) => &account.meta,
            Self::Role(role) => &role.meta,
            Self::Token(token) => &token.meta,
            Self::Authority(authority) => &authority.meta,
            Self::Secret(secret) => &secret.meta,
            Self::Pool(pool) => &pool.meta,
            Self::StorageClass(class) => &class.meta,
            Self::Snapshot(snapshot) => &snapshot.meta,
            Self::Job(job) => &job.meta,
            Self::Kube(object) => &object.meta,
            Self::NetworkObject(object) => &object.meta,
        }
    }

    pub(crate) fn sealed_value(&self) -> Option<&'a Sealed> {
        match self {
            Self::Vm(vm) => vm.spec.user_data.as_ref(),
            Self::Authority(authority) => authority.issuer.as_ref().map(|issuer| &issuer.key),
            Self::Secret(secret) => Some(&secret.data),
            Self::Kube(object) => Some(&object.body),
            Self::Host(_)
            | Self::Image(_)
            | Self::InstanceType(_)
            | Self::Preference(_)
            | Self::Network(_)
            | Self::Volume(_)
            | Self::Project(_)
            | Self::Account(_)
            | Self::Role(_)
            | Self::Pool(_)
            | Self::StorageClass(_)
            | Self::Snapshot(_)
            | Self::Job(_)
            | Self::NetworkObject(_)
            | Self::Token(_) => None,
        }
    }

    /// Encoded object without its revision and its secret, so that two versions differ in few bytes.
    pub(crate) fn encode_body(&self) -> Vec<u8> {
        match self {
            Self::Vm(vm) => record::encode_vm(without_secret_or_revision(vm)),
            Self::Host(host) => record::encode_host(Host { meta: without_revision(&host.meta), ..Host::clone(host) }),
            Self::Image(image) => record::encode_image(Image { meta: without_revision(&image.meta), spec: image.spec }),
            Self::InstanceType(held) => {
                record::encode_instance_type(InstanceType { meta: without_revision(&held.meta), spec: held.spec })
            }
            Self::Preference(held) => {
                record::encode_preference(Preference { meta: without_revision(&held.meta), spec: held.spec })
            }
            Self::Network(held) => {
                record::encode_network(Network { meta: without_revision(&held.meta), ..Network::clone(held) })
            }
            Self::Volume(held) => {
                record::encode_volume(Volume { meta: without_revision(&held.meta), ..Volume::clone(held) })
            }
            Self::Project(held) => {
                record::encode_project(Project { meta: without_revision(&held.meta), quota: held.quota.clone() })
            }
            Self::Account(held) => {
                record::encode_account(Account { meta: without_revision(&held.meta), grants: held.grants.clone() })
            }
            Self::Role(held) => {
                record::encode_role(Role { meta: without_revision(&held.meta), rights: held.rights.clone() })
            }
            Self::Token(held) => {
                record::encode_token(Token { meta: without_revision(&held.meta), ..Token::clone(held) })
            }
            Self::Pool(pool) => record::encode_pool(Pool { meta: without_revision(&pool.meta), ..Pool::clone(pool) }),
            Self::StorageClass(class) => {
                record::encode_class(StorageClass { meta: without_revision(&class.meta), ..StorageClass::clone(class) })
            }
            Self::Snapshot(snapshot) => record::encode_disk_snapshot(Snapshot {
                meta: without_revision(&snapshot.meta),
                ..Snapshot::clone(snapshot)
            }),
            Self::Job(job) => record::encode_job(Job { meta: without_revision(&job.meta), ..Job::clone(job) }),
            Self::NetworkObject(object) => record::encode_network_object(NetworkObject {
                meta: without_revision(&object.meta),
                ..NetworkObject::clone(object)
            }),
            Self::Kube(object) => record::encode_kube_object(KubeObject {
                meta: without_revision(&object.meta),
                kind: object.kind,
                name: object.name.clone(),
                owner_uids: object.owner_uids.clone(),
                author: object.author.clone(),
                progress: object.progress.clone(),
                body: redact_sealed(&object.body),
            }),
            Self::Secret(held) => record::encode_secret(Secret {
                meta: without_revision(&held.meta),
                size: held.size,
                data: redact_sealed(&held.data),
            }),
            Self::Authority(held) => {
                let mut bare = Authority { meta: without_revision(&held.meta), ..Authority::clone(held) };
                let keys = bare.issuer.iter_mut().map(|issuer| &mut issuer.key);
                for key in keys.chain(bare.sealing.iter_mut().filter_map(|sealing| sealing.wrapped.as_mut())) {
                    *key = redact_sealed(key);
                }
                record::encode_authority(bare)
            }
        }
    }
}

fn without_revision(meta: &Meta) -> Meta {
    Meta { revision: Revision::default(), ..meta.clone() }
}

/// Shows only that there is a secret, and the ID of its key.
fn redact_sealed(sealed: &Sealed) -> Sealed {
    Sealed { key_id: sealed.key_id.clone(), nonce: Vec::new(), ciphertext: Vec::new() }
}

fn without_secret_or_revision(vm: &Vm) -> Vm {
    let Vm { meta, spec, restart_count, power, plug_count, detaching: releasing, nics, assignment, unplaced, observed } =
        vm;
    let VmSpec {
        instance_type,
        preference,
        cpus,
        memory,
        performance,
        tuning,
        guest,
        devices,
        nics: asked,
        dns,
        rules,
        image,
        disk_size,
        disks,
        run,
        grace,
        user_data,
    } = spec;
    Vm {
        meta: without_revision(meta),
        spec: VmSpec {
            instance_type: instance_type.clone(),
            preference: preference.clone(),
            cpus: *cpus,
            memory: *memory,
            performance: *performance,
            tuning: *tuning,
            guest: guest.clone(),
            devices: devices.clone(),
            nics: asked.clone(),
            dns: dns.clone(),
            rules: rules.clone(),
            image: image.clone(),
            disk_size: *disk_size,
            disks: disks.clone(),
            run: *run,
            grace: *grace,
            user_data: user_data.as_ref().map(redact_sealed),
        },
        restart_count: *restart_count,
        power: *power,
        nics: nics.clone(),
        plug_count: *plug_count,
        detaching: releasing.clone(),
        assignment: assignment.clone(),
        unplaced: unplaced.clone(),
        observed: observed.clone(),
    }
}

pub(crate) fn before_and_after(object: &ObjectVersions) -> (Option<ObjectRef<'_>>, Option<ObjectRef<'_>>) {
    match object {
        ObjectVersions::Vm { before, after } => {
            (before.as_deref().map(ObjectRef::Vm), after.as_deref().map(ObjectRef::Vm))
        }
        ObjectVersions::Host { before, after } => {
            (before.as_deref().map(ObjectRef::Host), after.as_deref().map(ObjectRef::Host))
        }
        ObjectVersions::Image { before, after } => {
            (before.as_deref().map(ObjectRef::Image), after.as_deref().map(ObjectRef::Image))
        }
        ObjectVersions::Preference { before, after } => {
            (before.as_deref().map(ObjectRef::Preference), after.as_deref().map(ObjectRef::Preference))
        }
        ObjectVersions::Network { before, after } => {
            (before.as_deref().map(ObjectRef::Network), after.as_deref().map(ObjectRef::Network))
        }
        ObjectVersions::Volume { before, after } => {
            (before.as_deref().map(ObjectRef::Volume), after.as_deref().map(ObjectRef::Volume))
        }
        ObjectVersions::Project { before, after } => {
            (before.as_deref().map(ObjectRef::Project), after.as_deref().map(ObjectRef::Project))
        }
        ObjectVersions::Account { before, after } => {
            (before.as_deref().map(ObjectRef::Account), after.as_deref().map(ObjectRef::Account))
        }
        ObjectVersions::Role { before, after } => {
            (before.as_deref().map(ObjectRef::Role), after.as_deref().map(ObjectRef::Role))
        }
        ObjectVersions::Token { before, after } => {
            (before.as_deref().map(ObjectRef::Token), after.as_deref().map(ObjectRef::Token))
        }
        ObjectVersions::Pool { before, after } => {
            (before.as_deref().map(ObjectRef::Pool), after.as_deref().map(ObjectRef::Pool))
        }
        ObjectVersions::StorageClass { before, after } => {
            (before.as_deref().map(ObjectRef::StorageClass), after.as_deref().map(ObjectRef::StorageClass))
        }
        ObjectVersions::Snapshot { before, after } => {
            (before.as_deref().map(ObjectRef::Snapshot), after.as_deref().map(ObjectRef::Snapshot))
        }
        ObjectVersions::Job { before, after } => {
            (before.as_deref().map(ObjectRef::Job), after.as_deref().map(ObjectRef::Job))
        }
        ObjectVersions::NetworkObject { before, after } => {
            (before.as_deref().map(ObjectRef::NetworkObject), after.as_deref().map(ObjectRef::NetworkObject))
        }
        ObjectVersions::Kube { before, after } => {
            (before.as_deref().map(ObjectRef::Kube), after.as_deref().map(ObjectRef::Kube))
        }
        ObjectVersions::Secret { before, after } => {
            (before.as_deref().map(ObjectRef::Secret), after.as_deref().map(ObjectRef::Secret))
        }
        ObjectVersions::Authority { before, after } => {
            (before.as_deref().map(ObjectRef::Authority), after.as_deref().map(ObjectRef::Authority))
        }
        ObjectVersions::InstanceType { before, after } => {
            (before.as_deref().map(ObjectRef::InstanceType), after.as_deref().map(ObjectRef::InstanceType))
        }
    }
}

/// Updates everything that depends on changed objects: the digest, the usage of projects, and the history.
pub(crate) fn update_derived_state(cluster: &mut Cluster, command: &Command, at: Timestamp, changes: &[Change]) {
    for change in changes {
        let (before, after) = before_and_after(&change.object);
        let (old, new) = (before.map(|held| held.encode_body()), after.map(|held| held.encode_body()));
        if let (Some(held), Some(body)) = (&before, &old) {
            digest::remove_object(&mut cluster.digest_sum, held, body);
        }
        if let (Some(held), Some(body)) = (&after, &new) {
            digest::add_object(&mut cluster.digest_sum, held, body);
        }
        digest::replace_sealed_value(&mut cluster.digest_sum, before.as_ref(), after.as_ref());
        cluster.update_usage(before.as_ref(), after.as_ref());
        let Some(held) = after.or(before) else { continue };
        let undo = before
            .zip(old)
            .map(|(held, old)| diff_to_previous(held.meta().revision, &old, new.as_deref().unwrap_or(&[])));
        let meta = held.meta();
        cluster.history.push(&ChangeRecord {
            revision: change.revision,
            changed_at: at,
            actor: command.actor.clone(),
            request: command.request.map(|(id, _)| id),
            command: command.body.name().to_owned(),
            kind: held.kind(),
            project: meta.project.clone(),
            name: meta.name.clone(),
            uid: meta.uid,
            exists_after: after.is_some(),
            reverse_diff: undo,
        });
    }
}

/// Difference from `new` back to `old`: everything between their common beginning and their common end.
fn diff_to_previous(revision: Revision, old: &[u8], new: &[u8]) -> ReverseDiff {
    let front = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let back = old[front..].iter().rev().zip(new[front..].iter().rev()).take_while(|(a, b)| a == b).count();
    let length = |bytes: usize| u32::try_from(bytes).expect("a log entry, and so an object, is far below 4 GiB");
    ReverseDiff {
        previous_revision: revision,
        record_version: record::HISTORY_RECORD_VERSION,
        unchanged_prefix_bytes: length(front),
        unchanged_suffix_bytes: length(back),
        replaced_bytes: old[front..old.len() - back].to_vec(),
    }
}

impl ReverseDiff {
    /// Returns the previous bytes, given the current ones.
    fn apply_to(&self, new: &[u8]) -> Option<Vec<u8>> {
        let (front, back) = (self.unchanged_prefix_bytes as usize, self.unchanged_suffix_bytes as usize);
        let head = new.get(..front)?;
        let tail = new.get(new.len().checked_sub(back).filter(|start| *start >= front)?..)?;
        Some([head, &self.replaced_bytes, tail].concat())
    }
}

#[cfg(test)]
mod tests;
