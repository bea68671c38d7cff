//! Sets of small numbers, one bit for each. Intersecting and counting 50,000 of them takes 800 steps.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Bits(Vec<u64>);

impl Bits {
    pub(super) fn insert(&mut self, number: usize) {
        if self.0.len() <= number / 64 {
            self.0.resize(number / 64 + 1, 0);
        }
        self.0[number / 64] |= 1 << (number % 64);
    }

    pub(super) fn remove(&mut self, number: usize) {
        if let Some(word) = self.0.get_mut(number / 64) {
            *word &= !(1 << (number % 64));
        }
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }

    pub(super) fn contains(&self, number: usize) -> bool {
        number / 64 < self.0.len() && self.0[number / 64] & (1 << (number % 64)) != 0
    }

    pub(super) fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub(super) fn intersect(&mut self, other: &Self) {
        self.0.truncate(other.0.len());
        self.0.iter_mut().zip(&other.0).for_each(|(a, b)| *a &= b);
    }

    pub(super) fn unite(&mut self, other: &SparseBits) {
        let length = other.0.last_key_value().map_or(0, |(at, _)| at + 1);
        self.0.resize(self.0.len().max(length), 0);
        for (at, word) in &other.0 {
            self.0[*at] |= word;
        }
    }

    /// The numbers of the set bits, in ascending order.
    pub(super) fn numbers(&self) -> impl Iterator<Item = usize> {
        self.0.iter().enumerate().flat_map(|(at, word)| ones(*word).map(move |bit| at * 64 + bit))
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(usize) -> bool) {
        for (at, word) in self.0.iter_mut().enumerate() {
            for bit in ones(*word).filter(|bit| !keeps(at * 64 + bit)) {
                *word &= !(1 << bit);
            }
        }
    }
}

/// Without the words that have no bit, because there are thousands of sets with few VMs each.
#[derive(Debug, Default)]
pub(super) struct SparseBits(BTreeMap<usize, u64>);

impl SparseBits {
    pub(super) fn insert(&mut self, number: usize) {
        *self.0.entry(number / 64).or_default() |= 1 << (number % 64);
    }

    pub(super) fn remove(&mut self, number: usize) {
        let word = self.0.entry(number / 64).or_default();
        *word &= !(1 << (number % 64));
        if *word == 0 {
            self.0.remove(&(number / 64));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn count_common(&self, other: &Bits) -> usize {
        self.0.range(..other.0.len()).map(|(at, word)| (word & other.0[*at]).count_ones() as usize).sum()
    }
}

fn ones(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then_some(word.trailing_zeros() as usize)?;
        word &= word - 1;
        Some(bit)
    })
}
