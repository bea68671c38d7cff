//! Fields that were added to a record after its layout was frozen.
//!
//! Each kind of record has an enum of its extensions, to which variants are only appended. They follow the frozen bytes, each
//! with the number of its variant as its tag. A field with its default value is left out, so a record keeps its bytes until
//! a command of a later cluster version sets the field. An unknown tag is an error (invariant: Unknown records halt).

use berth_frame::FrameError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::RecordError;
use super::v1::to_postcard;

pub(super) fn encode<E: Serialize>(frozen: &impl Serialize, extensions: impl IntoIterator<Item = E>) -> Vec<u8> {
    let mut bytes = to_postcard(frozen);
    for extension in extensions {
        bytes.extend(to_postcard(&extension));
    }
    bytes
}

pub(super) fn decode<F: DeserializeOwned, E: DeserializeOwned>(
    kind: u16,
    bytes: &[u8],
) -> Result<(F, Vec<E>), RecordError> {
    let invalid = |error: postcard::Error| FrameError::InvalidBody { kind, reason: error.to_string() };
    let (frozen, mut rest) = postcard::take_from_bytes(bytes).map_err(invalid)?;
    let mut extensions = Vec::new();
    while !rest.is_empty() {
        let (extension, after) = postcard::take_from_bytes(rest).map_err(invalid)?;
        extensions.push(extension);
        rest = after;
    }
    Ok((frozen, extensions))
}
