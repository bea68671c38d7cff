//! Objects of a snapshot, with one record each.

use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::Arc;

use berth_model as model;
use berth_model::placement;
use serde::{Deserialize, Serialize};

use super::{
    Account, Authority, Host, Image, InstanceType, LogHead, Network, Preference, Project, Proposal, RecordError,
    RememberedRequest, RequestId, Role, Secret, StoredForm, Token, VERSION, Vm, encode_record, kind,
};
use crate::cluster::Cluster;
use crate::record::network::{append_link, split_link};
use crate::record::storage;
use crate::requests::AnsweredRequest;

/// Last record of a snapshot, with the number of records between the first one and this one.
#[derive(Debug, Serialize, Deserialize)]
struct SnapshotEnd {
    records: u64,
}

/// Writes the objects of a snapshot, and returns the number of records.
pub(in crate::record) fn write_objects(cluster: &Cluster, out: &mut dyn Write) -> Result<u64, RecordError> {
    let mut records = 0;
    let mut put = |record: Result<Vec<u8>, RecordError>| -> Result<(), RecordError> {
        out.write_all(&record?)?;
        records += 1;
        Ok(())
    };
    // Networks come before VMs, whose NICs take addresses from them.
    for (uid, network) in &cluster.networks {
        let next = cluster.next_addresses.get(uid).copied();
        let living = (model::network::Network::clone(network), next);
        let record = super::to_postcard(&<(Network, Option<Ipv4Addr>)>::to_stored(living));
        let body = append_link(record, network.spec.link.clone());
        put(berth_frame::encode(kind::SNAPSHOT_NETWORK, VERSION, &body).map_err(RecordError::from))?;
    }
    for vm in cluster.vms.values() {
        put(encode_record::<Vm, _>(kind::SNAPSHOT_VM, model::vm::Vm::clone(vm)))?;
    }
    for host in cluster.hosts.values() {
        put(encode_record::<Host, _>(kind::SNAPSHOT_HOST, model::host::Host::clone(host)))?;
    }
    for image in cluster.images.values() {
        put(encode_record::<Image, _>(kind::SNAPSHOT_IMAGE, model::image::Image::clone(image)))?;
    }
    for instance_type in cluster.instance_types.values() {
        let living = model::instancetype::InstanceType::clone(instance_type);
        put(encode_record::<InstanceType, _>(kind::SNAPSHOT_INSTANCE_TYPE, living))?;
    }
    for preference in cluster.preferences.values() {
        let living = model::instancetype::Preference::clone(preference);
        put(encode_record::<Preference, _>(kind::SNAPSHOT_PREFERENCE, living))?;
    }
    for project in cluster.projects.values() {
        put(encode_record::<Project, _>(kind::SNAPSHOT_PROJECT, model::project::Project::clone(project)))?;
    }
    for account in cluster.accounts.values() {
        put(encode_record::<Account, _>(kind::SNAPSHOT_ACCOUNT, model::access::Account::clone(account)))?;
    }
    for role in cluster.roles.values() {
        put(encode_record::<Role, _>(kind::SNAPSHOT_ROLE, model::access::Role::clone(role)))?;
    }
    for token in cluster.tokens.values() {
        put(encode_record::<Token, _>(kind::SNAPSHOT_TOKEN, model::credential::Token::clone(token)))?;
    }
    if let Some(authority) = &cluster.authority {
        put(encode_record::<Authority, _>(kind::SNAPSHOT_AUTHORITY, model::credential::Authority::clone(authority)))?;
    }
    for (member, head) in &cluster.access_log_heads {
        put(encode_record::<(String, LogHead), _>(kind::SNAPSHOT_ACCESS_LOG, (member.clone(), *head)))?;
    }
    for secret in cluster.secrets.values() {
        put(encode_record::<Secret, _>(kind::SNAPSHOT_SECRET, model::secret::Secret::clone(secret)))?;
    }
    for volume in cluster.volumes.values() {
        let body = storage::encode_volume(model::volume::Volume::clone(volume));
        put(berth_frame::encode(kind::SNAPSHOT_VOLUME, VERSION, &body).map_err(Into::into))?;
    }
    for proposal in &cluster.move_proposals {
        put(encode_record::<Proposal, _>(kind::SNAPSHOT_PROPOSAL, placement::Proposal::clone(proposal)))?;
    }
    for (id, held) in cluster.idempotency_cache.iter() {
        put(encode_record::<(RequestId, RememberedRequest), _>(kind::SNAPSHOT_REQUEST, (id, held.clone())))?;
    }
    Ok(records)
}

pub(in crate::record) fn decode_snapshot_end(body: &[u8]) -> Result<u64, RecordError> {
    let end: SnapshotEnd = berth_frame::decode_body(kind::SNAPSHOT_END, body)?;
    Ok(end.records)
}

