//! Checks which crates may depend on which.
//!
//! The table is the complete form of the one in ARCHITECTURE.md. Other dependencies are rejected, so a new
//! crate or dependency is a decision that is visible in the diff of this file.

use super::Finding;
use crate::workspace::{Kind, Workspace};

/// Every crate may use these.
const FOR_ALL: [&str; 2] = ["berth-text", "berth-yaml"];

/// Each crate of the workspace, and the other ones that it may have as normal or build dependencies.
const ARROWS: &[(&str, &[&str])] = &[
    ("berth-model", &[]),
    ("berth-frame", &[]),
    ("berth-diskformat", &["berth-model"]),
    ("berth-interchange", &["berth-model"]),
    ("berth-pki", &[]),
    ("berth-http", &[]),
    ("berth-oidc", &["berth-http"]),
    ("berth-login", &[]),
    ("berth-notify", &["berth-http", "berth-model"]),
    ("berth-bmc", &["berth-http", "berth-model"]),
    ("berth-telemetry", &[]),
    ("berth-rng", &[]),
    ("berth-text", &[]),
    ("berth-yaml", &[]),
    ("berth-proto", &["berth-model"]),
    ("berth-join", &["berth-pki", "berth-proto"]),
    ("berth-raft", &["berth-frame", "berth-rng", "berth-telemetry"]),
    ("berth-stored", &["berth-model"]),
    ("berth-state", &["berth-frame", "berth-model", "berth-stored"]),
    ("berth-planner", &["berth-model", "berth-state"]),
    ("berth-control", &["berth-model", "berth-planner", "berth-state"]),
    ("berth-kube", &["berth-control", "berth-model", "berth-state"]),
    ("berth-host", &["berth-frame", "berth-model", "berth-stored"]),
    ("berth-simhost", &["berth-host", "berth-model"]),
    ("berth-libvirt", &["berth-host", "berth-model", "berth-telemetry"]),
    ("berth-hoststorage", &["berth-diskformat", "berth-host", "berth-model", "berth-rbd"]),
    ("berth-rbd", &["berth-model"]),
    ("berth-hostsys", &["berth-host", "berth-model"]),
    ("berth-keeper", &["berth-host", "berth-hostsys", "berth-model", "berth-rbd"]),
    ("berth-hostnet", &["berth-hostsys", "berth-model", "berth-telemetry"]),
    ("berth-transfer", &["berth-http"]),
    ("berth-import", &["berth-diskformat", "berth-http", "berth-interchange", "berth-model", "berth-transfer"]),
    ("berth-backup", &["berth-frame", "berth-http", "berth-model", "berth-transfer"]),
    ("berth-usage", &["berth-frame", "berth-model"]),
    (
        "berth-controller",
        &[
            "berth-bmc",
            "berth-control",
            "berth-frame",
            "berth-http",
            "berth-join",
            "berth-kube",
            "berth-model",
            "berth-login",
            "berth-notify",
            "berth-oidc",
            "berth-pki",
            "berth-planner",
            "berth-proto",
            "berth-raft",
            "berth-state",
            "berth-telemetry",
            "berth-update",
            "berth-view",
        ],
    ),
    (
        "berth-hostd",
        &[
            "berth-backup",
            "berth-frame",
            "berth-host",
            "berth-hostnet",
            "berth-hoststorage",
            "berth-hostsys",
            "berth-import",
            "berth-join",
            "berth-keeper",
            "berth-http",
            "berth-rbd",
            "berth-libvirt",
            "berth-model",
            "berth-pki",
            "berth-proto",
            "berth-rng",
            "berth-simhost",
            "berth-telemetry",
            "berth-update",
            "berth-usage",
        ],
    ),
    (
        "berth-cli",
        &[
            "berth-backup",
            "berth-diskformat",
            "berth-frame",
            "berth-hostsys",
            "berth-interchange",
            "berth-join",
            "berth-model",
            "berth-oidc",
            "berth-pki",
            "berth-proto",
            "berth-telemetry",
            "berth-update",
            "berth-view",
        ],
    ),
    ("berth-view", &["berth-model", "berth-pki", "berth-proto"]),
    ("berth-update", &["berth-model", "berth-pki", "berth-proto"]),
    ("berth-appliance", &["berth-model", "berth-pki", "berth-proto", "berth-update"]),
    ("berth-lab", &["berth-pki", "berth-proto"]),
    ("berth-linearizability", &["berth-rng"]),
    ("berth-released", &[]),
    (
        "berth-sim",
        &["berth-control", "berth-host", "berth-model", "berth-planner", "berth-rng", "berth-simhost", "berth-state"],
    ),
    ("berth-raftsim", &["berth-linearizability", "berth-raft", "berth-rng"]),
    ("berth-durability", &["berth-host", "berth-hostd", "berth-model", "berth-raft", "berth-rng"]),
    (
        "berth-fuzz",
        &[
            "berth-cli",
            "berth-control",
            "berth-controller",
            "berth-diskformat",
            "berth-frame",
            "berth-hostd",
            "berth-hostnet",
            "berth-hoststorage",
            "berth-interchange",
            "berth-kube",
            "berth-model",
            "berth-pki",
            "berth-proto",
            "berth-raft",
            "berth-rng",
            "berth-state",
        ],
    ),
    (
        "berth-bench",
        &[
            "berth-backup",
            "berth-frame",
            "berth-host",
            "berth-hostnet",
            "berth-hostsys",
            "berth-http",
            "berth-lab",
            "berth-model",
            "berth-pki",
            "berth-planner",
            "berth-proto",
            "berth-raft",
            "berth-rng",
            "berth-state",
            "berth-telemetry",
        ],
    ),
    ("berth-integration", &["berth-lab", "berth-linearizability", "berth-pki", "berth-proto", "berth-rng"]),
    ("xtask", &["berth-lab"]),
    (
        "berth-features",
        &[
            "berth-bmc",
            "berth-cli",
            "berth-control",
            "berth-controller",
            "berth-diskformat",
            "berth-hostd",
            "berth-hostnet",
            "berth-http",
            "berth-kube",
            "berth-lab",
            "berth-model",
            "berth-planner",
            "berth-raft",
            "berth-state",
        ],
    ),
];

