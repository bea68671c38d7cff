//! Records of the links of networks and of network objects, since cluster version 2. Golden tests fix the bytes.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use berth_model::network::{self as model, InterfaceName};
use berth_model::{Epoch, Generation, HostUid, Name, Uid, VmUid};
use ipnet::IpNet;
use serde::de::DeserializeOwned;

use super::stored::{StoredForm, stored_as_is, stored_enum, stored_struct};
use super::v1::{self, Expect, Meta, Selector, to_postcard};
use super::{RecordError, kind};
use crate::Cluster;

stored_as_is!(InterfaceName);

stored_enum! {
    Transport = model::Transport { Overlay, EncryptedOverlay, Provider(provider: Provider) }
    Addressing = model::Addressing { Range { first: Ipv4Addr, last: Ipv4Addr, gateway: Ipv4Addr }, Dhcp, None }
    Protocol = model::Protocol { Tcp, Udp, Sctp }
    Kind = model::NetworkObjectKind { Policy, LoadBalancer, ExternalAddress, SharedAddress, AddressPool }
    Peer = model::Peer {
        Vms { projects: Option<Selector>, vms: Selector },
        Subnet { subnet: IpNet, except: Vec<IpNet> },
    }
    Spec = model::NetworkObjectSpec {
        Policy(spec: PolicySpec),
        LoadBalancer(spec: LoadBalancerSpec),
        ExternalAddress(spec: ExternalAddressSpec),
        SharedAddress(spec: SharedAddressSpec),
        AddressPool(spec: AddressPoolSpec),
    }
    Command = crate::network_objects::NetworkCommand {
        Create { uid: Uid, project: Name, name: Name, labels: BTreeMap<String, String>, spec: Spec },
        Update { uid: Uid, project: Name, name: Name, spec: Spec, expect: Expect },
        Delete { key: Key, uid: Uid, expect: Expect },
        AllowAddress { uid: Uid, vm: VmUid, mac: [u8; 6], address: IpAddr },
        DisallowAddress { project: Name, vm: VmUid, mac: [u8; 6], address: IpAddr },
        Announce { key: Key, host: Option<HostUid> },
        Observe { key: Key, uid: Uid, observed: Observed },
    }
}

stored_struct! {
    Link = model::Link { mtu: u16, transport: Transport }
    Provider = model::Provider { interface: InterfaceName, vlan: Option<u16>, addressing: Addressing }
    AddressRange = model::AddressRange { first: IpAddr, last: IpAddr }
    PortRange = model::PortRange { protocol: Protocol, first: u16, last: u16 }
    PolicyRule = model::PolicyRule { peers: Vec<Peer>, ports: Vec<PortRange> }
    PolicySpec = model::PolicySpec {
        network: Option<Name>, vms: Selector, ingress: Option<Vec<PolicyRule>>, egress: Option<Vec<PolicyRule>>,
    }
    AddressRequest = model::AddressRequest { pool: Option<Name>, address: Option<IpAddr>, is_ipv6: bool }
    BalancedPort = model::BalancedPort { protocol: Protocol, port: u16, target_port: u16 }
    HealthCheck = model::HealthCheck { port: u16, http_path: Option<String> }
    LoadBalancerSpec = model::LoadBalancerSpec {
        network: Name,
        address: AddressRequest,
        ports: Vec<BalancedPort>,
        vms: Option<Selector>,
        endpoints: Vec<IpAddr>,
        health_check: Option<HealthCheck>,
        preserves_clients: bool,
    }
    ExternalAddressSpec = model::ExternalAddressSpec { network: Name, address: AddressRequest, vm: VmUid }
    SharedAddressSpec = model::SharedAddressSpec { network: Name, address: IpAddr, nics: Vec<(VmUid, [u8; 6])> }
    AddressPoolSpec = model::AddressPoolSpec {
        ranges: Vec<AddressRange>, interface: Option<InterfaceName>, hosts: Selector, projects: Vec<Name>,
    }
    Assignment = model::AddressAssignment {
        pool: Name, address: IpAddr, inner_address: Option<Ipv4Addr>, host: Option<HostUid>, epoch: Epoch,
    }
    Observed = model::ObservedRules {
        generation: Generation, message: String, unhealthy_endpoints: Vec<IpAddr>, holder: Option<[u8; 6]>,
    }
    Key = model::NetworkObjectKey { kind: Kind, project: Name, name: Name }
    Object = model::NetworkObject { meta: Meta, spec: Spec, assignment: Option<Assignment>, observed: Observed }
}

/// Appends the link to a record in the layout of release 0.1, unless it is that of all networks of this release.
pub(super) fn append_link(mut record: Vec<u8>, link: model::Link) -> Vec<u8> {
    if link != model::Link::default() {
        record.extend(to_postcard(&Link::to_stored(link)));
    }
    record
}

/// Reads what [`append_link`] has written.
pub(super) fn split_link<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, model::Link), RecordError> {
    let (record, rest) = postcard::take_from_bytes(bytes)
        .map_err(|error| RecordError::Incomplete(format!("cannot read a network: {error}")))?;
    let link =
        (!rest.is_empty()).then(|| berth_frame::decode_body::<Link>(kind::SNAPSHOT_NETWORK, rest)).transpose()?;
    Ok((record, link.map(Link::into_model).unwrap_or_default()))
}

pub(crate) fn encode_network_object(object: model::NetworkObject) -> Vec<u8> {
    to_postcard(&Object::to_stored(object))
}

/// Writes these objects into a snapshot of the state, after the networks, and returns the number of records.
pub(super) fn write_objects(cluster: &Cluster, out: &mut dyn Write) -> Result<u64, RecordError> {
    for object in cluster.network_objects.values() {
        let body = encode_network_object((**object).clone());
        out.write_all(&berth_frame::encode(kind::SNAPSHOT_NETWORK_OBJECT, v1::VERSION, &body)?)?;
    }
    Ok(cluster.network_objects.len() as u64)
}

pub(super) fn insert_object(cluster: &mut Cluster, body: &[u8]) -> Result<(), RecordError> {
    let object: model::NetworkObject =
        berth_frame::decode_body::<Object>(kind::SNAPSHOT_NETWORK_OBJECT, body)?.into_model();
    cluster.replace_network_object(&object.key(), Some(&Arc::new(object)));
    Ok(())
}
