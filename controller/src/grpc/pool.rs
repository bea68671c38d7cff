//! API service for pools and storage classes.

use std::collections::BTreeMap;

use berth_control::admit::{self, BackupPoolRequest, CreatePool, CreateStorageClass, ScheduleChanges, ScheduleRequest};
use berth_control::backups::pool_warning;
use berth_control::storage::{UsableClass, usable_classes};
use berth_control::{Answer, Error, ErrorKind};
use berth_model::access::Right;
use berth_model::host::{Host, Liveness};
use berth_model::image::Sha256Digest;
use berth_model::storage::{
    BackupSchedule, ImageInPool, Pool, PoolKind, PoolOnHost, PoolServer, RbdPool, StorageClassSpec, VolumeGroup,
};
use berth_model::volume::IoLimits;
use berth_model::{Bytes, Meta, Millis, Name};
use berth_proto::v1;
use berth_proto::v1::pool_service_server::PoolService;
use berth_state::Cluster;
use berth_state::restore::are_disks_withheld;
use tonic::{Request, Response, Status};

use super::{ServiceContext, auth, caller, error};
use crate::access_log::AccessLogEntry;

pub(super) struct Service(pub(super) ServiceContext);

pub(super) fn to_wire(view: &Cluster, pool: &Pool) -> v1::StoragePool {
    let kind = &pool.spec.kind;
    let mut spec = v1::StoragePoolSpec {
        kind: kind.name().into(),
        overcommit_percent: pool.spec.overcommit_percent,
        preallocate: pool.spec.preallocates,
        copy: pool.backups.copy.as_ref().map(|copy| v1::PoolCopySettings {
            source: copy.settings.source.to_string(),
            keep_deleted_ms: Some(copy.settings.keeps_deleted.0),
            bandwidth_bytes: copy.settings.bandwidth.unwrap_or_default().0,
        }),
        secret: kind.secret().map_or_default(|secret| format!("{}/{}", secret.project, secret.name)),
        witness_lun: pool.witness_lun.clone().unwrap_or_default(),
        access: pool.backups.access.name().into(),
        key: pool.backups.key.as_ref().map_or_default(|key| format!("{}/{}", key.project, key.name)),
        schedules: pool.backups.schedules.iter().map(schedule_to_wire).collect(),
        ..Default::default()
    };
    match kind.clone() {
        PoolKind::Local => {}
        PoolKind::Directory { path } | PoolKind::SharedDirectory { path } | PoolKind::BackupDirectory { path } => {
            spec.location = path;
        }
        PoolKind::LvmThin { volume_group, thin_pool } => spec.location = format!("{volume_group}/{thin_pool}"),
        PoolKind::Block { devices } | PoolKind::SharedLvm { devices } => spec.devices = devices,
        PoolKind::S3 { url, region, secret: _ } => (spec.location, spec.region) = (url, region),
        PoolKind::Rbd(RbdPool { monitors, pool, user, secret: _ }) => {
            (spec.location, spec.monitors, spec.user) = (pool, monitors, user);
        }
    }
    match pool.spec.server.clone() {
        Some(PoolServer::Nfs { export, options }) => (spec.nfs, spec.nfs_options) = (export, options),
        Some(PoolServer::Iscsi { portals, target }) => (spec.portals, spec.target) = (portals, target),
        None => {}
    }
    let mut hosts: Vec<_> = view.hosts.values().map(|host| host_to_wire(view, pool, host)).collect();
    hosts.sort_by(|a, b| a.host.cmp(&b.host));
    let mut spaces = hosts.iter().filter_map(|host| host.space);
    let add = |a: v1::PoolSpace, b: v1::PoolSpace| v1::PoolSpace {
        capacity_bytes: a.capacity_bytes.saturating_add(b.capacity_bytes),
        free_bytes: a.free_bytes.saturating_add(b.free_bytes),
        booked_bytes: a.booked_bytes.saturating_add(b.booked_bytes),
    };
    let space = if kind.is_shared() { spaces.next() } else { spaces.reduce(add) };
    let ready_hosts = hosts.iter().map(|host| u32::from(host.ready)).sum();
    v1::StoragePool {
        // The only annotation of a pool is shown as `withheld`.
        meta: Some((&Meta { annotations: BTreeMap::new(), ..pool.meta.clone() }).into()),
        withheld: pool.is_withheld() || are_disks_withheld(view, pool),
        spec: Some(spec),
        shared: kind.is_shared(),
        ready_hosts,
        space,
        hosts,
        health: view.group_obstacle(pool).unwrap_or_else(|| view.pool_health(pool).unwrap_or_default().into()),
        missing_images: if kind.stores_images() { missing_images(view, pool) } else { Vec::new() },
        being_read: pool.backups.is_being_read,
        copy_complete_at_ms: pool.backups.copy.as_ref().and_then(|copy| Some(copy.complete_at?.as_millis())),
        copy_failure: pool.backups.copy.as_ref().map_or_default(|copy| copy.failure.clone()),
        state_saved_at_ms: pool
            .backups
            .state_saved_at
            .iter()
            .map(|(schedule, at)| (schedule.to_string(), at.as_millis()))
            .collect(),
    }
}

