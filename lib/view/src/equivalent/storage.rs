//! Requests about images, volumes, snapshots and pools.

use std::collections::BTreeMap;
use std::mem::take;

use berth_model::Bytes;
use berth_model::storage::{Pool, PoolAccess};
use berth_proto::v1;
use serde_json::{Value, json};

use super::command::Command;
use super::{amount, document, metadata, percent, span, take_whole, without_empty};
use crate::pool::{CopySpecView, PoolSpecView};
use crate::spec::{ByteAmount, ScheduleSpec};

pub(super) fn import_image(request: &mut v1::ImportImageRequest) -> Option<Command> {
    if take(&mut request.refresh) {
        return Some(
            Command::new("image refresh").word(take(&mut request.name)).text("checksum", &mut request.checksum),
        );
    }
    // The request does not have the name of the file.
    let file = (take(&mut request.upload_size_bytes) > 0).then_some("FILE");
    let is_private = take(&mut request.keep);
    let command = if is_private {
        Command::about("image create", &mut request.private_project, &mut request.name)
    } else {
        Command::new("image create").word(take(&mut request.name))
    };
    let command = command
        .flag("private", is_private)
        .each("url", take(&mut request.urls))
        .text("registry", &mut request.registry)
        .each("file", file)
        .text("checksum", &mut request.checksum);
    Some(command.text("secret", &mut request.secret).pairs("label", &mut request.labels))
}

pub(super) fn image_manifest(request: &mut v1::ImportImageRequest) -> Option<Value> {
    let (mut urls, is_private) = (take(&mut request.urls).into_iter(), take(&mut request.keep));
    let spec = json!({
        "url": urls.next(), "mirrors": urls.collect::<Vec<_>>(), "registry": take(&mut request.registry),
        "checksum": take(&mut request.checksum), "secret": take(&mut request.secret),
        "private": is_private.then_some(true),
    });
    Some(document(
        "Image",
        metadata(is_private.then_some(&mut request.private_project), &mut request.name, &mut request.labels),
        json!({"spec": without_empty(spec)}),
    ))
}

fn size(spec: &mut v1::VolumeSpec) -> Option<String> {
    Some(take(&mut spec.size_bytes)).filter(|bytes| *bytes > 0).map(amount)
}

pub(super) fn create_volume(request: &mut v1::CreateVolumeRequest) -> Option<Command> {
    let command = Command::about("volume create", &mut request.project, &mut request.name);
    let command = take_whole(&mut request.spec, |spec| {
        let command = command.each("size", size(spec)).text("image", &mut spec.image);
        Some(limits(command, &mut spec.iops_limit, &mut spec.bandwidth_limit_bytes))
    })?;
    let command =
        command.text("from-volume", &mut request.from_volume).text("from-snapshot", &mut request.from_snapshot);
    Some(command.text("class", &mut request.storage_class).pairs("label", &mut request.labels))
}

fn limits(command: Command, iops: &mut Option<u64>, bandwidth: &mut Option<u64>) -> Command {
    command.each("iops", iops.take()).each("bandwidth", bandwidth.take().map(amount))
}

pub(super) fn volume_manifest(request: &mut v1::CreateVolumeRequest) -> Option<Value> {
    let class = take(&mut request.storage_class);
    let spec = take_whole(&mut request.spec, |spec| {
        Some(without_empty(json!({
            "size": size(spec), "image": take(&mut spec.image), "storageClass": class,
            "iopsLimit": spec.iops_limit.take(), "bandwidthLimit": spec.bandwidth_limit_bytes.take().map(amount),
        })))
    })?;
    let meta = metadata(Some(&mut request.project), &mut request.name, &mut request.labels);
    Some(document("Volume", meta, json!({"spec": spec})))
}