/// Crates whose tests may use every crate of the workspace, because they test the whole system.
const LOOK_AT_EVERYTHING: &[&str] = &["berth-integration", "berth-sim", "berth-bench"];

/// Libraries that only one crate of the workspace may use, and that crate.
const PORTS: &[(&str, &str)] = &[
    ("openraft", "berth-raft"),
    ("virt", "berth-libvirt"),
    ("virt-sys", "berth-libvirt"),
    ("kvm-ioctls", "berth-hostsys"),
    ("kvm-bindings", "berth-hostsys"),
];

/// Libraries that a crate must not depend on, directly or indirectly.
const CLOSURES: &[(&str, &[&str])] = &[
    ("berth-model", &["tokio", "tonic", "prost", "openraft", "virt", "rustls"]),
    ("berth-frame", &["tokio", "tonic", "prost", "openraft", "virt", "rustls"]),
    ("berth-state", &["tokio", "tonic", "prost", "openraft", "virt", "rustls"]),
    ("berth-planner", &["tokio", "tonic", "prost", "openraft", "virt", "rustls"]),
    ("berth-control", &["tonic", "prost", "openraft", "virt", "rustls"]),
    ("berth-host", &["tokio", "tonic", "prost", "openraft", "virt", "rustls"]),
    ("berth-simhost", &["tokio", "tonic", "prost", "openraft", "virt", "rustls"]),
];

/// Every dependency between crates of the workspace must be in the table.
///
/// Tests may use further crates, but none that depends on the tested crate: that would be a cycle.
pub(super) fn workspace_edges(workspace: &Workspace) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, member) in &workspace.members {
        let Some((_, allowed)) = ARROWS.iter().find(|(crate_name, _)| crate_name == name) else {
            findings.push(Finding {
                rule: "dependencies",
                what: format!("crate {name} ({}) is not in the table of allowed dependencies", member.folder),
                why: "without an entry, a crate could depend on anything",
                fix: format!(
                    "add {name} and its allowed dependencies to ARCHITECTURE.md and to xtask/src/tidy/dependencies.rs"
                ),
            });
            continue;
        };
        for edge in &member.edges {
            if !workspace.members.contains_key(&edge.name)
                || edge.name == *name
                || FOR_ALL.contains(&edge.name.as_str())
                || allowed.contains(&edge.name.as_str())
            {
                continue;
            }
            let is_cycle = workspace.members[&edge.name].closure.contains(name);
            if edge.kind == Kind::Dev && (LOOK_AT_EVERYTHING.contains(&name.as_str()) || !is_cycle) {
                continue;
            }
            findings.push(Finding {
                rule: "dependencies",
                what: format!("{name} -> {}, in {}/Cargo.toml", edge.name, member.folder),
                why: "crates stay testable alone, and those that decide stay free of network, disk and hypervisor",
                fix: format!(
                    "move the shared code to a crate that both may use, or define a trait in {name} and implement it in the program; \
                     {name} may use: {}",
                    if allowed.is_empty() { "no crate of the workspace".to_owned() } else { allowed.join(", ") }
                ),
            });
        }
    }
    findings
}

/// Restricted libraries are used only by the crate that owns them.
pub(super) fn ports(workspace: &Workspace) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, member) in &workspace.members {
        for edge in &member.edges {
            if let Some((library, owner)) = PORTS.iter().find(|(library, owner)| edge.name == *library && name != owner)
            {
                findings.push(Finding {
                    rule: "restricted libraries",
                    what: format!("{name} depends on {library}, in {}/Cargo.toml", member.folder),
                    why: "a library that one crate wraps can be replaced, mocked and upgraded in one place",
                    fix: format!("use {owner} instead, and add what is missing there"),
                });
            }
        }
    }
    findings
}

