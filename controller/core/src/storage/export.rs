//! Plans and runs the export of a disk. It is no job: it lasts as long as its client, and any member may serve it.

use std::sync::Arc;

use berth_model::host::Host;
use berth_model::image::Sha256Digest;
use berth_model::session::UserData;
use berth_model::storage::{BackupAccess, DiskLocation, JobResult, Progress, Snapshot, Task, TaskStatus, Work};
use berth_model::{Name, Uid};
use berth_state::{Cluster, Rejection};

use super::damage::{DamageCheck, is_marked_damaged};
use super::images::{FetchError, ImageFetch};
use super::secrets::{access_of_pool, secret_of_pool};
use super::tasks::host_for_file;
use crate::error::Error;
use crate::handle::{Consistency, Control};
use crate::ports::{CallError, Hosts, Seal};
use crate::{admit, reconcile};

/// Which host writes which disk into one file.
#[derive(Debug)]
pub struct Export {
    pub host: Arc<Host>,
    pub disk: DiskLocation,
    work: Work,
    project: Name,
    secret: Option<UserData>,
    access: BackupAccess,
}

#[derive(Debug)]
pub enum ExportError {
    /// The host does not answer; it may still be working.
    NoAnswer(CallError),
    Failed(String),
}

impl Export {
    /// `volume` may be empty if the snapshot has one disk.
    pub fn plan(view: &Cluster, seal: &dyn Seal, snapshot: &Snapshot, volume: &str) -> Result<Self, Error> {
        let file = &admit::find_snapshot_disk(snapshot, volume)?.file;
        let refused = |reason| Error::from(Rejection::StorageRefused { reason });
        if !snapshot.is_written() {
            return Err(refused(format!("{} is still being written", snapshot.meta.name)));
        }
        let (host, disk) = host_for_file(view, file)
            .zip(view.locate(file))
            .ok_or_else(|| refused(format!("no host that has this disk in pool {} is alive", file.pool)))?;
        let (host, secret) = (Arc::clone(&view.hosts[&host.uid()]), secret_of_pool(view, seal, &file.pool)?);
        Ok(Self {
            host,
            work: Work::Export(disk.clone()),
            disk,
            project: snapshot.meta.project.clone(),
            secret,
            access: access_of_pool(view, seal, &file.pool)?,
        })
    }

    /// For a file or directory in the disks of a backup, or for its listing.
    pub fn plan_files(
        view: &Cluster,
        seal: &dyn Seal,
        backup: &Snapshot,
        path: &[u8],
        is_listing: bool,
    ) -> Result<Self, Error> {
        const MAX_PATH_BYTES: usize = 1500;
        if !backup.is_backup() {
            return Err(Error::invalid("BE-1007", format!("{:?} is a snapshot, and no backup", backup.meta.name)));
        }
        if path.len() > MAX_PATH_BYTES || path.contains(&0) {
            return Err(Error::invalid(
                "BE-1007",
                format!("a path has at most {MAX_PATH_BYTES} bytes, and no zero byte"),
            ));
        }
        let first = Self::plan(view, seal, backup, &backup.label_of(&backup.disks[0]))?;
        let pool = &first.disk.file.pool;
        let hosts = view.pool(pool).into_iter().flat_map(|pool| crate::backups::hosts_of(view, pool));
        // Always the same one, which keeps the disks open for the next request.
        let host = hosts.map(|host| &view.hosts[&host]).find(|host| host.inventory.has_release_0_4()).cloned();
        let reason = format!("no host of pool {pool} can read files; upgrade berth-hostd");
        let disks = backup.disks.iter().filter_map(|disk| view.locate(&disk.file)).collect();
        let work = Work::ReadFiles { disks, path: path.to_vec(), is_listing };
        Ok(Self { host: host.ok_or(Rejection::StorageRefused { reason })?, work, ..first })
    }

    /// Once it is cancelled, the host removes its file.
    pub fn task(&self, id: Uid, is_cancelled: bool) -> Task {
        Task { id, work: self.work.clone(), secret: self.secret.clone(), access: self.access.clone(), is_cancelled }
    }
}

impl Control {
    /// Returns when the host has written the file of the task `id`.
    pub async fn write_export<F: Future<Output = ()>>(
        &self,
        hosts: &dyn Hosts,
        export: &Export,
        id: Uid,
        report: impl Fn(Progress) -> F,
    ) -> Result<(), ExportError> {
        let (host, file, task) = (&export.host, &export.disk.file, export.task(id, false));
        if let Some(image) = file.image.filter(|image| !host.images.contains_key(image)) {
            self.fetch_image(hosts, host, image).await.map_err(|error| ExportError::Failed(error.to_string()))?;
        }
        let result = loop {
            match hosts.run_task(host, &task).await.map_err(ExportError::NoAnswer)? {
                TaskStatus::Ended(JobResult::Failed { message }) => break Err(ExportError::Failed(message)),
                TaskStatus::Ended(_) => break Ok(()),
                TaskStatus::Running(progress) => report(progress).await,
            }
        };
        // Reading a backup may have found damage, or shown that it was repaired.
        if (result.is_err() || is_marked_damaged(&self.applied_state(), &export.project, file))
            && let Err(error) = self.update_damage_marks(hosts, export).await
        {
            tracing::warn!(host = %host.meta.name, pool = %file.pool, "cannot check backups for damage: {error}");
        }
        result
    }

    async fn fetch_image(&self, hosts: &dyn Hosts, host: &Arc<Host>, image: Sha256Digest) -> Result<(), FetchError> {
        let fetch = ImageFetch::new(&self.applied_state(), host, image, || self.environment.random())?;
        loop {
            let task = fetch.task(|reader, owner, subject| hosts.permit(reader, owner, subject))?;
            if let Some(result) = ImageFetch::outcome(hosts.run_task(host, &task).await) {
                return result;
            }
        }
    }

    async fn update_damage_marks(&self, hosts: &dyn Hosts, export: &Export) -> Result<(), Error> {
        let view = self.view(Consistency::Linearizable).await?;
        let Some((check, request)) = DamageCheck::new(&view, self.seal(), &export.project, &export.disk.file) else {
            return Ok(());
        };
        let mut marks = check.marks(hosts.check_backups(&export.host, &request).await);
        while let Some(bodies) = reconcile::next_proposal(&mut marks) {
            self.consensus.propose(&reconcile::build_leader_batch(bodies, self.environment.now())).await?;
        }
        Ok(())
    }
}
