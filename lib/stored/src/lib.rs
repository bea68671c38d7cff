//! Stored layouts of the model's types, for the replicated state and the ledger of a host (decision 18).
//!
//! A layout lists the fields of a type in the order of their postcard bytes. Once released, that list is frozen. A later
//! field is an *extension*: it has a tag, follows the frozen bytes of the whole record, and is left out at its default.
//!
//! ```text
//!   record    = frozen bytes, extension*
//!   extension = tag, occurrence, length, record of the value
//! ```
//!
//! So a record keeps its bytes until an extension is set, and the digest and the history, which are made of these bytes,
//! stay valid. The occurrence counts the values in the record that could have this tag. That lets a nested type gain a
//! field without any change to the types that contain it.

mod extensions;
mod form;
pub mod layout;
mod macros;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use extensions::{ExtensionReader, ExtensionWriter};
pub use form::{FIRST_CLUSTER_VERSION, StoredForm};
pub use macros::{UniqueTag, check_tag_range, extension_version};

/// Why bytes are not a record of a layout.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error(transparent)]
    Invalid(#[from] postcard::Error),
    /// Skipping it would lose data (invariant: Unknown records halt).
    #[error("it has an unknown extension with the tag {tag}: a newer release wrote it")]
    UnknownTag { tag: u32 },
    #[error("its extensions are repeated or out of order")]
    UnorderedExtensions,
}

/// Encodes a value in the layout `F`, with its extensions.
pub fn encode<F: StoredForm<M> + Serialize, M>(model: M) -> Vec<u8> {
    let (frozen, extensions) = encode_parts::<F, M>(model);
    extensions.append_to(frozen)
}

/// Reverses [`encode`]. All bytes must belong to the record.
pub fn decode<F: StoredForm<M> + DeserializeOwned, M>(bytes: &[u8]) -> Result<M, DecodeError> {
    let (frozen, rest) = take_frozen::<F>(bytes)?;
    ExtensionReader::convert(rest, |extensions| frozen.into_model(extensions))
}

/// The frozen bytes of a value, and the extensions that must follow them.
pub fn encode_parts<F: StoredForm<M> + Serialize, M>(model: M) -> (Vec<u8>, ExtensionWriter) {
    let mut extensions = ExtensionWriter::default();
    let frozen = F::to_stored(model, &mut extensions);
    // The bytes are short-lived, and most objects are smaller than this.
    (append_frozen(Vec::with_capacity(1024), &frozen), extensions)
}

/// Appends the postcard bytes of a stored value.
pub fn append_frozen(bytes: Vec<u8>, frozen: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(frozen, bytes).expect("encoding a layout into memory cannot fail")
}

/// Reads one stored value, and returns the bytes that follow it.
pub fn take_frozen<F: DeserializeOwned>(bytes: &[u8]) -> Result<(F, &[u8]), DecodeError> {
    Ok(postcard::take_from_bytes(bytes)?)
}

/// Marks an item of a sequence that has extensions.
const EXTENDED_ITEM: u8 = 0;

/// Encodes a record that others follow without a frame. Its frozen bytes must never start with 0.
///
/// Nothing would show where its extensions end, so an item that has some is stored with a marker and its length.
pub fn encode_item<F: StoredForm<M> + Serialize, M>(model: M) -> Vec<u8> {
    let (frozen, extensions) = encode_parts::<F, M>(model);
    if extensions.is_empty() { frozen } else { append_frozen(vec![EXTENDED_ITEM], &extensions.append_to(frozen)) }
}

/// Reverses [`encode_item`], and returns the bytes that follow the item.
pub fn take_item<F: StoredForm<M> + DeserializeOwned, M>(bytes: &[u8]) -> Result<(M, &[u8]), DecodeError> {
    if let [EXTENDED_ITEM, rest @ ..] = bytes {
        let (record, rest) = take_frozen::<Vec<u8>>(rest)?;
        return Ok((decode::<F, M>(&record)?, rest));
    }
    let (frozen, rest) = take_frozen::<F>(bytes)?;
    Ok((ExtensionReader::convert(&[], |extensions| frozen.into_model(extensions))?, rest))
}

#[cfg(test)]
mod tests;