pub(super) fn update_volume(request: &mut v1::UpdateVolumeRequest) -> Option<Command> {
    if let Some(is_excluded) = request.exclude_from_backups.take() {
        let verb = if is_excluded { "volume exclude" } else { "volume include" };
        return Some(Command::about(verb, &mut request.project, &mut request.name));
    }
    Some(match request.size_bytes.take() {
        Some(size) => Command::about("volume resize", &mut request.project, &mut request.name).word(amount(size)),
        None => {
            let command = Command::about("volume limit", &mut request.project, &mut request.name);
            limits(command, &mut request.iops_limit, &mut request.bandwidth_limit_bytes)
        }
    })
}

pub(super) fn move_volume(request: &mut v1::MoveVolumeRequest) -> Option<Command> {
    let command = Command::about("volume move", &mut request.project, &mut request.name);
    Some(command.text("class", &mut request.storage_class).text("host", &mut request.host))
}

pub(super) fn protect_volume(request: &mut v1::ProtectVolumeRequest) -> Option<Command> {
    let verb = if take(&mut request.delete_protected) { "volume protect" } else { "volume unprotect" };
    Some(Command::about(verb, &mut request.project, &mut request.name))
}

pub(super) fn create_snapshot(request: &mut v1::CreateSnapshotRequest) -> Option<Command> {
    let verb = if take(&mut request.backup) { "backup create" } else { "snapshot create" };
    let freeze = request.freeze_ms.take().map(|millis| if millis == 0 { "0".into() } else { span(millis) });
    let command = Command::about(verb, &mut request.project, &mut request.name)
        .text("vm", &mut request.vm)
        .text("volume", &mut request.volume)
        .text("pool", &mut request.pool);
    Some(
        command
            .each("freeze", freeze)
            .flag("full", take(&mut request.full))
            .flag("with-memory", take(&mut request.with_memory))
            .pairs("label", &mut request.labels),
    )
}

pub(super) fn restore_snapshot(request: &mut v1::RestoreSnapshotRequest) -> Option<Command> {
    let command = Command::about("snapshot restore", &mut request.project, &mut request.name);
    Some(command.each("volume", take(&mut request.volumes)).flag("without-memory", take(&mut request.without_memory)))
}

pub(super) fn create_pool(request: &mut v1::CreatePoolRequest) -> Option<Command> {
    let PoolSpecView {
        kind,
        path,
        thin_pool,
        devices,
        ceph_pool,
        monitors,
        ceph_user,
        url,
        region,
        secret,
        overcommit_percent,
        preallocate,
        witness,
        access,
        key,
        schedules,
        copy,
        nfs,
        nfs_options,
        portals,
        target,
    } = request.spec.take()?.into();
    let access = PoolAccess::from_name(&access.unwrap_or_default()).filter(|_| schedules.is_none())?;
    let command = Command::new("pool create")
        .word(take(&mut request.name))
        .option("kind", kind)
        .each("path", path)
        .each("thin-pool", thin_pool)
        .each("device", devices)
        .each("nfs", nfs)
        .each("nfs-options", nfs_options)
        .each("portal", portals)
        .each("target", target)
        .each("ceph-pool", ceph_pool)
        .each("monitor", monitors)
        .each("ceph-user", ceph_user)
        .each("witness", witness)
        .each("url", url)
        .each("region", region)
        .each("secret", secret)
        .each("key-secret", key)
        .flag("preallocate", preallocate.is_some())
        .flag(access.name(), access != PoolAccess::Own);
    let command = match copy {
        Some(copy) => with_copy(command.option("copy-of", &copy.of), &copy),
        None => command,
    };
    Some(command.each("overcommit", overcommit_percent.filter(|number| *number > 0).map(percent)))
}

pub(super) fn pool_manifest(request: &mut v1::CreatePoolRequest) -> Option<Value> {
    let mut spec = PoolSpecView::from(request.spec.take()?);
    spec.overcommit_percent.take_if(|number| *number == 0);
    Some(document("Pool", metadata(None, &mut request.name, &mut BTreeMap::new()), json!({"spec": spec})))
}

