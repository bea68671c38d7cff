//! Shows what an outage would do to a cluster: loads a backup, removes hosts, and lets the real planner place their VMs
//! elsewhere.
//!
//! This does not contact the cluster. The result is exact: the backup contains the state of its members, and the placements are
//! those that the leader would choose after an operator confirms the hosts dead.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use berth_model::placement::TopologyKey;
use berth_model::{HostUid, VmUid};
use berth_planner::{PlannerIndex, simulate_outage};
use berth_state::{Cluster, backup};
use serde::Serialize;

#[derive(Clone, Debug, clap::Args)]
pub struct OutageArgs {
    /// Backup of the cluster, written by 'berth cluster backup FILE'
    pub backup: PathBuf,
    #[command(flatten)]
    pub failing: FailedHosts,
}

/// The hosts that fail; at least one option is required.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(required = true, multiple = true)]
pub struct FailedHosts {
    /// Host that fails; may be repeated
    #[arg(long, value_name = "NAME")]
    pub host: Vec<String>,
    /// Rack whose hosts all fail; may be repeated
    #[arg(long, value_name = "NAME")]
    pub rack: Vec<String>,
    /// Zone whose hosts all fail; may be repeated
    #[arg(long, value_name = "NAME")]
    pub zone: Vec<String>,
}

/// A VM that no remaining host could run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct UnplacedVm {
    /// Project and name of the VM, as `project/name`.
    pub vm: String,
    /// Reasons of up to 16 of the remaining hosts, each with the number of hosts, the most frequent first.
    pub why: Vec<String>,
}

/// Effects of the outage.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Report {
    /// ID of the cluster.
    pub cluster: String,
    /// Revision of the backup.
    pub revision: u64,
    /// Names of the failed hosts.
    pub lost: Vec<String>,
    /// Number of remaining hosts.
    pub hosts_left: usize,
    /// Number of VMs that would be placed on other hosts.
    pub moved: usize,
    /// Number of these VMs per host, by name of the host.
    pub taken: BTreeMap<String, usize>,
    /// VMs that would not be placed, in the order in which the planner would place them.
    pub homeless: Vec<UnplacedVm>,
}

/// Loads the backup and computes the effects of the outage.
pub fn run(args: &OutageArgs) -> Result<Report> {
    let path = args.backup.display();
    let file = File::open(&args.backup).with_context(|| format!("cannot open the backup {path}"))?;
    let (head, view) = backup::read(BufReader::new(file)).with_context(|| {
        format!("cannot read the backup {path}; create a new one, or, if a newer release wrote it, use that release")
    })?;
    Ok(Report { cluster: head.cluster, ..report_outage(&view, &find_failed_hosts(&view, &args.failing)?) })
}

/// Finds the failed hosts. An unknown name is an error, because an outage of no host would look harmless.
fn find_failed_hosts(view: &Cluster, FailedHosts { host, rack, zone }: &FailedHosts) -> Result<BTreeSet<HostUid>> {
    let mut lost = BTreeSet::new();
    for (domain, names) in [(TopologyKey::Host, host), (TopologyKey::Rack, rack), (TopologyKey::Zone, zone)] {
        for name in names {
            let mut found = view.hosts.values().filter(|host| host.topology_domain(&domain) == Some(name)).peekable();
            let is_known = found.peek().is_some();
            lost.extend(found.map(|host| host.uid()));
            let existing: BTreeSet<_> = view.hosts.values().filter_map(|host| host.topology_domain(&domain)).collect();
            let more = if existing.len() > MAX_LISTED { " and others" } else { "" };
            let existing = existing.into_iter().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
            let existing = if existing.is_empty() { "none".to_owned() } else { existing };
            ensure!(is_known, "the cluster has no {domain} {name:?}; known: {existing}{more}");
        }
    }
    Ok(lost)
}

