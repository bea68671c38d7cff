//! Searches for parts of words.
//!
//! Each run of three bytes in a text is hashed to one of a fixed number of sets. Only a text that is in the sets of all runs
//! of a word can contain the word, so few texts have to be read.

use berth_model::Name;

use std::collections::BTreeMap;

use super::bits::Bits;
use crate::error::Error;

/// A VM has about a hundred runs, so a set has a tenth of the VMs by chance. With 50,000 VMs, all sets take 6 MB.
const SET_BITS: u32 = 10;
/// Longer than any name, address or UID together.
const MAX_SEARCH_BYTES: usize = 256;

/// Words in lower case, each of which a text must contain.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SearchText(Vec<String>);

impl SearchText {
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.len() > MAX_SEARCH_BYTES {
            let message = format!("text: it has {} bytes, at most {MAX_SEARCH_BYTES} are allowed", text.len());
            return Err(Error::invalid("BE-1009", message).hint("search for fewer words"));
        }
        Ok(Self(text.split_whitespace().map(str::to_lowercase).collect()))
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For an object that is in no index.
    pub fn finds<'a>(
        &self,
        project: &Name,
        name: &Name,
        labels: &BTreeMap<String, String>,
        more: impl IntoIterator<Item = &'a Name>,
    ) -> bool {
        self.is_empty()
            || self.matches(&format!("{project}/{name} {}", searchable(more.into_iter().map(Name::as_str), labels)))
    }

    pub(super) fn matches(&self, searchable: &str) -> bool {
        self.0.iter().all(|word| searchable.contains(word.as_str()))
    }
}

/// The text in which an object is searched. No word matches across two of its parts.
pub(super) fn searchable<'a>(parts: impl IntoIterator<Item = &'a str>, labels: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    for part in parts {
        text.extend([part, " "]);
    }
    for (key, value) in labels {
        text.extend([key.as_str(), "=", value.as_str(), " "]);
    }
    text.to_lowercase()
}

/// Which numbered texts may contain a word.
#[derive(Debug)]
pub(super) struct TextIndex(Vec<Bits>);

impl Default for TextIndex {
    fn default() -> Self {
        Self(vec![Bits::default(); 1 << SET_BITS])
    }
}

impl TextIndex {
    pub(super) fn insert(&mut self, number: usize, text: &str) {
        sets_of(text).for_each(|set| self.0[set].insert(number));
    }

    pub(super) fn remove(&mut self, number: usize, text: &str) {
        sets_of(text).for_each(|set| self.0[set].remove(number));
    }

    /// Removes most texts that do not match, and none that does.
    pub(super) fn narrow(&self, candidates: &mut Bits, search: &SearchText) {
        search.0.iter().flat_map(|word| sets_of(word)).for_each(|set| candidates.intersect(&self.0[set]));
    }
}

fn sets_of(text: &str) -> impl Iterator<Item = usize> {
    text.as_bytes().windows(3).map(|run| {
        // The top bits of a product with 2^32 divided by the golden ratio depend on all three bytes.
        (u32::from_be_bytes([0, run[0], run[1], run[2]]).wrapping_mul(0x9e37_79b9) >> (32 - SET_BITS)) as usize
    })
}
