//! Waits that double with each wrong attempt.
//!
//! Nothing counts against an account as such unless its password was right, so a stranger cannot lock the owner out.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

const MAX_WAIT: Duration = Duration::from_mins(15);
const FORGOTTEN_AFTER: Duration = Duration::from_hours(24);
const MAX_RECORDS: usize = 20_000;

/// Whose attempts are counted together. The names are as the client has sent them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Guesser {
    Address(IpAddr),
    AddressAt(IpAddr, String),
    /// The browsers that have logged in to this account before.
    KnownTo(String),
    /// All others that have its password, and so guess only the second factor.
    WithPasswordOf(String),
}

impl Guesser {
    pub fn stranger(address: IpAddr, account: &str) -> Vec<Self> {
        let address = match address.to_canonical() {
            // One machine can use all addresses of its subnet.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        };
        vec![Self::Address(address), Self::AddressAt(address, account.into())]
    }

    const fn free_attempts(&self) -> u32 {
        // An office may share one address.
        if matches!(self, Self::Address(_)) { 50 } else { 5 }
    }
}

#[derive(Debug, Default)]
pub struct Throttle(HashMap<Guesser, Attempts>);

#[derive(Debug)]
struct Attempts {
    count: u32,
    /// Of the count.
    first_at: Instant,
    last_at: Instant,
}

impl Throttle {
    /// Counts an attempt as wrong before it is checked, so that many at once gain nothing. The error is the time to wait.
    pub fn begin(&mut self, guessers: &[Guesser], now: Instant) -> Result<(), Duration> {
        let wait = |guesser: &Guesser| {
            let attempts = self.0.get(guesser)?;
            let doublings = attempts.count.checked_sub(guesser.free_attempts())?.min(20);
            (attempts.last_at + Duration::from_secs(1 << doublings).min(MAX_WAIT)).checked_duration_since(now)
        };
        if let Some(wait) = guessers.iter().filter_map(wait).max().filter(|wait| !wait.is_zero()) {
            return Err(wait);
        }
        if self.0.len() >= MAX_RECORDS {
            // Invented names must not push out the counts of addresses, nor addresses those that guard a second factor.
            self.0.retain(|guesser, _| !matches!(guesser, Guesser::AddressAt(..)));
            if self.0.len() >= MAX_RECORDS / 2 {
                self.0.retain(|guesser, _| !matches!(guesser, Guesser::Address(_)));
            }
        }
        for guesser in guessers {
            let attempts = self.0.entry(guesser.clone()).or_insert(Attempts { count: 0, first_at: now, last_at: now });
            if now.duration_since(attempts.first_at) > FORGOTTEN_AFTER {
                (attempts.count, attempts.first_at) = (0, now);
            }
            (attempts.count, attempts.last_at) = (attempts.count + 1, now);
        }
        Ok(())
    }

    /// The attempt was right. One account does not excuse what an address has tried at others.
    pub fn forgive(&mut self, guessers: &[Guesser]) {
        for guesser in guessers {
            if let Some(attempts) = self.0.get_mut(guesser) {
                attempts.count =
                    if matches!(guesser, Guesser::Address(_)) { attempts.count.saturating_sub(1) } else { 0 };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesser_gets_few_attempts_and_the_owner_gets_in() {
        let (mut throttle, start) = (Throttle::default(), Instant::now());
        let mut attempts = 0;
        for second in 0..3600 {
            let guesser = Guesser::stranger(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, second).into(), "ada");
            let now = start + Duration::from_secs(second.into());
            attempts += u32::from(throttle.begin(&guesser, now).is_ok());
            for owner in [Guesser::stranger([192, 0, 2, 1].into(), "ada"), vec![Guesser::KnownTo("ada".into())]] {
                throttle.begin(&owner, now).unwrap();
                throttle.forgive(&owner);
            }
        }
        assert_eq!(attempts, 17);
    }

    #[test]
    fn one_address_tries_few_accounts() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let guessers = (0..100).map(|number: u8| Guesser::stranger([192, 0, 2, 1].into(), &number.to_string()));
        assert_eq!(guessers.filter(|guesser| throttle.begin(guesser, now).is_ok()).count(), 50);
    }
}
