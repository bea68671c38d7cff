//! API service for snapshots and backups.

use berth_control::Caller;
use berth_control::admit::{self, CreateSnapshot, RestoreOptions, Target};
use berth_control::backups::{
    PlannedRestore, RestoreSelection, VmBackups, backup_warning, next_backup_at, schedules, vm_warning,
};
use berth_control::browse::SearchText;
use berth_model::access::Right;
use berth_model::storage::{JobAction, Snapshot, SnapshotConsistency, SnapshotDisk};
use berth_model::vm::Vm;
use berth_model::{Millis, Name, Timestamp};
use berth_proto::v1;
use berth_proto::v1::snapshot_service_server::SnapshotService;
use berth_state::Cluster;
use berth_state::storage::PackedSnapshot;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error, export, job, page, vm_wire};

pub(super) struct Service(pub(super) ServiceContext);

pub(super) fn to_wire(view: &Cluster, snapshot: &Snapshot) -> v1::Snapshot {
    let disk_to_wire = |disk: &SnapshotDisk| v1::SnapshotDisk {
        volume: snapshot.label_of(disk),
        size_bytes: disk.spec.size.0,
        stored_bytes: disk.stored.0,
        pool: disk.file.pool.to_string(),
        host: disk.file.host.and_then(|host| view.hosts.get(&host)).map_or_default(|host| host.meta.name.to_string()),
        provenance: disk.provenance.as_ref().map(Into::into),
        damage: snapshot.damage.get(&disk.file.id).cloned().unwrap_or_default(),
    };
    let (consistency, reason) = match &snapshot.consistency {
        None => ("", ""),
        Some(SnapshotConsistency::Offline) => ("offline", ""),
        Some(SnapshotConsistency::Frozen) => ("frozen", ""),
        Some(SnapshotConsistency::Crash { reason }) => ("crash", reason.as_str()),
    };
    let present_vm =
        snapshot.vm.as_ref().and_then(|vm| view.vms.get(&vm.uid)).filter(|vm| vm.meta.project == snapshot.meta.project);
    let stored = view.storage.snapshots.get(&(snapshot.meta.project.clone(), snapshot.meta.name.clone()));
    v1::Snapshot {
        meta: Some((&snapshot.meta).into()),
        vm: snapshot.vm.as_ref().map_or_default(|vm| vm.name.to_string()),
        disks: snapshot.disks.iter().map(disk_to_wire).collect(),
        ready: snapshot.is_good(),
        with_memory: snapshot.vm.as_ref().is_some_and(|vm| vm.has_memory),
        backup: snapshot.is_backup(),
        excluded_volumes: snapshot.facts.excluded.iter().map(ToString::to_string).collect(),
        consistency: consistency.into(),
        consistency_reason: reason.into(),
        schedule: snapshot.facts.schedule.as_ref().map_or_default(|(name, _)| name.to_string()),
        verified_at_ms: snapshot.facts.verified_at.map(Timestamp::as_millis),
        expires_at_ms: stored.and_then(|stored| view.expiry_after_vm(stored)).map(Timestamp::as_millis),
        present_vm: Some(present_vm.map_or_default(|vm| vm.meta.name.to_string())),
    }
}

/// The snapshots for a list, in its order, from the smallest index that has them all.
fn candidates<'a>(
    view: &'a Cluster,
    request: &v1::ListSnapshotsRequest,
    project: Option<&'a Name>,
    after: Option<&'a (Name, Name)>,
) -> Box<dyn Iterator<Item = &'a PackedSnapshot> + 'a> {
    if request.vm.is_empty() {
        return match request.backup {
            Some(false) => Box::new(view.snapshots_beside_disks(project, after)),
            Some(true) | None => Box::new(view.snapshots_by_name(project, after)),
        };
    }
    let mut found: Vec<_> = request.vm.parse().iter().flat_map(|vm| view.snapshots_of_vms_named(vm)).collect();
    found.retain(|snapshot| {
        project.is_none_or(|project| project == snapshot.project()) && Some(&snapshot.key()) > after
    });
    found.sort_by_key(|snapshot| snapshot.key());
    Box::new(found.into_iter())
}

fn vm_backups_to_wire(view: &Cluster, vm: &Vm, now: Timestamp) -> v1::VmBackups {
    let VmBackups { good, damaged, latest, verified_at, schedules, waits_for } = VmBackups::of(view, vm, now);
    let names = |only_overdue: bool| {
        let listed = schedules.iter().filter(|(_, _, is_overdue)| *is_overdue || !only_overdue);
        listed.map(|(pool, name, _)| format!("{pool}/{name}")).collect()
    };
    v1::VmBackups {
        project: vm.meta.project.to_string(),
        vm: vm.meta.name.to_string(),
        good: good.try_into().unwrap_or(u32::MAX),
        damaged: damaged.try_into().unwrap_or(u32::MAX),
        latest: latest.map_or_default(|backup| backup.name.to_string()),
        backed_up_at_ms: latest.map(|backup| backup.created_at.as_millis()),
        verified_at_ms: verified_at.map(Timestamp::as_millis),
        schedules: names(false),
        overdue: names(true),
        waits_for: waits_for.unwrap_or_default(),
        next_at_ms: next_backup_at(view, vm, now).map_or(0, Timestamp::as_millis),
    }
}

