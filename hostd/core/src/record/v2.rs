//! Version 2 of the records that contain a VM: the record of version 1, and the link of each NIC's network.
//!
//! It is written only for VMs in networks that were created at cluster version 2, so release 0.1 can read the ledger until
//! the cluster version is raised.

use std::net::Ipv4Addr;

use berth_model::network::{self as model, InterfaceName};
use berth_model::session::DesiredNic;

use super::stored::{StoredForm, stored_as_is, stored_enum, stored_struct};
use super::{RecordError, v1};
use crate::ledger::{LedgerEntry, LedgerRecord};

pub(super) const VERSION: u16 = 2;

stored_as_is!(InterfaceName);

stored_enum! {
    Transport = model::Transport { Overlay, EncryptedOverlay, Provider(provider: Provider) }
    Addressing = model::Addressing { Range { first: Ipv4Addr, last: Ipv4Addr, gateway: Ipv4Addr }, Dhcp, None }
}

stored_struct! {
    Link = model::Link { mtu: u16, transport: Transport }
    Provider = model::Provider { interface: InterfaceName, vlan: Option<u16>, addressing: Addressing }
}

fn nics_of(record: &mut LedgerRecord) -> &mut [DesiredNic] {
    match record {
        LedgerRecord::Entry(LedgerEntry::Present(vm)) | LedgerRecord::Orphaned(vm) => &mut vm.placed.nics,
        _ => &mut [],
    }
}

/// Encodes a record in the oldest version that can represent it.
pub(super) fn encode(mut record: LedgerRecord) -> Result<Vec<u8>, RecordError> {
    let links: Vec<model::Link> = nics_of(&mut record).iter().map(|nic| nic.network.spec.link.clone()).collect();
    let earlier = v1::encode(record)?;
    if links.iter().all(|link| *link == model::Link::default()) {
        return Ok(earlier);
    }
    let earlier = berth_frame::decode(&earlier)?;
    Ok(berth_frame::encode_value(earlier.header.kind, VERSION, &(earlier.body, Vec::<Link>::to_stored(links)))?)
}

pub(super) fn decode(kind: u16, body: &[u8]) -> Result<LedgerRecord, RecordError> {
    let (earlier, links): (Vec<u8>, Vec<Link>) = berth_frame::decode_body(kind, body)?;
    let mut record = v1::decode(kind, &earlier)?;
    for (nic, link) in nics_of(&mut record).iter_mut().zip(links) {
        nic.network.spec.link = link.into_model();
    }
    Ok(record)
}