/// The crates that decide do not depend on libraries that do I/O.
pub(super) fn closures(workspace: &Workspace) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, forbidden) in CLOSURES {
        let Some(member) = workspace.members.get(*name) else { continue };
        for library in forbidden.iter().filter(|library| member.closure.contains(**library)) {
            findings.push(Finding {
                rule: "no I/O",
                what: format!("{name} depends on {library}, perhaps indirectly"),
                why: "crates that decide must run in simulations, in tests without a clock, and in any program",
                fix: format!("cargo tree -p {name} -i {library} shows the path of dependencies; remove one of them"),
            });
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::{Edge, Member};

    /// Name, direct dependencies, names of all direct and indirect dependencies.
    type Example<'a> = (&'a str, &'a [(&'a str, Kind)], &'a [&'a str]);

    fn workspace(members: &[Example<'_>]) -> Workspace {
        let members = members
            .iter()
            .map(|(name, edges, closure)| {
                let edges = edges.iter().map(|(to, kind)| Edge { name: (*to).to_owned(), kind: *kind }).collect();
                let closure = closure.iter().map(|below| (*below).to_owned()).collect();
                ((*name).to_owned(), Member { folder: (*name).to_owned(), edges, closure, ..Member::default() })
            })
            .collect();
        Workspace { members }
    }

    #[test]
    fn allowed_dependency_passes() {
        let good = workspace(&[
            ("berth-model", &[("serde", Kind::Normal)], &["serde"]),
            ("berth-proto", &[("berth-model", Kind::Normal)], &["berth-model", "serde"]),
        ]);
        assert_eq!(workspace_edges(&good), []);
    }

    #[test]
    fn reversed_dependency_is_rejected() {
        let broken = workspace(&[
            ("berth-model", &[("berth-proto", Kind::Normal)], &["berth-proto"]),
            ("berth-proto", &[], &[]),
        ]);
        let findings = workspace_edges(&broken);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.starts_with("berth-model -> berth-proto"), "{}", findings[0]);
        assert!(findings[0].fix.contains("no crate of the workspace"), "{}", findings[0]);
    }

    #[test]
    fn build_dependencies_are_checked_too() {
        let broken = workspace(&[("berth-raft", &[("berth-proto", Kind::Build)], &[]), ("berth-proto", &[], &[])]);
        assert_eq!(workspace_edges(&broken).len(), 1);
    }

    #[test]
    fn daemons_must_not_depend_on_each_other() {
        let broken =
            workspace(&[("berth-hostd", &[("berth-controller", Kind::Normal)], &[]), ("berth-controller", &[], &[])]);
        assert_eq!(workspace_edges(&broken).len(), 1);
    }

    #[test]
    fn test_dependencies_must_not_form_a_cycle() {
        let sideways =
            workspace(&[("berth-libvirt", &[("berth-hostsys", Kind::Dev)], &[]), ("berth-hostsys", &[], &[])]);
        assert_eq!(workspace_edges(&sideways), []);
        let round = workspace(&[
            ("berth-state", &[("berth-control", Kind::Dev)], &[]),
            ("berth-control", &[("berth-state", Kind::Normal)], &["berth-state"]),
        ]);
        assert_eq!(workspace_edges(&round).len(), 1);
    }

    #[test]
    fn crate_without_table_entry_is_rejected() {
        let findings = workspace_edges(&workspace(&[("berth-surprise", &[], &[])]));
        assert!(findings[0].what.contains("berth-surprise"), "{}", findings[0]);
    }

    #[test]
    fn restricted_library_is_rejected_in_other_crates() {
        let broken = workspace(&[
            ("berth-raft", &[("openraft", Kind::Normal)], &[]),
            ("berth-controller", &[("openraft", Kind::Dev)], &[]),
            ("berth-hostd", &[("virt", Kind::Normal)], &[]),
        ]);
        let findings = ports(&broken);
        let found: Vec<&str> = findings.iter().map(|finding| finding.what.as_str()).collect();
        assert_eq!(
            found,
            [
                "berth-controller depends on openraft, in berth-controller/Cargo.toml",
                "berth-hostd depends on virt, in berth-hostd/Cargo.toml"
            ]
        );
    }

    #[test]
    fn indirect_io_dependency_is_found() {
        let broken = workspace(&[("berth-model", &[("innocent", Kind::Normal)], &["innocent", "tokio"])]);
        let findings = closures(&broken);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].what.contains("berth-model depends on tokio"), "{}", findings[0]);
    }

    #[test]
    fn table_is_acyclic_and_complete() {
        // There is no cycle if crates can be removed one by one, each after all that it may depend on.
        let mut left: Vec<_> = ARROWS.to_vec();
        while !left.is_empty() {
            let before = left.len();
            let names: Vec<&str> = left.iter().map(|(name, _)| *name).collect();
            left.retain(|(_, allowed)| allowed.iter().any(|to| names.contains(to)));
            assert!(left.len() < before, "dependency cycle between {names:?}");
        }
        for (name, allowed) in ARROWS {
            for to in *allowed {
                assert!(ARROWS.iter().any(|(known, _)| known == to), "{name} -> {to}: the table has no entry for {to}");
            }
        }
    }
}