fn planned_to_wire(PlannedRestore { backup, order, data, duration, place }: PlannedRestore) -> v1::PlannedRestore {
    v1::PlannedRestore {
        project: backup.meta.project.to_string(),
        vm: backup.vm.map_or_default(|vm| vm.name.to_string()),
        backup: backup.meta.name.to_string(),
        backed_up_at_ms: backup.meta.created_at.as_millis(),
        start_order: order.map(|order| order.rank),
        start_delay_ms: order.map_or(0, |order| order.delay.0),
        data_bytes: data.0,
        duration_ms: duration.0,
        host: place.iter().flatten().map(ToString::to_string).collect(),
        obstacle: place.err().unwrap_or_default(),
    }
}

impl Service {
    async fn restore(
        &self,
        caller: &Caller,
        request_id: String,
        target: &Target,
        options: &RestoreOptions,
    ) -> Result<Response<v1::JobAnswer>, Status> {
        let restored = Box::pin(self.0.cluster_handle.restore(&self.0.hosts, caller, target, options)).await;
        let (done, mut warnings) = restored.map_err(error::status)?;
        if let Some(JobAction::Fill { new_vm: Some(vm) }) = job::started(&done).map(|job| &job.action) {
            warnings.extend(done.view.vms.get(vm).and_then(|vm| vm_warning(&done.view, vm)));
        }
        Ok(job::answer(&done, request_id).map(|answer| v1::JobAnswer { warnings, ..answer }))
    }
}