pub(super) fn update_pool(request: &mut v1::UpdatePoolRequest) -> Option<Command> {
    let is_of_snapshots = request.name == Pool::local_name().as_str();
    let mut of_schedule = |verb: &str| {
        let (pool, noun) = (take(&mut request.name), if is_of_snapshots { "snapshot" } else { "backup" });
        (Command::new(&format!("{noun} schedule {verb}")), (!is_of_snapshots).then_some(pool))
    };
    if let Some(schedule) = request.remove_schedules.pop() {
        let (command, pool) = of_schedule("delete");
        return Some(command.word(schedule).each("pool", pool));
    }
    if let Some(schedule) = request.put_schedules.pop() {
        let (command, pool) = of_schedule("create");
        return Some(with_schedule(command, schedule.into()).each("pool", pool));
    }
    let command = Command::new("pool update")
        .word(take(&mut request.name))
        .each("overcommit", request.overcommit_percent.take().map(percent))
        .each("device", take(&mut request.add_devices))
        .each("monitor", take(&mut request.monitors))
        .flag("take-over", take(&mut request.take_over));
    let command = match request.copy.take() {
        Some(copy) if copy.source.is_empty() => command.flag("stop-copying", true),
        Some(copy) => with_copy(
            command,
            &CopySpecView { bandwidth: Some(ByteAmount(Bytes(copy.bandwidth_bytes))), ..copy.into() },
        ),
        None => command,
    };
    Some(match request.witness_lun.take() {
        Some(lun) if lun.is_empty() => command.flag("no-witness", true),
        lun => command.each("witness", lun),
    })
}

fn with_copy(command: Command, copy: &CopySpecView) -> Command {
    command
        .each("keep-deleted", copy.keep_deleted)
        .each("bandwidth", copy.bandwidth.map(|ByteAmount(bytes)| amount(bytes.0)))
}

fn with_schedule(command: Command, spec: ScheduleSpec) -> Command {
    let if_set = |count: u32| (count > 0).then_some(count);
    command
        .word(spec.name)
        .flag("all-vms", spec.selector.as_deref() == Some(""))
        .flag("all-projects", spec.selector.is_some() && spec.project.is_none())
        .text("selector", &mut spec.selector.unwrap_or_default())
        .each("project", spec.project)
        .flag("cluster-state", spec.cluster_state)
        .option("every", spec.every)
        .option("at", spec.at)
        .each("time-zone", spec.time_zone)
        .each("keep-last", if_set(spec.keep_last))
        .each("keep-daily", if_set(spec.keep_daily))
        .each("keep-weekly", if_set(spec.keep_weekly))
        .each("keep-monthly", if_set(spec.keep_monthly))
        .each("keep-yearly", if_set(spec.keep_yearly))
        .each("keep-deleted", spec.keep_deleted)
        .each("verify-every", spec.verify_every)
        .each("max-running", if_set(spec.max_running))
        .each("bandwidth", spec.bandwidth.map(|ByteAmount(bytes)| amount(bytes.0)))
}

pub(super) fn create_class(request: &mut v1::CreateStorageClassRequest) -> Option<Command> {
    let command = Command::new("storageclass create").word(take(&mut request.name));
    take_whole(&mut request.spec, |spec| {
        let command = command.text("pool", &mut spec.pool).flag("default", take(&mut spec.is_default));
        let command = command.each("max-size", spec.max_size_bytes.take().map(amount));
        Some(limits(command, &mut spec.iops_limit, &mut spec.bandwidth_limit_bytes))
    })
}

pub(super) fn update_class(request: &mut v1::UpdateStorageClassRequest) -> Option<Command> {
    Some(
        Command::new("storageclass update")
            .word(take(&mut request.name))
            .option("default", take(&mut request.is_default)),
    )
}

pub(super) fn class_manifest(request: &mut v1::CreateStorageClassRequest) -> Option<Value> {
    let spec = crate::StorageClassView::from(v1::StorageClass { spec: request.spec.take(), ..Default::default() }).spec;
    Some(document("StorageClass", metadata(None, &mut request.name, &mut BTreeMap::new()), json!({"spec": spec})))
}
