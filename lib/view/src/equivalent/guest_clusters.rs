//! Requests about guest clusters.

use std::mem::take;

use berth_model::guest_cluster::NodePool;
use berth_proto::v1;
use serde_json::{Value, json};

use super::command::Command;
use super::{amount, document, metadata, span, take_whole, write_whole};
use crate::performance_name;
use crate::spec::GuestClusterSpec;

pub(super) fn create(request: &mut v1::PutGuestClusterRequest) -> Option<Command> {
    let command = Command::about("kube create", &mut request.project, &mut request.name);
    let command = take_whole(&mut request.spec, |spec| {
        let command = command.text("image", &mut spec.image);
        let command = take_whole(&mut spec.control_plane, |pool| {
            let command = command
                .option("control-plane", take(&mut pool.count).max(1))
                .text("control-plane-instancetype", &mut pool.instance_type)
                .each("control-plane-cpus", pool.cpus.take())
                .each("control-plane-memory", pool.memory_bytes.take().map(amount));
            Some(command.each("control-plane-disk-size", pool.disk_size_bytes.take().map(amount)))
        })?;
        let pools = take(&mut spec.workers);
        // The command always creates a pool.
        let pools = pools.iter().map(|pool| write_whole(pool, pool_text)).collect::<Option<Vec<_>>>();
        let command = command
            .each("pool", pools.filter(|pools| !pools.is_empty())?)
            .text("node-subnet", &mut spec.node_subnet)
            .text("pod-subnet", &mut spec.pod_subnet)
            .text("service-subnet", &mut spec.service_subnet)
            .each("dns-server", take(&mut spec.dns_servers))
            .text("address-pool", &mut spec.address_pool)
            .text("api-address", &mut spec.api_address)
            .flag("no-cloud-controller", spec.cloud_controller.take() == Some(false))
            .each("csi-storage-class", take(&mut spec.storage_classes))
            .flag("node-exporter", take(&mut spec.node_exporter))
            .pairs("addon-image", &mut spec.images)
            .each("ssh-key", take(&mut spec.ssh_keys).first().map(|_| "FILE"))
            .each(
                "backup-pool",
                spec.etcd_backups.take_if(|own| own.every_ms.is_none() && own.retention.is_none()).map(|own| own.pool),
            )
            .flag("slow", spec.slow.take_if(|is_slow| *is_slow).is_some())
            .each("replace-after", spec.replace_after_ms.take().map(span));
        Some(command.each("drain-timeout", spec.drain_timeout_ms.take().map(span)))
    })?;
    Some(command.pairs("label", &mut request.labels))
}

fn pool_text(pool: &mut v1::NodePool) -> Option<String> {
    let name = Some(take(&mut pool.name)).filter(|name| !name.is_empty());
    let mut parts = vec![name.unwrap_or_else(|| NodePool::DEFAULT_WORKERS.into())];
    let settings = [
        ("count", take(&mut pool.count).to_string()),
        ("instancetype", take(&mut pool.instance_type)),
        ("cpus", pool.cpus.take().map_or_default(|cpus| cpus.to_string())),
        ("memory", pool.memory_bytes.take().map_or_default(amount)),
        ("performance", performance_name(take(&mut pool.performance))),
        ("disk-size", pool.disk_size_bytes.take().map_or_default(amount)),
        ("class", take(&mut pool.storage_class)),
        ("min", pool.range.map_or_default(|range| range.min.to_string())),
        ("max", pool.range.take().map_or_default(|range| range.max.to_string())),
    ];
    let settings = settings.into_iter().filter(|(_, value)| !value.is_empty());
    parts.extend(settings.map(|(key, value)| format!("{key}={value}")));
    // A comma would begin another setting.
    parts.iter().all(|part| !part.contains(',')).then(|| parts.join(","))
}

/// The spec of a manifest, if the command line reads it as the same request.
fn manifest_spec(request: &mut v1::PutGuestClusterRequest) -> Option<GuestClusterSpec> {
    let mut wire = request.spec.take()?;
    wire.control_plane.get_or_insert_default().name.clear();
    for pool in wire.control_plane.iter_mut().chain(&mut wire.workers) {
        pool.rules.take_if(|rules| *rules == v1::Rules::default());
    }
    let spec = GuestClusterSpec::from(wire.clone());
    (v1::GuestClusterSpec::from(spec.clone()) == wire).then_some(spec)
}

fn manifest_of(request: &mut v1::PutGuestClusterRequest, spec: &GuestClusterSpec) -> Value {
    let meta = metadata(Some(&mut request.project), &mut request.name, &mut request.labels);
    document("GuestCluster", meta, json!({"spec": spec}))
}

pub(super) fn manifest(request: &mut v1::PutGuestClusterRequest) -> Option<Value> {
    let spec = manifest_spec(request)?;
    Some(manifest_of(request, &spec))
}

/// A list that a manifest leaves out would stay as it is.
pub(super) fn changed_manifest(request: &mut v1::PutGuestClusterRequest) -> Option<Value> {
    let mut spec = manifest_spec(request)?;
    spec.storage_classes.get_or_insert_default();
    spec.images.get_or_insert_default();
    spec.addons.get_or_insert_default();
    spec.ssh_keys.get_or_insert_default();
    Some(manifest_of(request, &spec))
}

pub(super) fn scale(request: &mut v1::ScaleGuestClusterRequest) -> Option<Command> {
    let command = Command::about("kube scale", &mut request.project, &mut request.name);
    let (mut pool, count) = (take(&mut request.pool), take(&mut request.count));
    Some(if pool == NodePool::CONTROL_PLANE {
        command.option("control-plane", count)
    } else {
        command.text("pool", &mut pool).option("workers", count)
    })
}

pub(super) fn upgrade(request: &mut v1::UpgradeGuestClusterRequest) -> Option<Command> {
    Some(Command::about("kube upgrade", &mut request.project, &mut request.name).text("image", &mut request.image))
}

pub(super) fn back_up(request: &mut v1::BackUpGuestClusterRequest) -> Option<Command> {
    Some(Command::about("kube backup", &mut request.project, &mut request.name))
}

pub(super) fn restore(request: &mut v1::RestoreGuestClusterRequest) -> Option<Command> {
    let command =
        Command::about("kube restore", &mut request.project, &mut request.name).text("pool", &mut request.pool);
    Some(command.each("backup", request.saved_at_ms.take().map(berth_model::Timestamp::from_millis)).flag("yes", true))
}

pub(super) fn revoke(request: &mut v1::RevokeGuestCredentialsRequest) -> Option<Command> {
    let command = Command::about("kube revoke", &mut request.project, &mut request.name)
        .each("holder", take(&mut request.holders));
    Some(
        command.flag("all-holders", take(&mut request.all_holders)).flag("addon-token", take(&mut request.addon_token)),
    )
}

pub(super) fn kubeconfig(request: &mut v1::GetKubeconfigRequest) -> Option<Command> {
    let command = Command::about("kube kubeconfig", &mut request.project, &mut request.name);
    Some(command.each("valid-for", request.valid_for_ms.take().map(span)))
}
