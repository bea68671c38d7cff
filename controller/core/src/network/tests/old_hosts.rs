//! Hosts whose release knows neither routed networks nor policies in provider networks.

use berth_model::Bytes;
use berth_model::network::{Addressing, Provider};
use berth_model::testing::vm_spec;
use berth_planner::{Budget, PlannerIndex};

use super::*;
use crate::admit::{NetworkObjectRequest, Target, create_network_object};

fn policy() -> PolicySpec {
    PolicySpec { network: Some(name("default")), vms: app("db"), ingress: Some(Vec::new()), egress: None }
}

fn provider() -> Transport {
    let interface = "br0".parse().unwrap();
    Transport::Provider(Provider { interface, vlan: None, addressing: Addressing::Dhcp, is_sriov: false })
}

/// Only the last host is new enough.
fn leader_with_policy(transport: Transport) -> Leader {
    let mut leader = Leader::with_apps([]);
    leader.set_release(3, "0.4.0", 2);
    leader.world.apply_ok(new_network(1, "default", None, transport).into());
    leader.create("closed", NetworkObjectSpec::Policy(policy()));
    leader
}

#[test]
fn old_host_gets_no_nic_that_it_would_treat_wrongly() {
    for transport in [provider(), Transport::Routed { is_encrypted: false }] {
        let (mut world, without_nic) = (leader_with_policy(transport).world, vm_spec(1, Bytes::mib(64)));
        let with_nic = VmSpec { nics: vec![NicSpec::in_default_network()], ..without_nic.clone() };
        let (vm, old) = (world.add_vm(1, with_nic), host_uid(1));
        let assign = world.assign_command(vm, old, world.resources_on_host(vm, old, [2], 0));
        assert!(world.apply_rejected(assign).to_string().contains("upgrade berth-hostd"));
        let plan = berth_planner::plan(&world.cluster, &mut PlannerIndex::default(), None, Budget::default());
        for command in plan.commands {
            world.apply_ok(command);
        }
        assert_eq!(world.current_assignment(vm).host, host_uid(3));

        let vm = world.add_vm(2, without_nic);
        world.assign(vm, old, [2], 0);
        let attach = Body::AttachNic { vm, nic: NicSpec::in_default_network(), expect: Precondition::default() };
        assert!(world.apply_rejected(attach).to_string().contains("upgrade berth-hostd"));
    }
}

#[test]
fn provider_policy_is_not_ready_on_a_host_that_went_back() {
    let mut leader = leader_with_policy(provider());
    leader.world.run_app(1, "db", 3);
    leader.settle();
    leader.confirm("h3");
    assert!(leader.world.network_object(Policy, "closed").is_ready());
    leader.set_release(3, "0.3.0", 3);
    let object = leader.world.network_object(Policy, "closed");
    assert_eq!((object.is_ready(), object.observed.message.as_str()), (false, "host h3 needs a newer release"));
}

#[test]
fn provider_policy_is_refused_beside_an_old_host() {
    let view = leader_with_policy(provider()).world.cluster;
    let (target, request) =
        (Target { name: "other".into(), ..Target::default() }, NetworkObjectRequest::ProviderPolicy(policy()));
    let refusal = create_network_object(&view, &target, &BTreeMap::new(), &request, 1).unwrap_err();
    assert!(refusal.to_string().contains("would ignore it"), "{refusal}");
}