pub(in crate::record) fn encode_snapshot_end(records: u64) -> Result<Vec<u8>, RecordError> {
    Ok(berth_frame::encode_value(kind::SNAPSHOT_END, VERSION, &SnapshotEnd { records })?)
}

/// Inserts one object of a snapshot. Its revision does not change.
pub(in crate::record) fn insert_object(
    cluster: &mut Cluster,
    record_kind: u16,
    body: &[u8],
) -> Result<(), RecordError> {
    match record_kind {
        kind::SNAPSHOT_VM => {
            let vm: model::vm::Vm = berth_frame::decode_body::<Vm>(record_kind, body)?.into_model();
            cluster.index_vm(None, Some(&vm));
            cluster.vms.insert(vm.uid(), Arc::new(vm));
        }
        kind::SNAPSHOT_NETWORK => {
            let (stored, link) = split_link::<(Network, Option<Ipv4Addr>)>(body)?;
            let (mut network, next): (model::network::Network, Option<Ipv4Addr>) = stored.into_model();
            network.spec.link = link;
            cluster.index_network(&network);
            if let Some(next) = next {
                cluster.next_addresses.insert(network.uid(), next);
            }
            cluster.networks.insert(network.uid(), Arc::new(network));
        }
        kind::SNAPSHOT_HOST => {
            let host: model::host::Host = berth_frame::decode_body::<Host>(record_kind, body)?.into_model();
            cluster.index_host(None, Some(&host));
            cluster.hosts.insert(host.uid(), Arc::new(host));
        }
        kind::SNAPSHOT_IMAGE => {
            let image: model::image::Image = berth_frame::decode_body::<Image>(record_kind, body)?.into_model();
            cluster.images.insert(image.meta.name.clone(), Arc::new(image));
        }
        kind::SNAPSHOT_INSTANCE_TYPE => {
            let living: model::instancetype::InstanceType =
                berth_frame::decode_body::<InstanceType>(record_kind, body)?.into_model();
            cluster.instance_types.insert(living.meta.name.clone(), Arc::new(living));
        }
        kind::SNAPSHOT_PREFERENCE => {
            let living: model::instancetype::Preference =
                berth_frame::decode_body::<Preference>(record_kind, body)?.into_model();
            cluster.preferences.insert(living.meta.name.clone(), Arc::new(living));
        }
        kind::SNAPSHOT_PROJECT => {
            let living: model::project::Project = berth_frame::decode_body::<Project>(record_kind, body)?.into_model();
            cluster.projects.insert(living.meta.name.clone(), Arc::new(living));
        }
        kind::SNAPSHOT_ACCOUNT => {
            let living: model::access::Account = berth_frame::decode_body::<Account>(record_kind, body)?.into_model();
            cluster.accounts.insert(living.meta.name.clone(), Arc::new(living));
        }
        kind::SNAPSHOT_ROLE => {
            let living: model::access::Role = berth_frame::decode_body::<Role>(record_kind, body)?.into_model();
            cluster.roles.insert(living.meta.name.clone(), Arc::new(living));
        }
        kind::SNAPSHOT_TOKEN => {
            let living: model::credential::Token = berth_frame::decode_body::<Token>(record_kind, body)?.into_model();
            cluster.tokens.insert(living.meta.name.clone(), Arc::new(living));
        }
        kind::SNAPSHOT_AUTHORITY => {
            let living: model::credential::Authority =
                berth_frame::decode_body::<Authority>(record_kind, body)?.into_model();
            cluster.authority = Some(Arc::new(living));
        }
        kind::SNAPSHOT_ACCESS_LOG => {
            let (member, head): (String, model::credential::AccessLogHead) =
                berth_frame::decode_body::<(String, LogHead)>(record_kind, body)?.into_model();
            cluster.access_log_heads.insert(member, head);
        }
        kind::SNAPSHOT_SECRET => {
            let living: model::secret::Secret = berth_frame::decode_body::<Secret>(record_kind, body)?.into_model();
            let key = (living.meta.project.clone(), living.meta.name.clone());
            cluster.secrets.insert(key, Arc::new(living));
        }
        kind::SNAPSHOT_VOLUME => {
            let living = storage::decode_volume(body)?;
            cluster.index_volume(None, Some(&living));
            cluster.volumes.insert(living.uid(), Arc::new(living));
        }
        kind::SNAPSHOT_PROPOSAL => {
            let living: placement::Proposal = berth_frame::decode_body::<Proposal>(record_kind, body)?.into_model();
            cluster.move_proposals.push_back(Arc::new(living));
        }
        kind::SNAPSHOT_REQUEST => {
            let (id, held): (RequestId, AnsweredRequest) =
                berth_frame::decode_body::<(RequestId, RememberedRequest)>(record_kind, body)?.into_model();
            cluster.idempotency_cache.restore_entry(id, held);
        }
        unknown => return Err(RecordError::UnknownRecord { kind: unknown, version: VERSION }),
    }
    Ok(())
}
