//! The extensions of one record, while it is converted to or from its frozen layout.
//!
//! Both conversions visit the values of a record in the same order. So both count the same occurrences of each tag.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{DecodeError, StoredForm, append_frozen, decode, encode, take_frozen};

/// Tag and occurrence of an extension. They are stored in this order, so that equal values have equal bytes.
type Position = (u32, u32);

/// How many values with each tag have been visited.
#[derive(Debug, Default)]
struct Occurrences(BTreeMap<u32, u32>);

impl Occurrences {
    fn next_position(&mut self, tag: u32) -> Position {
        let count = self.0.entry(tag).or_default();
        *count += 1;
        (tag, *count - 1)
    }
}

/// Collects the extensions of a record.
#[derive(Debug, Default)]
pub struct ExtensionWriter {
    occurrences: Occurrences,
    values: BTreeMap<Position, Vec<u8>>,
}

impl ExtensionWriter {
    /// Adds the next value with this tag. It is a record of its own, so its type can gain fields too.
    pub fn put<F: StoredForm<M> + Serialize, M: Default + PartialEq>(&mut self, tag: u32, value: M) {
        let position = self.occurrences.next_position(tag);
        if value != M::default() {
            self.values.insert(position, encode::<F, M>(value));
        }
    }

    /// Whether all values had their default.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Completes a record that has its frozen bytes.
    pub fn append_to(self, frozen: Vec<u8>) -> Vec<u8> {
        self.values.iter().fold(frozen, |bytes, extension| append_frozen(bytes, &extension))
    }
}

/// Hands out the extensions of a record.
#[derive(Debug, Default)]
pub struct ExtensionReader {
    occurrences: Occurrences,
    /// Those that have not been taken yet.
    values: BTreeMap<Position, Vec<u8>>,
    /// Kept until the end, so that the conversions of all layouts need not return errors.
    first_error: Option<DecodeError>,
}

impl ExtensionReader {
    /// Runs a conversion with the extensions in `bytes`, and fails unless it has taken all of them.
    pub fn convert<M>(mut bytes: &[u8], conversion: impl FnOnce(&mut Self) -> M) -> Result<M, DecodeError> {
        let mut reader = Self::default();
        while !bytes.is_empty() {
            let ((position, value), rest) = take_frozen::<(Position, Vec<u8>)>(bytes)?;
            if reader.values.last_key_value().is_some_and(|(previous, _)| *previous >= position) {
                return Err(DecodeError::UnorderedExtensions);
            }
            reader.values.insert(position, value);
            bytes = rest;
        }
        let model = conversion(&mut reader);
        let unknown = reader.values.keys().next().map(|&(tag, _)| DecodeError::UnknownTag { tag });
        reader.first_error.or(unknown).map_or(Ok(model), Err)
    }

    /// The next value with this tag, or the default if it was left out.
    pub fn take<F: StoredForm<M> + DeserializeOwned, M: Default>(&mut self, tag: u32) -> M {
        let position = self.occurrences.next_position(tag);
        let Some(bytes) = self.values.remove(&position) else { return M::default() };
        decode::<F, M>(&bytes).unwrap_or_else(|error| {
            self.first_error.get_or_insert(error);
            M::default()
        })
    }
}