fn missing_images(view: &Cluster, pool: &Pool) -> Vec<v1::MissingPoolImage> {
    /// The rest appears when these have been copied.
    const MAX_LISTED: usize = 100;
    let missing = view.missing_pool_images().remove(&pool.meta.name).unwrap_or_default();
    let is_withheld = are_disks_withheld(view, pool);
    let to_wire = |image: &Sha256Digest| {
        let reason = match pool.images.get(image) {
            Some(ImageInPool::Failed { reason }) => reason,
            Some(ImageInPool::Unsupported) => "no host of the pool can store images; upgrade berth-hostd",
            None if is_withheld => "the pool may have it; no host can look while the pool is withheld",
            Some(ImageInPool::Stored) | None => "it is being copied",
        };
        v1::MissingPoolImage { sha256: image.to_string(), reason: reason.into() }
    };
    missing.iter().take(MAX_LISTED).map(to_wire).collect()
}

fn schedule_to_wire((name, schedule): (&Name, &BackupSchedule)) -> v1::BackupSchedule {
    let BackupSchedule {
        vms,
        project,
        saves_state,
        every,
        at,
        time_zone,
        retention,
        keeps_deleted,
        verify_every,
        max_running,
        bandwidth,
    } = schedule.clone();
    v1::BackupSchedule {
        name: name.to_string(),
        selector: vms.map(|selector| selector.to_text()),
        project: project.map_or_default(|project| project.to_string()),
        cluster_state: saves_state,
        every_ms: every.0,
        at_ms: at.0,
        time_zone: time_zone.name,
        retention: Some(retention.into()),
        keep_deleted_ms: keeps_deleted.map(|span| span.0),
        verify_every_ms: verify_every.unwrap_or_default().0,
        max_running,
        bandwidth_bytes: bandwidth.unwrap_or_default().0,
    }
}

fn schedule_request(wire: v1::BackupSchedule) -> ScheduleRequest {
    let v1::BackupSchedule {
        name,
        selector,
        project,
        cluster_state,
        every_ms,
        at_ms,
        time_zone,
        retention,
        keep_deleted_ms,
        verify_every_ms,
        max_running,
        bandwidth_bytes,
    } = wire;
    ScheduleRequest {
        name,
        selector,
        project,
        saves_state: cluster_state,
        every: Millis(every_ms),
        at: Millis(at_ms),
        time_zone,
        retention: retention.unwrap_or_default().into(),
        keeps_years: retention.is_none_or(|rules| rules.yearly.is_none()),
        keeps_deleted: keep_deleted_ms.map(Millis),
        verify_every: Millis(verify_every_ms),
        max_running,
        bandwidth: Bytes(bandwidth_bytes),
    }
}

fn copy_request(
    v1::PoolCopySettings { source, keep_deleted_ms, bandwidth_bytes }: v1::PoolCopySettings,
) -> admit::CopyRequest {
    admit::CopyRequest { source, keeps_deleted: keep_deleted_ms.map(Millis), bandwidth: Bytes(bandwidth_bytes) }
}

