//! Conversion of jobs to the API.

use berth_model::Name;
use berth_model::storage::{Checksum, Job, JobAction, JobResult, Progress, Provenance};

use crate::v1;

/// Converts a job, without its progress. The caller gives the name of its host.
pub fn job_to_wire(job: &Job, host: Option<&Name>) -> v1::Job {
    let Job {
        options: _,
        meta,
        action,
        description,
        host: _,
        vm: _,
        vm_host: _,
        snapshot: _,
        copies: _,
        is_cancelled,
        gave_way_to: _,
        end,
    } = job;
    let mut wire = v1::Job {
        meta: Some(meta.into()),
        description: description.clone(),
        phase: v1::JobPhase::Succeeded.into(),
        host: host.map_or_default(Name::to_string),
        cancelled: *is_cancelled,
        ended_at_ms: end.as_ref().map(|(at, _)| at.as_millis()),
        ..v1::Job::default()
    };
    if let JobAction::Import { request, .. } = action {
        let details = wire.image_import.get_or_insert_default();
        details.source = request.source.to_string();
        details.expected_checksum = request.checksum.as_ref().map_or_default(Checksum::redacted);
    }
    match end.as_ref().map(|(_, result)| result) {
        None => wire.set_phase(v1::JobPhase::Running),
        Some(JobResult::Failed { message }) => {
            wire.set_phase(v1::JobPhase::Failed);
            wire.failure.clone_from(message);
        }
        Some(JobResult::Imported(image)) => {
            let details = wire.image_import.get_or_insert_default();
            details.source_sha256 = image.source_sha256.to_string();
            details.source_size_bytes = image.source_size.0;
            details.source_format.clone_from(&image.source_format);
        }
        Some(JobResult::Copied { disks, .. }) => {
            wire.copies = disks.iter().map(|disk| (&disk.provenance).into()).collect();
        }
        Some(JobResult::Done) => {}
    }
    wire
}

impl From<&Provenance> for v1::Provenance {
    fn from(provenance: &Provenance) -> Self {
        let Provenance { method, reason } = provenance;
        Self { method: method.name().into(), reason: reason.clone() }
    }
}

impl From<Progress> for v1::JobProgress {
    fn from(progress: Progress) -> Self {
        let Progress { phase, done, total, bytes_per_second } = progress;
        Self { phase, done_bytes: done.0, total_bytes: total.map(|total| total.0), bytes_per_second }
    }
}