impl SnapshotService for Service {
    type ExportSnapshotStream = export::ExportStream;
    type ListBackupFilesStream = export::ListingStream;
    type PlanRestoresStream = ReceiverStream<Result<v1::PlannedRestore, Status>>;

    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Result<Response<v1::JobAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateSnapshot", request)?;
        let v1::CreateSnapshotRequest {
            write: _,
            project,
            name,
            labels,
            vm,
            volume,
            pool,
            backup,
            freeze_ms,
            full,
            with_memory,
        } = request;
        let request = CreateSnapshot {
            project,
            name,
            labels,
            vm,
            volume,
            pool,
            is_backup: backup,
            is_full: full,
            with_memory,
            freeze: freeze_ms.map(Millis),
        };
        let done = self.0.cluster_handle.create_snapshot(&caller, &request).await.map_err(error::status)?;
        let backup = job::started(&done).and_then(|job| done.view.snapshot_of_job(job));
        let warnings = backup.and_then(|backup| backup_warning(&done.view, &backup.unpack())).into_iter().collect();
        Ok(job::answer(&done, id).map(|answer| v1::JobAnswer { warnings, ..answer }))
    }

    async fn get_snapshot(
        &self,
        request: Request<v1::GetSnapshotRequest>,
    ) -> Result<Response<v1::SnapshotAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = admit::parse_project(&request.project).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::VolumeRead, &project).map_err(error::status)?;
        let snapshot =
            admit::find_snapshot(view, &Target::named(&request.project, &request.name)).map_err(error::status)?;
        let snapshot = Some(to_wire(view, &snapshot));
        Ok(Response::new(v1::SnapshotAnswer { snapshot, revision: view.revision.0, request_id: String::new() }))
    }

    async fn list_snapshots(
        &self,
        request: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::ListSnapshotsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = page::parse_project(&request.project)?;
        let (view, projects) = reader.authorise_list(Right::VolumeRead, project.as_ref()).map_err(error::status)?;
        let after = vm_wire::parse_page_token(&request.page_token)?;
        let text = SearchText::parse(&request.text).map_err(error::status)?;
        let snapshots = candidates(view, &request, project.as_ref(), after.as_ref());
        let (snapshots, next_page_token) = page::search(
            snapshots.filter(|snapshot| projects.contains(snapshot.project())),
            request.page_size,
            |snapshot| format!("{}/{}", snapshot.project(), snapshot.name),
            |snapshot| {
                let of_disks = snapshot.volumes().flat_map(|(_, volume, pool)| [volume, pool]);
                let more = of_disks.chain(snapshot.vm().map(|vm| &vm.name)).chain(snapshot.schedule());
                let is_wanted = request.backup.is_none_or(|backup| backup == snapshot.is_backup())
                    && text.finds(snapshot.project(), &snapshot.name, snapshot.labels(), more);
                is_wanted.then(|| to_wire(view, &snapshot.unpack()))
            },
        );
        Ok(Response::new(v1::ListSnapshotsResponse { snapshots, next_page_token, revision: view.revision.0 }))
    }

    async fn restore_snapshot(
        &self,
        request: Request<v1::RestoreSnapshotRequest>,
    ) -> Result<Response<v1::JobAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("RestoreSnapshot", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        if request.volumes.is_empty() && !request.without_memory {
            return self.restore(&caller, id, &target, &RestoreOptions::default()).await;
        }
        let done = self
            .0
            .cluster_handle
            .restore_snapshot(&caller, &target, &request.volumes, false)
            .await
            .map_err(error::status)?;
        Ok(job::answer(&done, id))
    }

    async fn restore_backup(
        &self,
        request: Request<v1::RestoreBackupRequest>,
    ) -> Result<Response<v1::JobAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("RestoreBackup", request)?;
        let v1::RestoreBackupRequest {
            write,
            project,
            name,
            volume,
            new_name,
            new_project,
            networks,
            storage_class,
            keep_volumes,
            halted,
            instant,
        } = request;
        let options = RestoreOptions {
            volume,
            name: new_name,
            project: new_project,
            networks,
            storage_class,
            keeps_volumes: keep_volumes,
            is_halted: halted,
            is_instant: instant,
        };
        self.restore(&caller, id, &caller::target(write.as_ref(), &project, &name), &options).await
    }

    async fn list_vm_backups(
        &self,
        request: Request<v1::ListSnapshotsRequest>,
    ) -> Result<Response<v1::ListVmBackupsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = page::parse_project(&request.project)?;
        let (_, with_vms) = reader.authorise_list(Right::VmRead, project.as_ref()).map_err(error::status)?;
        let (view, with_backups) = reader.authorise_list(Right::VolumeRead, project.as_ref()).map_err(error::status)?;
        let after = vm_wire::parse_page_token(&request.page_token)?;
        let vms = view
            .vms_by_name(project.as_ref(), after.as_ref())
            .filter(|vm| request.vm.is_empty() || vm.meta.name.as_str() == request.vm)
            .filter(|vm| with_vms.contains(&vm.meta.project) && with_backups.contains(&vm.meta.project));
        let now = crate::environment::now();
        let text = SearchText::parse(&request.text).map_err(error::status)?;
        let (vms, next_page_token) = page::search(
            vms,
            request.page_size,
            |vm| page::token_of(&vm.meta),
            |vm| {
                let selecting = schedules(view).filter(|(_, _, schedule)| schedule.selects(&vm.meta));
                let is_found = text.finds(
                    &vm.meta.project,
                    &vm.meta.name,
                    &vm.meta.labels,
                    selecting.flat_map(|(pool, name, _)| [&pool.meta.name, name]),
                );
                is_found
                    .then(|| vm_backups_to_wire(view, vm, now))
                    .filter(|row| !request.overdue || !row.overdue.is_empty())
            },
        );
        Ok(Response::new(v1::ListVmBackupsResponse { vms, next_page_token, revision: view.revision.0 }))
    }

    async fn verify_backup(
        &self,
        request: Request<v1::VerifyBackupRequest>,
    ) -> Result<Response<v1::JobAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("VerifyBackup", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.verify_backup(&caller, &target).await.map_err(error::status)?;
        Ok(job::answer(&done, id))
    }

    async fn delete_snapshot(
        &self,
        request: Request<v1::DeleteSnapshotRequest>,
    ) -> Result<Response<v1::SnapshotAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteSnapshot", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_snapshot(&caller, &target).await.map_err(error::status)?;
        Ok(Response::new(v1::SnapshotAnswer { snapshot: None, revision: done.revision.0, request_id: id }))
    }

    async fn export_snapshot(
        &self,
        request: Request<v1::ExportSnapshotRequest>,
    ) -> Result<Response<Self::ExportSnapshotStream>, Status> {
        export::start(&self.0, request).await.map(Response::new)
    }

    async fn list_backup_files(
        &self,
        request: Request<v1::ListBackupFilesRequest>,
    ) -> Result<Response<Self::ListBackupFilesStream>, Status> {
        export::list_files(&self.0, request).await.map(Response::new)
    }

    async fn plan_restores(
        &self,
        request: Request<v1::PlanRestoresRequest>,
    ) -> Result<Response<Self::PlanRestoresStream>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let v1::PlanRestoresRequest {
            consistency: _,
            project,
            selector,
            pool,
            before_ms,
            storage_class,
            keep_volumes,
            instant,
        } = request;
        let selection = RestoreSelection {
            project: page::parse_project(&project)?,
            selector,
            pool: (!pool.is_empty()).then(|| admit::parse_name("pool", &pool)).transpose().map_err(error::status)?,
            before: before_ms.map(Timestamp::from_millis),
            options: RestoreOptions {
                storage_class,
                keeps_volumes: keep_volumes,
                is_instant: instant,
                ..RestoreOptions::default()
            },
        };
        reader.authorise_list(Right::VmCreate, selection.project.as_ref()).map_err(error::status)?;
        Ok(Response::new(export::spawn_stream(&self.0, |context, sender| async move {
            let plan = context.cluster_handle.plan_restores(&context.hosts, &reader, &selection).await;
            for planned in plan.map_err(error::status)? {
                drop(sender.send(Ok(planned_to_wire(planned))).await);
            }
            Ok(())
        })))
    }
}
