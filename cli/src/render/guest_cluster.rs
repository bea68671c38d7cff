//! Guest clusters and their nodes as text.

use berth_model::guest_cluster::{AddonFile, NodePool};
use berth_model::{Bytes, Millis};
use berth_text::terminal::single_line;
use berth_view::GuestClusterView;
use berth_view::guest_cluster::{EtcdBackupView, GuestClusterStatusView, NodeView};
use berth_view::spec::{EtcdBackupSpec, GuestClusterSpec, NodePoolSpec, rule_lines};

use super::table::{Cell, Table, Tone};
use super::{Style, fields, indented, key_value_list, keyword, section, text_or_dash, time_with_age};
use crate::duration::{format_age, format_exactly};

fn phase_cell(phase: &str) -> Cell {
    let tone = match phase {
        "Ready" => Tone::Good,
        "Degraded" | "Failed" => Tone::Bad,
        _ => Tone::Waiting,
    };
    Cell::toned(phase, tone)
}

/// Ready and requested nodes of some pools, as `2/3`.
fn ready_count<'a>(
    status: &GuestClusterStatusView,
    pools: impl IntoIterator<Item = (&'a str, &'a NodePoolSpec)>,
) -> String {
    let (mut ready, mut requested) = (0, 0);
    for (name, pool) in pools {
        ready += status.ready_nodes.get(name).copied().unwrap_or_default();
        requested += pool.count.unwrap_or_default();
    }
    format!("{ready}/{requested}")
}

fn workers(spec: &GuestClusterSpec) -> impl Iterator<Item = (&str, &NodePoolSpec)> {
    spec.workers.iter().flatten().map(|pool| (pool.name(), pool))
}

