//! Records of the history. Each starts with its revision, which is never 0.

use berth_model::{Name, RequestId, Revision, Timestamp, Uid};
use berth_stored::stored_struct;

use super::RecordError;
use super::layout::Tags;
use super::layout::meta::Actor;
use crate::history;
use crate::kinds::StoredKind;

stored_struct! {
    ReverseDiff = history::ReverseDiff {
        previous_revision: Revision,
        record_version: u16,
        unchanged_prefix_bytes: u32,
        unchanged_suffix_bytes: u32,
        replaced_bytes: Vec<u8>,
    }
    ChangeRecord = history::ChangeRecord {
        revision: Revision,
        changed_at: Timestamp,
        actor: Actor,
        request: Option<RequestId>,
        command: String,
        kind: StoredKind,
        project: Name,
        name: Name,
        uid: Uid,
        exists_after: bool,
        reverse_diff: Option<ReverseDiff>,
    }
}

pub(crate) fn encode_history(record: &history::ChangeRecord) -> Vec<u8> {
    berth_stored::encode_item::<ChangeRecord, _>(record.clone())
}

pub(crate) fn decode_history(mut bytes: &[u8]) -> Result<Vec<history::ChangeRecord>, RecordError> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let (record, rest) = berth_stored::take_item::<ChangeRecord, _>(bytes)
            .map_err(|error| RecordError::Incomplete(format!("cannot read a history record: {error}")))?;
        records.push(record);
        bytes = rest;
    }
    Ok(records)
}
