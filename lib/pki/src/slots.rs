//! Limits the connections whose peers are not authenticated yet, so that one machine cannot use all slots.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Slots for connections, with a limit for each address.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    total_slots: Arc<Semaphore>,
    /// The slots of each IPv4 address or IPv6 subnet that uses some or waits for one.
    slots_by_address: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
    max_per_address: usize,
}

/// A slot, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct SlotPermit {
    _address_permit: OwnedSemaphorePermit,
    _total_permit: OwnedSemaphorePermit,
}

impl ConnectionSlots {
    /// Both limits are at least one.
    pub(crate) fn new(all: usize, max_per_address: usize) -> Self {
        Self {
            total_slots: Arc::new(Semaphore::new(all.max(1))),
            slots_by_address: Mutex::default(),
            max_per_address: max_per_address.max(1),
        }
    }

    /// The slots of this address. An IPv6 /64 subnet counts as one address, because it usually belongs to one machine.
    fn address_slots(&self, address: IpAddr) -> Arc<Semaphore> {
        // A listener for both IP versions shows an IPv4 address as an IPv6 address.
        let owner = match address.to_canonical() {
            IpAddr::V4(address) => IpAddr::V4(address),
            IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        };
        let mut counts = self.slots_by_address.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(places) = counts.get(&owner).and_then(Weak::upgrade) {
            return places;
        }
        // Only when the map would grow, because thousands of hosts may connect at once.
        if counts.len() == counts.capacity() {
            counts.retain(|_, places| places.strong_count() > 0);
            let in_use = counts.len();
            counts.reserve(in_use);
        }
        let places = Arc::new(Semaphore::new(self.max_per_address));
        counts.insert(owner, Arc::downgrade(&places));
        places
    }

    /// Returns a slot if one is free.
    pub(crate) fn try_acquire(&self, address: IpAddr) -> Option<SlotPermit> {
        let own = self.address_slots(address).try_acquire_owned().ok()?;
        Some(SlotPermit {
            _address_permit: own,
            _total_permit: Arc::clone(&self.total_slots).try_acquire_owned().ok()?,
        })
    }

    /// Waits for a free slot. A caller that waits for the limit of its own address does not delay others.
    pub(crate) async fn acquire(&self, address: IpAddr) -> SlotPermit {
        let own = self.address_slots(address).acquire_owned().await.expect("the semaphore is never closed");
        let of_all = Arc::clone(&self.total_slots).acquire_owned().await.expect("the semaphore is never closed");
        SlotPermit { _address_permit: own, _total_permit: of_all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_counted_per_ipv4_address_and_ipv6_subnet() {
        let places = ConnectionSlots::new(100, 1);
        let mut slots = Vec::new();
        let mut is_admitted = |address: &str| {
            let place = places.try_acquire(address.parse().unwrap());
            let got = place.is_some();
            slots.extend(place);
            got
        };
        assert!(
            is_admitted("10.0.0.1")
                && is_admitted("::ffff:10.0.0.2")
                && is_admitted("2001:db8::1")
                && is_admitted("2001:db8:0:1::1")
        );
        assert!(!is_admitted("::ffff:10.0.0.1") && !is_admitted("10.0.0.2") && !is_admitted("2001:db8::2"));
        slots.clear();
        assert!(places.try_acquire("2001:db8::2".parse().unwrap()).is_some());
    }
}