pub(crate) fn list(clusters: &[GuestClusterView], all_projects: bool, style: Style) -> String {
    if clusters.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new(["PROJECT", "NAME", "PHASE", "VERSION", "CONTROL PLANE", "WORKERS", "ENDPOINT", "AGE", "MESSAGE"]);
    if !all_projects {
        table.hide_column(0);
    }
    for GuestClusterView { metadata, spec, status, .. } in clusters {
        let status = status.clone().unwrap_or_default();
        table.add_row([
            Cell::plain(&metadata.project),
            Cell::plain(&metadata.name),
            phase_cell(&status.phase),
            Cell::plain(text_or_dash(&status.version)),
            Cell::plain(ready_count(&status, [(NodePool::CONTROL_PLANE, &spec.control_plane)])),
            Cell::plain(ready_count(&status, workers(spec))),
            Cell::plain(&status.endpoint),
            Cell::plain(format_age(style.now.since(metadata.created_at))),
            Cell::plain(&status.message),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn show(cluster: &GuestClusterView, style: Style) -> String {
    let GuestClusterView { metadata, spec, status, .. } = cluster;
    let seconds = |seconds: Option<u64>| seconds.map(|seconds| format_exactly(Millis::seconds(seconds)));
    let has_cni = spec.addons.iter().flatten().any(|addon| addon.name == AddonFile::CNI);
    let routing = if has_cni { "by the add-on cni" } else { "routed by Berth" };
    let of_status = |text: fn(&GuestClusterStatusView) -> &String| status.as_ref().map(text).cloned();
    let kubeadm = spec.kubeadm.clone().unwrap_or_default();
    let rows = [
        ("Name", Some(metadata.name.clone())),
        ("Project", Some(metadata.project.clone())),
        ("Uid", Some(metadata.uid.clone())),
        ("Labels", Some(key_value_list(&metadata.labels))),
        ("Phase", of_status(|status| &status.phase)),
        ("Message", of_status(|status| &status.message)),
        ("Endpoint", of_status(|status| &status.endpoint)),
        ("Version", of_status(|status| &status.version)),
        ("Image", Some(spec.image.clone())),
        ("Node subnet", spec.node_subnet.clone()),
        ("Pod subnet", spec.pod_subnet.as_ref().map(|subnet| format!("{subnet}, {routing}"))),
        ("Service subnet", spec.service_subnet.clone()),
        ("DNS servers", spec.dns_servers.as_ref().map(|servers| servers.join(", "))),
        ("Add-ons", Some(addon_names(spec).join(", "))),
        ("Add-on images", spec.images.as_ref().map(key_value_list)),
        ("API names", kubeadm.api_names.map(|names| names.join(", "))),
        ("Flags", kubeadm.flags.as_ref().map(key_value_list)),
        ("Files", kubeadm.files.map(|files| files.into_iter().map(|file| file.name).collect::<Vec<_>>().join(", "))),
        ("Backups of etcd", spec.etcd_backups.as_ref().map(schedule)),
        (
            "Last backup",
            status.as_ref().and_then(|status| Some(time_with_age(status.last_backup.as_ref()?.saved_at, style))),
        ),
        ("Kubeconfigs of", status.as_ref().map(|status| status.kubeconfig_holders.join(", "))),
        ("Replace after", seconds(spec.replace_after_seconds)),
        ("Drain timeout", seconds(spec.drain_timeout_seconds)),
        ("Slow", (spec.slow == Some(true)).then(|| "yes: Kubernetes has long timeouts".to_owned())),
        ("Created", Some(time_with_age(metadata.created_at, style))),
    ];
    let rows = rows
        .into_iter()
        .filter_map(|(label, value)| Some((label, single_line(value.filter(|text| !text.is_empty())?))));
    let status = status.clone().unwrap_or_default();
    let steps = status.steps.iter().filter(|_| status.phase != "Ready");
    let steps =
        steps.map(|step| (step.name.as_str(), if step.done { "done".into() } else { single_line(&step.message) }));
    [
        fields(&rows.collect::<Vec<_>>()),
        section("Steps", &steps.collect::<Vec<_>>()),
        pools(spec, &status, style),
        nodes(&status.nodes, style),
        status.nodes.iter().filter_map(console).flat_map(|text| ["\n".to_owned(), text, "\n".to_owned()]).collect(),
    ]
    .concat()
}

fn schedule(spec: &EtcdBackupSpec) -> String {
    let rules = [
        ("last", spec.keep_last),
        ("daily", spec.keep_daily),
        ("weekly", spec.keep_weekly),
        ("monthly", spec.keep_monthly),
    ];
    let rules: Vec<_> = rules.into_iter().filter_map(|(rule, count)| Some(format!("{rule} {}", count?))).collect();
    let every = format_exactly(Millis::seconds(spec.every_seconds.unwrap_or_default()));
    format!("every {every} into pool {}; keeps {}", spec.pool, rules.join(", "))
}

pub(crate) fn backups(backups: &[EtcdBackupView], style: Style) -> String {
    if backups.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["TIME", "AGE", "VERSION", "SIZE", "BEFORE UPGRADE"]);
    for backup in backups {
        table.add_row([
            Cell::plain(backup.saved_at.to_string()),
            Cell::plain(format_age(style.now.since(backup.saved_at))),
            Cell::plain(&backup.version),
            Cell::plain(Bytes::mib(backup.size_bytes.div_ceil(1 << 20)).to_string()),
            Cell::plain(if backup.before_upgrade { "yes" } else { "no" }),
        ]);
    }
    table.render(style.colour)
}

fn addon_names(spec: &GuestClusterSpec) -> Vec<String> {
    let built_in = [
        (spec.cloud_controller == Some(true)).then(|| "cloud controller manager".to_owned()),
        spec.storage_classes.as_ref().map(|classes| format!("CSI driver ({})", classes.join(", "))),
        (spec.node_exporter == Some(true)).then(|| "node-exporter".to_owned()),
    ];
    built_in.into_iter().flatten().chain(spec.addons.iter().flatten().map(|addon| addon.name.clone())).collect()
}

fn pools(spec: &GuestClusterSpec, status: &GuestClusterStatusView, style: Style) -> String {
    let mut table = Table::new(["NAME", "READY", "CPUS", "MEMORY", "DISK", "PERFORMANCE", "DETAILS"]);
    for (name, pool) in [(NodePool::CONTROL_PLANE, &spec.control_plane)].into_iter().chain(workers(spec)) {
        let details = [
            pool.max.map(|max| format!("scales from {} to {max}", pool.min.unwrap_or_default())),
            pool.instance_type.as_ref().map(|name| format!("instance type {name}")),
            pool.storage_class.as_ref().map(|name| format!("class {name}")),
            pool.labels.as_ref().map(|labels| format!("labels {}", key_value_list(labels))),
            pool.taints.as_ref().map(|taints| format!("taints {}", taints.join(", "))),
        ];
        let details: Vec<_> = details.into_iter().flatten().chain(pool.rules.iter().flat_map(rule_lines)).collect();
        let [memory, disk] = [pool.memory, pool.disk_size].map(|amount| amount.map(|amount| amount.0.to_string()));
        table.add_row([
            Cell::plain(name),
            Cell::plain(ready_count(status, [(name, pool)])),
            Cell::plain(pool.cpus.unwrap_or_default().to_string()),
            Cell::plain(memory.unwrap_or_default()),
            Cell::plain(disk.unwrap_or_default()),
            Cell::plain(pool.performance.as_ref().map_or_default(keyword)),
            Cell::plain(details.join("; ")),
        ]);
    }
    format!("\nPools\n{}", indented(&table.render(style.colour)))
}

fn nodes(nodes: &[NodeView], style: Style) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "STATE", "VERSION", "HOST", "ADDRESS", "PODS", "AGE", "MESSAGE"]);
    for node in nodes {
        table.add_row([
            Cell::plain(&node.name),
            match (node.stage.as_str(), node.ready) {
                ("Joined", true) => Cell::toned("Ready", Tone::Good),
                ("Joined", false) => Cell::toned("NotReady", Tone::Bad),
                (stage, _) => Cell::toned(stage, Tone::Waiting),
            },
            Cell::plain(text_or_dash(&node.version)),
            Cell::plain(text_or_dash(&node.host)),
            Cell::plain(text_or_dash(&node.address)),
            Cell::plain(text_or_dash(&node.pod_prefix)),
            Cell::plain(format_age(style.now.since(node.created_at))),
            Cell::plain(&node.message),
        ]);
    }
    format!("\nNodes\n{}", indented(&table.render(style.colour)))
}

/// The end of a hanging node's console below a heading, without a last line break.
pub(crate) fn console(node: &NodeView) -> Option<String> {
    let lines: Vec<_> =
        node.console.lines().map(|line| format!("  | {}", single_line(line)).trim_end().to_owned()).collect();
    (!lines.is_empty()).then(|| format!("End of the console of {}\n{}", node.name, lines.join("\n")))
}
