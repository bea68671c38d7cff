//! Checks whether a machine is ready to become a host or a controller, before it joins.
//!
//! Each check returns what it found and, unless all is well, what to do about it.

mod cluster;
mod disk;
mod failover;
mod machine;
mod ports;
mod storage;

use std::path::Path;

use serde::Serialize;

use crate::args::preflight::MachineRole;

pub(crate) use cluster::{Cluster, check_cluster};

#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    Passed,
    /// The machine can join, but something will be slower, missing or at risk.
    Warning,
    /// The machine cannot join, or should not run VMs in production.
    Failed,
}

#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    pub(crate) verdict: Verdict,
    pub(crate) found: String,
    /// What to do; empty if the check passed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) advice: String,
}

impl Finding {
    fn passed(check: &'static str, found: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Passed, found: found.into(), advice: String::new() }
    }

    fn warning(check: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Warning, found: found.into(), advice: advice.into() }
    }

    fn failed(check: &'static str, found: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Failed, found: found.into(), advice: advice.into() }
    }
}

/// Checks of the machine alone, without a cluster. Takes up to some seconds.
pub(crate) fn check_machine(roles: &[MachineRole], data_dir: &Path) -> Vec<Finding> {
    let root = Path::new("/");
    let mut findings = Vec::new();
    if roles.contains(&MachineRole::Host) {
        findings.push(machine::check_kvm());
        findings.push(machine::check_hugepages(root));
        findings.push(machine::check_iommu(root));
        findings.push(machine::check_swap(root));
        findings.push(storage::check_aio(root));
        findings.push(storage::check_lvm());
        findings.push(failover::check_watchdog(root));
        findings.push(failover::check_keeper(root));
    }
    findings.push(machine::check_clock());
    findings.push(disk::check_space(data_dir, roles));
    findings.push(disk::check_sync(data_dir));
    findings.push(ports::check(roles));
    findings
}
