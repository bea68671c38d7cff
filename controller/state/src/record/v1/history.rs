//! Records of the history, the encoded objects that they refer to, and the bytes for the digest.

use berth_model::{HostUid, Name, RequestId, Revision, Timestamp, Uid};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{
    Account, Actor, Authority, Host, Image, Info, InstanceType, Network, PlacedVm, Preference, Project, Proposal,
    RecordError, RememberedRequest, Role, Secret, StoredForm, Token, Vm, stored_enum, stored_struct,
};
use crate::cluster::Cluster;
use crate::history::{self, StoredObject};
use crate::record::{network, storage};
use crate::requests;
use berth_model as model;

stored_enum! {
    ObjectKind = history::ObjectKind {
        Vm, Host, Image, InstanceType, Preference, Volume, Network, Project, Account, Role, Token, Authority, Secret,
        // Only since cluster version 2.
        Pool, StorageClass, Snapshot, Job, Kube, NetworkObject(kind: network::Kind),
    }
}

stored_struct! {
    Undo = history::ReverseDiff { previous_revision: Revision, record_version: u16, unchanged_prefix_bytes: u32, unchanged_suffix_bytes: u32, replaced_bytes: Vec<u8> }
    Record = history::ChangeRecord {
        revision: Revision,
        changed_at: Timestamp,
        actor: Actor,
        request: Option<RequestId>,
        command: String,
        kind: ObjectKind,
        project: Name,
        name: Name,
        uid: Uid,
        exists_after: bool,
        reverse_diff: Option<Undo>,
    }
}

/// Everything in the state except objects and requests, for the digest.
#[derive(Debug, Serialize, Deserialize)]
struct OtherState {
    info: Option<Info>,
    revision: Revision,
    last_at: Timestamp,
    request_horizon: Timestamp,
    next_request: u64,
    next_network: u32,
    reserved: Vec<IpNet>,
    history_head: [u8; 32],
}

pub(in crate::record) fn to_postcard<T: Serialize>(value: &T) -> Vec<u8> {
    // The bytes are short-lived, and most objects are smaller than this.
    postcard::to_extend(value, Vec::with_capacity(1024)).expect("encoding these values into memory cannot fail")
}

pub(in crate::record) fn encode_history(record: &history::ChangeRecord) -> Vec<u8> {
    to_postcard(&Record::to_stored(record.clone()))
}

pub(in crate::record) fn decode_history(mut bytes: &[u8]) -> Result<Vec<history::ChangeRecord>, RecordError> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let (record, rest) = postcard::take_from_bytes::<Record>(bytes)
            .map_err(|error| RecordError::Incomplete(format!("cannot read a history record: {error}")))?;
        records.push(record.into_model());
        bytes = rest;
    }
    Ok(records)
}

pub(in crate::record) fn encode_vm(vm: model::vm::Vm) -> Vec<u8> {
    to_postcard(&Vm::to_stored(vm))
}

pub(in crate::record) fn encode_host(host: model::host::Host) -> Vec<u8> {
    to_postcard(&Host::to_stored(host))
}

pub(in crate::record) fn encode_image(image: model::image::Image) -> Vec<u8> {
    to_postcard(&Image::to_stored(image))
}

pub(in crate::record) fn encode_instance_type(held: model::instancetype::InstanceType) -> Vec<u8> {
    to_postcard(&InstanceType::to_stored(held))
}

pub(in crate::record) fn encode_preference(held: model::instancetype::Preference) -> Vec<u8> {
    to_postcard(&Preference::to_stored(held))
}

pub(in crate::record) fn encode_network(held: model::network::Network) -> Vec<u8> {
    let link = held.spec.link.clone();
    network::append_link(to_postcard(&Network::to_stored(held)), link)
}

pub(in crate::record) fn encode_project(held: model::project::Project) -> Vec<u8> {
    to_postcard(&Project::to_stored(held))
}

pub(in crate::record) fn encode_account(held: model::access::Account) -> Vec<u8> {
    to_postcard(&Account::to_stored(held))
}

pub(in crate::record) fn encode_role(held: model::access::Role) -> Vec<u8> {
    to_postcard(&Role::to_stored(held))
}

pub(in crate::record) fn encode_token(held: model::credential::Token) -> Vec<u8> {
    to_postcard(&Token::to_stored(held))
}

pub(in crate::record) fn encode_authority(held: model::credential::Authority) -> Vec<u8> {
    to_postcard(&Authority::to_stored(held))
}