fn report_outage(view: &Cluster, lost: &BTreeSet<HostUid>) -> Report {
    let name =
        |host: &HostUid| view.hosts.get(host).map_or_else(|| host.to_string(), |host| host.meta.name.to_string());
    let vm = |vm: &VmUid| {
        view.vms.get(vm).map_or_else(|| vm.to_string(), |vm| format!("{}/{}", vm.meta.project, vm.meta.name))
    };
    let found = simulate_outage(view, &mut PlannerIndex::default(), lost);
    let mut taken = BTreeMap::new();
    for (_, host) in &found.moved {
        *taken.entry(name(host)).or_default() += 1;
    }
    let homeless = found.unschedulable.iter().map(|(uid, refusals)| {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for (_, refusal) in refusals {
            *counts.entry(refusal.to_string()).or_default() += 1;
        }
        let mut reason: Vec<_> = counts.into_iter().collect();
        reason.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let checked = refusals.len();
        let reason =
            reason.into_iter().map(|(reason, count)| format!("{count} of {checked} hosts checked: {reason}")).collect();
        UnplacedVm { vm: vm(uid), why: reason }
    });
    Report {
        cluster: String::new(),
        revision: view.revision.0,
        lost: lost.iter().map(name).collect::<BTreeSet<_>>().into_iter().collect(),
        hosts_left: found.hosts_left,
        moved: found.moved.len(),
        taken,
        homeless: homeless.collect(),
    }
}

/// Maximum number of lines of each list in the text output; the JSON output has all.
const MAX_LISTED: usize = 20;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, revision, lost, hosts_left, moved, taken, homeless } = self;
        writeln!(f, "cluster {cluster} at revision {revision}, if these hosts fail: {}", lost.join(", "))?;
        let vms = moved + homeless.len();
        writeln!(f, "{moved} of the {vms} affected VMs can be placed on the remaining {hosts_left} hosts")?;
        let mut fullest: Vec<_> = taken.iter().collect();
        fullest.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (host, count) in fullest.iter().take(MAX_LISTED) {
            writeln!(f, "  {host:<24}{count:>6} VMs")?;
        }
        write_omitted_count(f, fullest.len(), "hosts")?;
        if !homeless.is_empty() {
            writeln!(f, "{} VMs cannot be placed:", homeless.len())?;
        }
        for UnplacedVm { vm, why: reason } in homeless.iter().take(MAX_LISTED) {
            writeln!(f, "  {vm}: {}", reason.first().map_or("no host remains", String::as_str))?;
        }
        write_omitted_count(f, homeless.len(), "VMs")
    }
}

fn write_omitted_count(f: &mut fmt::Formatter<'_>, all: usize, noun: &str) -> fmt::Result {
    if all > MAX_LISTED { writeln!(f, "  and {} more {noun}; --json lists all", all - MAX_LISTED) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use berth_model::testing::name;
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn unknown_rack_error_lists_known_ones() {
        let mut world = World::new();
        let host = world.add_host(1, berth_model::testing::MachineShape::with_cores(4).inventory());
        let patch = berth_state::HostPatch { rack: Some(Some(name("a"))), ..berth_state::HostPatch::default() };
        world.apply_ok(berth_state::Body::UpdateHost {
            host,
            patch: Box::new(patch),
            expect: berth_state::Precondition::default(),
        });
        let racks = |rack: &str| FailedHosts { rack: vec![rack.to_owned()], ..FailedHosts::default() };
        assert_eq!(find_failed_hosts(&world.cluster, &racks("a")).unwrap(), BTreeSet::from([host]));
        let refusal = find_failed_hosts(&world.cluster, &racks("b")).unwrap_err().to_string();
        assert_eq!(refusal, "the cluster has no rack \"b\"; known: a");
        let report = report_outage(&world.cluster, &BTreeSet::from([host]));
        assert_eq!((report.hosts_left, report.moved, report.homeless.len()), (0, 0, 0));
    }
}
