//! The XML of a domain as it runs, also while it receives a migration.
//!
//! Libvirt 11.3 answers no query for the XML of such a domain, so every scan would time out. The XML with which this process
//! has prepared the domain takes its place. No other can be needed, because libvirt ends the domain with the process.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use virt::domain::Domain;
use virt::error::Error;

use crate::hung;

/// By the UUIDs of the domains.
static INCOMING: Mutex<BTreeMap<String, Weak<str>>> = Mutex::new(BTreeMap::new());

/// Makes `xml` the XML of the transient domain with this UUID, for as long as the caller keeps it.
pub(crate) fn announce_incoming(uuid: String, xml: &Arc<str>) {
    let mut incoming = INCOMING.lock().unwrap_or_else(PoisonError::into_inner);
    incoming.retain(|_, xml| xml.strong_count() > 0);
    incoming.insert(uuid, Arc::downgrade(xml));
}

pub(crate) fn read(domain: &Domain) -> Result<String, Error> {
    let uuid = domain.get_uuid_string()?;
    let announced = INCOMING.lock().unwrap_or_else(PoisonError::into_inner).get(&uuid).and_then(Weak::upgrade);
    match announced {
        Some(xml) if !domain.is_persistent()? => Ok(xml.to_string()),
        _ => hung::saved_xml_if_busy(domain).map_or_else(|| domain.get_xml_desc(0), Ok),
    }
}