fn host_to_wire(view: &Cluster, pool: &Pool, host: &Host) -> v1::PoolHost {
    let state = view.pool_on_host(pool, host.uid());
    let mut wire = v1::PoolHost { host: host.meta.name.to_string(), checked: state.is_some(), ..Default::default() };
    match (view.pool_space(pool, host), state) {
        _ if host.liveness != Liveness::Alive => wire.reason = "the host sends no heartbeats".into(),
        (Ok(space), _) => {
            let booked_bytes = view.booked_in_pool(pool, host.uid()).0;
            wire.ready = true;
            wire.space =
                Some(v1::PoolSpace { capacity_bytes: space.capacity.0, free_bytes: space.free.0, booked_bytes });
        }
        (Err(_), Some(PoolOnHost::Unavailable { reason })) if reason.contains(PoolOnHost::PREPARING) => {
            wire.checked = reason == VolumeGroup::NOT_CREATED && !pool.group.failure.is_empty();
            wire.reason.clone_from(if wire.checked { &pool.group.failure } else { reason });
        }
        (Err(_), Some(PoolOnHost::Unavailable { reason })) => wire.reason.clone_from(reason),
        (Err(_), _) => wire.reason = "the host has not checked it yet".into(),
    }
    if let Some(PoolOnHost::Ready { capabilities, devices, .. }) = state {
        let kind = &pool.spec.kind;
        let all = [
            ("shared", kind.is_shared()),
            ("reflink", capabilities.reflink),
            ("thin", capabilities.thin),
            ("direct-io", capabilities.direct_io),
            ("snapshots", !kind.is_for_backups() && !matches!(kind, PoolKind::Block { .. })),
            ("online-grow", !kind.is_for_backups() && !matches!(kind, PoolKind::Block { .. })),
        ];
        wire.capabilities = all.into_iter().filter(|(_, has)| *has).map(|(name, _)| name.into()).collect();
        wire.file_system.clone_from(&capabilities.file_system);
        wire.devices =
            devices.iter().map(|(name, size)| v1::PoolDevice { name: name.clone(), size_bytes: size.0 }).collect();
    }
    wire
}

pub(super) fn class_to_wire(meta: &Meta, spec: &StorageClassSpec) -> v1::StorageClass {
    let StorageClassSpec { pool, is_default, max_size, limits: IoLimits { iops, bandwidth } } = spec;
    let spec = v1::StorageClassSpec {
        pool: pool.to_string(),
        is_default: *is_default,
        max_size_bytes: max_size.map(|size| size.0),
        iops_limit: *iops,
        bandwidth_limit_bytes: bandwidth.map(|bytes| bytes.0),
    };
    v1::StorageClass { meta: Some(meta.into()), spec: Some(spec), implicit: false }
}

/// `adds_backups`: whether the change may lead to backups of VMs.
fn pool_answer(answer: &Answer, name: &str, request_id: String, adds_backups: bool) -> Response<v1::PoolAnswer> {
    let pool = answer.view.pools().find(|pool| pool.meta.name.as_str() == name).map(|pool| to_wire(&answer.view, pool));
    let warnings = pool_warning(&answer.view, name).filter(|_| adds_backups).into_iter().collect();
    Response::new(v1::PoolAnswer { pool, revision: answer.revision.0, request_id, warnings })
}

fn class_answer(answer: &Answer, name: &str, request_id: String) -> Response<v1::StorageClassAnswer> {
    let storage_class = answer.view.storage.classes.get(name).map(|class| class_to_wire(&class.meta, &class.spec));
    Response::new(v1::StorageClassAnswer { storage_class, revision: answer.revision.0, request_id })
}

