//! Decides when this host speaks for an outside address, without I/O.
//!
//! A host that hears no controller cannot know that the address was given to another. So each announces its epoch again
//! and again, and the one with the lower epoch is silent for as long as it hears the other.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use berth_model::Epoch;
use berth_model::network::MacAddress;

use super::frames::{NeighbourFrame, announcement, answer};

/// The first announcements follow each other quickly, in case one is lost.
const QUICK_ANNOUNCEMENTS: u32 = 3;
const QUICK_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(5);
/// If the newer host is not heard for so long, it may be gone too, and an old announcer is better than none.
pub(super) const SILENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(super) struct Speaker {
    pub(super) address: IpAddr,
    pub(super) epoch: Epoch,
    pub(super) mac: MacAddress,
    next_announcement: Instant,
    announcements: u32,
    silent_until: Instant,
}

impl Speaker {
    pub(super) const fn new(address: IpAddr, epoch: Epoch, mac: MacAddress, now: Instant) -> Self {
        Self { address, epoch, mac, next_announcement: now, announcements: 0, silent_until: now }
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        now < self.silent_until
    }

    /// The frame to send, if one is due.
    pub(super) fn tick(&mut self, now: Instant) -> Option<Vec<u8>> {
        if self.is_silent(now) || now < self.next_announcement {
            return None;
        }
        self.announcements = self.announcements.saturating_add(1);
        self.next_announcement = now + if self.announcements < QUICK_ANNOUNCEMENTS { QUICK_INTERVAL } else { INTERVAL };
        Some(announcement(self.mac, self.address, Some(self.epoch)))
    }

    /// The frame to send after this one was heard.
    pub(super) fn hear(&mut self, frame: NeighbourFrame, now: Instant) -> Option<Vec<u8>> {
        match frame.epoch.filter(|_| frame.sender == self.address) {
            Some(epoch) if epoch > self.epoch => {
                self.silent_until = now + SILENCE;
                None
            }
            _ if self.is_silent(now) => None,
            // Everybody has just heard the wrong MAC address.
            Some(epoch) if epoch < self.epoch => Some(announcement(self.mac, self.address, Some(self.epoch))),
            _ if frame.requested == Some(self.address) => answer(self.mac, frame),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::frames::parse_neighbour_frame;
    use super::*;

    #[test]
    fn older_announcer_yields_while_it_hears_the_newer() {
        for (address, client) in [("192.0.2.9", "192.0.2.1"), ("2001:db8::9", "2001:db8::1")] {
            let (address, start) = (address.parse().unwrap(), Instant::now());
            let at = |seconds| start + Duration::from_secs(seconds);
            let parse = |frame: Option<Vec<u8>>| parse_neighbour_frame(&frame.unwrap()).unwrap();
            let sender = client.parse().unwrap();
            let request = NeighbourFrame { mac: MacAddress([2; 6]), sender, requested: Some(address), epoch: None };
            let [mut old, mut new] =
                [4, 6].map(|byte| Speaker::new(address, Epoch(byte.into()), MacAddress([byte; 6]), start));

            // Cut off, it goes on for any length of time.
            assert_eq!(parse(old.hear(request, at(3600))).mac, old.mac);
            // Back again, its first announcement is corrected at once, and it hears that.
            let correction = parse(new.hear(parse(old.tick(at(3600))), at(3600)));
            assert_eq!((correction.sender, correction.mac), (address, new.mac));
            assert_eq!(old.hear(correction, at(3600)), None);
            for second in 3601..3700 {
                assert_eq!((old.tick(at(second)), old.hear(request, at(second))), (None, None));
                assert!(new.hear(request, at(second)).is_some());
                if let Some(frame) = new.tick(at(second)) {
                    old.hear(parse(Some(frame)), at(second));
                }
            }
            assert!(old.tick(at(3700) + SILENCE).is_some(), "the newer one is gone");
        }
    }
}