pub(in crate::record) fn encode_secret(held: model::secret::Secret) -> Vec<u8> {
    to_postcard(&Secret::to_stored(held))
}

pub(in crate::record) fn encode_proposal(held: &model::placement::Proposal) -> Vec<u8> {
    to_postcard(&Proposal::to_stored(held.clone()))
}

pub(in crate::record) fn decode_body(kind: history::ObjectKind, body: &[u8]) -> Result<StoredObject, RecordError> {
    fn read<'a, F: StoredForm<M> + Deserialize<'a>, M>(body: &'a [u8]) -> Result<Box<M>, RecordError> {
        let frozen: F = postcard::from_bytes(body)
            .map_err(|error| RecordError::Incomplete(format!("cannot read an object in the history: {error}")))?;
        Ok(Box::new(frozen.into_model()))
    }
    Ok(match kind {
        history::ObjectKind::Vm => StoredObject::Vm(read::<Vm, _>(body)?),
        history::ObjectKind::Host => StoredObject::Host(read::<Host, _>(body)?),
        history::ObjectKind::Image => StoredObject::Image(read::<Image, _>(body)?),
        history::ObjectKind::Network => {
            let (stored, link) = network::split_link::<Network>(body)?;
            let mut network: Box<model::network::Network> = stored.into_model();
            network.spec.link = link;
            StoredObject::Network(network)
        }
        history::ObjectKind::NetworkObject(_) => StoredObject::NetworkObject(read::<network::Object, _>(body)?),
        history::ObjectKind::Preference => StoredObject::Preference(read::<Preference, _>(body)?),
        history::ObjectKind::Volume => StoredObject::Volume(Box::new(storage::decode_volume(body)?)),
        history::ObjectKind::Pool => StoredObject::Pool(read::<storage::Pool, _>(body)?),
        history::ObjectKind::StorageClass => StoredObject::StorageClass(read::<storage::StorageClass, _>(body)?),
        history::ObjectKind::Snapshot => StoredObject::Snapshot(Box::new(storage::decode_disk_snapshot(body)?)),
        history::ObjectKind::Job => StoredObject::Job(read::<storage::Job, _>(body)?),
        history::ObjectKind::Kube => {
            return Err(RecordError::Incomplete("the history does not keep the bodies of Kubernetes objects".into()));
        }
        history::ObjectKind::Project => StoredObject::Project(read::<Project, _>(body)?),
        history::ObjectKind::Account => StoredObject::Account(read::<Account, _>(body)?),
        history::ObjectKind::Role => StoredObject::Role(read::<Role, _>(body)?),
        history::ObjectKind::Token => StoredObject::Token(read::<Token, _>(body)?),
        history::ObjectKind::Authority => StoredObject::Authority(read::<Authority, _>(body)?),
        history::ObjectKind::Secret => StoredObject::Secret(read::<Secret, _>(body)?),
        history::ObjectKind::InstanceType => StoredObject::InstanceType(read::<InstanceType, _>(body)?),
    })
}

pub(in crate::record) fn encode_orphan_placement(host: HostUid, held: &model::session::PlacedVm) -> Vec<u8> {
    to_postcard(&(host, PlacedVm::to_stored(held.clone())))
}

pub(in crate::record) fn decode_orphan_placement(
    body: &[u8],
) -> Result<(HostUid, model::session::PlacedVm), RecordError> {
    let (host, frozen): (HostUid, PlacedVm) = postcard::from_bytes(body)
        .map_err(|error| RecordError::Incomplete(format!("cannot read an orphan placement: {error}")))?;
    Ok((host, frozen.into_model()))
}

pub(in crate::record) fn encode_answered_request(id: RequestId, held: &requests::AnsweredRequest) -> Vec<u8> {
    to_postcard(&(id, RememberedRequest::to_stored(held.clone())))
}

pub(in crate::record) fn encode_other_state(cluster: &Cluster) -> Vec<u8> {
    to_postcard(&OtherState {
        info: StoredForm::to_stored(cluster.info),
        revision: cluster.revision,
        last_at: cluster.last_entry_time,
        request_horizon: cluster.idempotency_cache.horizon,
        next_request: cluster.idempotency_cache.next_sequence,
        next_network: cluster.next_network_number,
        reserved: cluster.reserved_subnets.iter().copied().collect(),
        history_head: cluster.history.head_link.0,
    })
}