impl PoolService for Service {
    async fn create_pool(&self, request: Request<v1::CreatePoolRequest>) -> Result<Response<v1::PoolAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreatePool", request)?;
        let v1::StoragePoolSpec {
            kind,
            location,
            devices,
            region,
            secret,
            overcommit_percent,
            witness_lun,
            access,
            key,
            schedules,
            monitors,
            user,
            preallocate,
            copy,
            nfs,
            nfs_options,
            portals,
            target,
        } = request.spec.ok_or_else(|| error::missing("spec"))?;
        let backups = BackupPoolRequest {
            access,
            key,
            copy: copy.map(copy_request),
            schedules: schedules.into_iter().map(schedule_request).collect(),
        };
        let request = CreatePool {
            name: request.name,
            kind,
            location,
            devices,
            region,
            secret,
            monitors,
            user,
            overcommit_percent,
            preallocates: preallocate,
            server: admit::ServerRequest { nfs, nfs_options, portals, target },
        };
        let done = self
            .0
            .cluster_handle
            .create_pool(&caller, &request, &witness_lun, &backups)
            .await
            .map_err(error::status)?;
        Ok(pool_answer(&done, &request.name, id, true))
    }

    async fn get_pool(&self, request: Request<v1::GetPoolRequest>) -> Result<Response<v1::PoolAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let name = admit::parse_name("pool name", &request.name).map_err(error::status)?;
        let pool = view.pool(&name).ok_or_else(|| {
            let missing = Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no pool {name:?}"));
            error::status(missing.hint("'berth pool list' shows the existing ones"))
        })?;
        Ok(Response::new(v1::PoolAnswer {
            pool: Some(to_wire(view, pool)),
            revision: view.revision.0,
            request_id: String::new(),
            warnings: Vec::new(),
        }))
    }

    async fn list_pools(
        &self,
        request: Request<v1::ListPoolsRequest>,
    ) -> Result<Response<v1::ListPoolsResponse>, Status> {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        let pools = view.pools().map(|pool| v1::StoragePool { hosts: Vec::new(), ..to_wire(view, pool) }).collect();
        Ok(Response::new(v1::ListPoolsResponse { pools, revision: view.revision.0 }))
    }

    async fn update_pool(&self, request: Request<v1::UpdatePoolRequest>) -> Result<Response<v1::PoolAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdatePool", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let copy = request.copy.map(copy_request);
        let changes = admit::PoolChanges {
            copy: copy.as_ref(),
            overcommit_percent: request.overcommit_percent,
            add_devices: &request.add_devices,
            witness_lun: request.witness_lun.as_deref(),
            monitors: &request.monitors,
            takes_over: request.take_over,
        };
        let adds_backups =
            request.take_over || request.put_schedules.iter().any(|schedule| schedule.selector.is_some());
        let put = request.put_schedules.into_iter().map(schedule_request).collect();
        let done = self
            .0
            .cluster_handle
            .update_pool(&caller, &target, changes, &ScheduleChanges { put, remove: request.remove_schedules })
            .await
            .map_err(error::status)?;
        Ok(pool_answer(&done, &request.name, id, adds_backups))
    }

    async fn delete_pool(&self, request: Request<v1::DeletePoolRequest>) -> Result<Response<v1::PoolAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeletePool", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done =
            self.0.cluster_handle.delete_pool(&caller, &target, request.keep_backups).await.map_err(error::status)?;
        Ok(pool_answer(&done, &request.name, id, false))
    }

    async fn export_pool_key(&self, request: Request<v1::GetPoolRequest>) -> Result<Response<v1::PoolKey>, Status> {
        let from = auth::client_address(&request);
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let name = admit::parse_name("pool name", &request.name).map_err(error::status)?;
        let key = self.0.cluster_handle.pool_key(&reader, &name).map_err(error::status)?;
        self.0.access_log.record(AccessLogEntry {
            actor: reader.actor().to_string(),
            from,
            method: "PoolService/ExportPoolKey".into(),
            about: name.to_string(),
            outcome: "ok".into(),
            ..AccessLogEntry::default()
        });
        Ok(Response::new(v1::PoolKey { key: key.0 }))
    }

    async fn create_storage_class(
        &self,
        request: Request<v1::CreateStorageClassRequest>,
    ) -> Result<Response<v1::StorageClassAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateStorageClass", request)?;
        let v1::StorageClassSpec { pool, is_default, max_size_bytes, iops_limit, bandwidth_limit_bytes } =
            request.spec.ok_or_else(|| error::missing("spec"))?;
        let (max_size, limits) =
            (max_size_bytes.map(Bytes), super::volume::io_limits(iops_limit, bandwidth_limit_bytes));
        let request = CreateStorageClass { name: request.name, pool, is_default, max_size, limits };
        let done = self.0.cluster_handle.create_storage_class(&caller, &request).await.map_err(error::status)?;
        Ok(class_answer(&done, &request.name, id))
    }

    async fn list_storage_classes(
        &self,
        request: Request<v1::ListStorageClassesRequest>,
    ) -> Result<Response<v1::ListStorageClassesResponse>, Status> {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let to_wire = |UsableClass { meta, spec, is_implicit }| v1::StorageClass {
            implicit: is_implicit,
            ..class_to_wire(meta, &spec)
        };
        let storage_classes = usable_classes(view).into_iter().map(to_wire).collect();
        Ok(Response::new(v1::ListStorageClassesResponse { storage_classes, revision: view.revision.0 }))
    }

    async fn update_storage_class(
        &self,
        request: Request<v1::UpdateStorageClassRequest>,
    ) -> Result<Response<v1::StorageClassAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateStorageClass", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self
            .0
            .cluster_handle
            .set_default_storage_class(&caller, &target, request.is_default)
            .await
            .map_err(error::status)?;
        Ok(class_answer(&done, &request.name, id))
    }

    async fn delete_storage_class(
        &self,
        request: Request<v1::DeleteStorageClassRequest>,
    ) -> Result<Response<v1::StorageClassAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteStorageClass", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self.0.cluster_handle.delete_storage_class(&caller, &target).await.map_err(error::status)?;
        Ok(class_answer(&done, &request.name, id))
    }
}
