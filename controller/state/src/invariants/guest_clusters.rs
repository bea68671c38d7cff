//! Invariants of guest clusters.

use std::collections::BTreeSet;

use berth_model::guest_cluster::NodeStage;

use crate::cluster::Cluster;

pub(super) fn check(cluster: &Cluster, broken: &mut Vec<String>) {
    for ((project, name), guest) in &cluster.guest_clusters {
        let mut report = |problem: String| broken.push(format!("guest cluster {project}/{name} {problem}"));
        if (project, name) != (&guest.meta.project, &guest.meta.name) || !cluster.projects.contains_key(project) {
            report("is stored under another name, or has no project".into());
        }
        if let Some((kind, part)) = cluster.missing_part_of(guest) {
            report(format!("lacks its {kind} {part}"));
        }
        if guest.nodes.iter().filter(|node| node.is_founder && node.stage < NodeStage::Deleting).count() > 1 {
            report("has two founders".into());
        }
        let (mut names, mut prefixes) = (BTreeSet::new(), BTreeSet::new());
        for node in &guest.nodes {
            if !names.insert(&node.name) || node.pod_prefix.is_some_and(|prefix| !prefixes.insert(prefix)) {
                report(format!("has the name or the pod prefix of node {} twice", node.name));
            }
        }
    }
}
