//! A snapshot that exists only while a command downloads its disks, so that their VM can keep running.

use std::path::Path;

use berth_interchange::Content;
use berth_proto::v1;
use berth_view::SnapshotView;

use super::{export, get, service_client};
use crate::args::common::JobWaitArgs;
use crate::commands::disk_files::{file_failure, scratch_file};
use crate::commands::request::{command_in, none_if_not_found, plain_write, send};
use crate::commands::{Session, job};
use crate::failure::Failure;
use crate::{client, render};

pub(in crate::commands) struct TemporarySnapshot {
    name: String,
}

impl TemporarySnapshot {
    pub(in crate::commands) fn with_new_name() -> Self {
        Self { name: format!("export-{}", client::request_id(None)) }
    }

    /// One of `vm` and `volume` is empty.
    pub(in crate::commands) async fn create(
        &self,
        session: &mut Session<'_>,
        vm: &str,
        volume: &str,
    ) -> Result<SnapshotView, Failure> {
        let (project, name, vm, volume) = (session.global.project.clone(), self.name.clone(), vm.into(), volume.into());
        let (write, kind) = plain_write(None, command_in(&project, "snapshot list"));
        let request = v1::CreateSnapshotRequest { write, project, name, vm, volume, ..Default::default() };
        let job = job::from_answer(send!(session, &kind, service_client, create_snapshot, request)?)?;
        job::wait::finish(session, job, JobWaitArgs::default()).await?;
        let snapshot = get(session, &self.name).await?;
        session.printer.print_note(&format!("consistency: {}", render::snapshot::consistency(&snapshot)));
        Ok(snapshot)
    }

    /// Returns a temporary qcow2 file in `dir`. `volume` may be empty if there is one disk.
    pub(in crate::commands) async fn download(
        &self,
        session: &mut Session<'_>,
        volume: &str,
        dir: &Path,
    ) -> Result<Content, Failure> {
        let file = scratch_file(dir)?;
        Box::pin(export::download(session, &self.name, export::Part::Disk(volume), &file, dir)).await?;
        Content::of_file(file).map_err(|error| file_failure("cannot read the downloaded disk", &error))
    }

    /// A failure is only a warning, because the result of the command matters more.
    pub(in crate::commands) async fn delete(self, session: &mut Session<'_>) {
        let (project, name) = (session.global.project.clone(), self.name);
        let command = command_in(&project, &format!("snapshot delete {name}"));
        let (write, kind) = plain_write(None, command_in(&project, "snapshot list"));
        let request = v1::DeleteSnapshotRequest { write, project, name };
        if let Err(failure) = none_if_not_found(send!(session, &kind, service_client, delete_snapshot, request)) {
            session.printer.print_warning(&format!("a temporary snapshot may remain: {failure}; run '{command}'"));
        }
    }
}
