//! The status of failover and the explanation for one VM, as messages. Both run the planner.

use berth_control::drain::Voter;
use berth_control::failover::forecast::{self, Stranding};
use berth_control::failover::hosts::may_be_armed;
use berth_control::failover::protection::{self, should_come_back};
use berth_control::failover::reserve::{self, Amounts, ReserveFigures};
use berth_control::failover::worst_case;
use berth_model::failover::{FenceProof, WorstCaseTerm};
use berth_model::host::Host;
use berth_model::vm::Vm;
use berth_model::{HostUid, Timestamp};
use berth_proto::v1;
use berth_state::Cluster;

use super::settings_to_wire;
use crate::grpc::placement::to_u32;

pub(super) fn status(view: &Cluster, voters: &[Voter], now: Timestamp) -> v1::FailoverStatus {
    let stranded = forecast::stranded_vms(view, voters, now).into_iter().map(|(vm, stranding)| v1::StrandedVm {
        project: vm.meta.project.to_string(),
        name: vm.meta.name.to_string(),
        host: host_name(view, vm.assignment.as_ref().map(|assignment| assignment.host)),
        reason: stranding.to_string(),
    });
    let mut hosts: Vec<_> = view.hosts.values().filter_map(|host| host_status(view, host, now)).collect();
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    v1::FailoverStatus {
        settings: Some(settings_to_wire(view)),
        reserve: reserve::figures(view).map_or_default(|figures| reserve_to_wire(&figures)),
        protected_vms: to_u32(view.vms.values().filter(|vm| should_come_back(view, vm)).count()),
        stranded: stranded.collect(),
        hosts,
        revision: view.revision.0,
        voters: to_u32(voters.len()),
    }
}

fn host_name(view: &Cluster, host: Option<HostUid>) -> String {
    host.and_then(|host| view.hosts.get(&host)).map_or_default(|host| host.meta.name.to_string())
}

/// None for a host that has nothing to do with failover.
fn host_status(view: &Cluster, host: &Host, now: Timestamp) -> Option<v1::FailoverHost> {
    let protected_vms = to_u32(view.vms_on(host.uid()).filter(|vm| should_come_back(view, vm)).count());
    let matters = protected_vms > 0
        || host.failover.bmc.is_some()
        || host.failover.fence.is_some()
        || host.failover.turned_away.is_some()
        || may_be_armed(view, host);
    matters.then(|| v1::FailoverHost {
        name: host.meta.name.to_string(),
        liveness: format!("{:?}", host.liveness),
        protected_vms,
        failover: Some((&host.failover).into()),
        obstacle: forecast::obstacle_to_fence(view, host, now).map_or_default(|obstacle| obstacle.to_string()),
    })
}

fn reserve_to_wire(figures: &ReserveFigures) -> Vec<v1::ReservedResource> {
    let ReserveFigures { reserved, free_beyond, missing } = figures;
    let resource = |name: &str, amount: fn(&Amounts) -> u64| v1::ReservedResource {
        resource: name.into(),
        reserved: amount(reserved),
        free_beyond: amount(free_beyond),
        missing: amount(missing),
    };
    let all = [
        resource("cpu", |amounts| amounts.cpus.0),
        resource("memory", |amounts| amounts.memory.0),
        resource("hugepages-2Mi", |amounts| amounts.hugepages_2m.0),
        resource("hugepages-1Gi", |amounts| amounts.hugepages_1g.0),
    ];
    all.into_iter().filter(|resource| resource.reserved > 0).collect()
}

pub(super) fn explanation(view: &Cluster, vm: &Vm, voters: &[Voter], now: Timestamp) -> v1::FailoverExplanation {
    let host = vm.assignment.as_ref().map(|assignment| assignment.host);
    let term = |WorstCaseTerm { duration, description }| v1::WorstCaseTerm {
        duration_ms: duration.0,
        description: description.into(),
    };
    let worst_case = |proof| v1::WorstCase {
        proof: v1::FenceProof::from(proof).into(),
        terms: worst_case::terms(view, vm, proof).into_iter().map(term).collect(),
        total_ms: worst_case::total(&worst_case::terms(view, vm, proof)).0,
        obstacle: protection::outlook_by(view, vm, proof).err().map_or_default(|cause| cause.to_string()),
    };
    let next_host = forecast::next_host(view, vm, voters, now);
    v1::FailoverExplanation {
        host: host_name(view, host),
        obstacle: next_host.as_ref().err().map_or_default(with_details),
        target: host_name(view, next_host.ok()),
        worst_cases: [FenceProof::Lease, FenceProof::Bmc].map(worst_case).into(),
        revision: view.revision.0,
    }
}

fn with_details(stranding: &Stranding) -> String {
    let details = match stranding {
        Stranding::NotProtected(cause) => vec![cause.remedy()],
        Stranding::NoHost(refusals) => refusals.iter().map(|(host, refusal)| format!("{host} {refusal}")).collect(),
        Stranding::NotFenced(_) | Stranding::NoMajority | Stranding::Down(_) | Stranding::WithoutPool(_) => Vec::new(),
    };
    [vec![stranding.to_string()], details].concat().join("; ")
}

#[cfg(test)]
mod tests {
    use berth_model::Millis;
    use berth_model::failover::{FailoverSettings, Protection};
    use berth_state::testing::World;
    use berth_state::testing::failover::configure_failover;

    use super::*;

    #[test]
    fn status_lists_only_hosts_that_matter() {
        let mut world = World::with_failover();
        world.add_protected_vm(1, Protection::On, "nfs", 1);
        world.add_protected_vm(2, Protection::On, "nfs", 3);
        world.arm(1);
        let status = status(&world.cluster, &[], world.now);
        let hosts: Vec<_> = status.hosts.iter().map(|host| (&*host.name, &*host.liveness, &*host.obstacle)).collect();
        assert_eq!(hosts, [("h1", "Alive", ""), ("h3", "Alive", "no VM of the host could start elsewhere")]);
        let stranded: Vec<_> = status.stranded.iter().map(|vm| (&*vm.name, &*vm.host)).collect();
        assert_eq!((status.protected_vms, stranded), (2, vec![("vm-2", "h3")]));
    }

    #[test]
    fn worst_case_uses_the_lease_that_the_keeper_has() {
        let mut world = World::with_failover();
        let vm = world.add_protected_vm(1, Protection::On, "nfs", 1);
        world.arm(1);
        let explain = |world: &World| explanation(&world.cluster, world.current_vm(vm), &[], world.now);
        let lease = Millis::seconds(12);
        world.apply_ok(configure_failover(FailoverSettings { lease, ..world.cluster.failover_settings() }));
        assert_eq!(explain(&world).worst_cases[0].total_ms, 58_000);
        world.arm(1);
        let explained = explain(&world);
        let cases: Vec<_> =
            explained.worst_cases.iter().map(|case| (case.total_ms, case.obstacle.is_empty())).collect();
        assert_eq!(cases, [(28_000, true), (9000, false)]);
        assert_eq!((&*explained.host, &*explained.target, &*explained.obstacle), ("h1", "h2", ""));
    }
}
