//! Decides what controllers ask of the storage of hosts. The duties in [`crate::leader`] decide when.

mod damage;
mod export;
mod images;
mod probes;
mod requests;
mod search;
mod secrets;
mod tasks;
mod text;

pub(crate) use damage::{DamageCheck, backups_to_check};
pub use export::{Export, ExportError};
pub(crate) use images::{FetchError, ImageFetch, MissingImages, needs_clean_up, removable_images};
pub(crate) use probes::{OF_LEADER, OF_WRITER, ProbeRound, limit_pool_state};
pub use requests::{UploadStage, UsableClass, forgotten_job, upload_stage, usable_classes};
pub(crate) use requests::{assumed_end, take_over_for};
pub(crate) use search::{disk_adoptions, disk_searches, moved_orphans};
pub(crate) use secrets::{access_of_job, access_of_pool, secret_of_job, secret_of_pool};
pub(crate) use tasks::{firmware_task, job_task, limit_result};

#[cfg(test)]
mod tests;
pub(crate) use text::limit_text;
