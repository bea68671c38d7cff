//! A seeded random number generator for simulations, tests and jitter. Do not use it for secrets.
//!
//! The seeds of failed simulations are kept, so a seed must give the same numbers in every release. Libraries may change their
//! algorithms; this one always uses SplitMix64.

use std::ops::Range;

/// A generator with the algorithm SplitMix64.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from a seed.
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates one of several independent generators that share a seed, one per purpose.
    pub fn for_purpose(seed: u64, purpose: u64) -> Self {
        let mut rng = Self(seed ^ purpose.rotate_left(32));
        rng.next_u64();
        rng
    }

    /// Creates an independent generator. Later use of this one does not change the numbers of the new one.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self(self.next_u64())
    }

    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns the next two numbers as one.
    pub const fn next_u128(&mut self) -> u128 {
        let high = self.next_u64() as u128;
        high << 64 | self.next_u64() as u128
    }

    /// Returns a number in the range, or its start if the range is empty.
    pub fn within(&mut self, range: Range<u64>) -> u64 {
        let width = range.end.saturating_sub(range.start).max(1);
        range.start + self.next_u64() % width
    }

    /// Returns true with this probability, in percent.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.within(0..100) < percent
    }

    /// Returns an index into a slice of this length, which must not be 0.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.within(0..length as u64)).expect("the number is less than a usize")
    }

    /// Returns one of the items. There must be at least one.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.index(items.len())]
    }

    /// Returns one of the items, or `None` if there are none.
    pub fn try_pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        (!items.is_empty()).then(|| self.pick(items))
    }

    /// Returns one of the items, with a probability proportional to its weight.
    pub fn pick_weighted<T: Copy>(&mut self, items: &[(T, u64)]) -> T {
        let mut left = self.within(0..items.iter().map(|(_, weight)| weight).sum());
        for (item, weight) in items {
            if left < *weight {
                return *item;
            }
            left -= weight;
        }
        items[0].0
    }

    /// Shuffles the items in place.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.index(last + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_gives_fixed_numbers() {
        let mut rng = Rng::new(1_234_567);
        let numbers = [rng.next_u64(), rng.next_u64(), rng.next_u64()];
        assert_eq!(numbers, [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]);
    }

    #[test]
    fn empty_range_gives_its_start() {
        assert_eq!(Rng::new(1).within(7..7), 7);
        assert_eq!(Rng::new(1).try_pick::<u8>(&[]), None);
    }
}
