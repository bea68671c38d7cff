//! Log entries, and the answers to them.

use berth_frame::FrameError;
use berth_stored::{FIRST_CLUSTER_VERSION, StoredForm};

use super::layout::answer;
use super::layout::command::{BatchV1, BatchV2, BodyV2};
use super::{RecordError, VERSION, check_cluster_version, decode_record, kind};
use crate::command::{Batch, Body};
use crate::outcome::CommandAnswer;

/// Version of a log entry at which members of release 0.1 halt.
const VERSION_2: u16 = 2;

impl Body {
    /// Lowest cluster version at which this command may be proposed. From then on every member can read it.
    ///
    /// It follows from the variants and extensions that the command uses, so no new field can be forgotten here.
    pub fn required_cluster_version(&self) -> u32 {
        if matches!(self, Self::Bootstrap { .. }) { 0 } else { BodyV2::required_version(self) }
    }
}

/// Whether members of release 0.1 may read the batch and continue beyond it.
fn is_for_release_0_1(batch: &Batch) -> bool {
    let changes_version = |body: &Body| match body {
        Body::Bootstrap { version, .. } => *version > FIRST_CLUSTER_VERSION,
        other => matches!(other, Body::RaiseClusterVersion { .. }),
    };
    BatchV2::required_version(batch) == FIRST_CLUSTER_VERSION
        && !batch.commands.iter().any(|command| changes_version(&command.body))
}

/// Encodes a log entry, in the oldest version that can represent it.
pub fn encode_batch(batch: &Batch) -> Result<Vec<u8>, RecordError> {
    let (version, body) = if is_for_release_0_1(batch) {
        (VERSION, berth_stored::encode::<BatchV1, _>(batch.clone()))
    } else {
        (VERSION_2, berth_stored::encode::<BatchV2, _>(batch.clone()))
    };
    Ok(berth_frame::encode(kind::BATCH, version, &body)?)
}

/// Decodes a log entry of any version.
pub fn decode_batch(bytes: &[u8]) -> Result<Batch, RecordError> {
    let batch: Batch = match berth_frame::decode_exact(kind::BATCH, VERSION, bytes) {
        Err(FrameError::UnexpectedRecord { kind: kind::BATCH, version: VERSION_2, .. }) => {
            decode_record::<BatchV2, _>(kind::BATCH, berth_frame::decode_exact(kind::BATCH, VERSION_2, bytes)?)?
        }
        body => decode_record::<BatchV1, _>(kind::BATCH, body?)?,
    };
    for command in &batch.commands {
        if let Body::RaiseClusterVersion { version } | Body::Bootstrap { version, .. } = command.body {
            check_cluster_version(version)?;
        }
    }
    Ok(batch)
}

/// Encodes the answers to a log entry, for the member that proposed it.
pub fn encode_command_answers(answers: &[CommandAnswer]) -> Result<Vec<u8>, RecordError> {
    let body = berth_stored::encode::<Vec<answer::CommandAnswer>, _>(answers.to_vec());
    Ok(berth_frame::encode(kind::ANSWERS, VERSION, &body)?)
}

pub fn decode_command_answers(bytes: &[u8]) -> Result<Vec<CommandAnswer>, RecordError> {
    let body = berth_frame::decode_exact(kind::ANSWERS, VERSION, bytes)?;
    decode_record::<Vec<answer::CommandAnswer>, _>(kind::ANSWERS, body)
}
