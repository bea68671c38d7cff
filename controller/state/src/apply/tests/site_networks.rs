//! Provider networks beside hosts, options of NICs, BGP peers and the quota of outside addresses.

use berth_model::access::Right;
use berth_model::ceph::CephSpec;
use berth_model::network::{Addressing, BgpPeerSpec, BgpSession, LoadBalancerSpec, NetworkObjectSpec, Transport};
use berth_model::project::QuotaResource;
use berth_model::storage::SecretRef;
use berth_model::testing::{NOW, name, operator_actor};
use berth_model::{Bytes, Uid};

use super::accounts::{create_account, create_role, grant, operator_bo};
use super::network_objects::{assert_refused, create_balancer, provider, spec_in, world};
use super::secrets::{create_secret, update_secret};
use crate::ceph::CephCommand;
use crate::record::{decode_batch, encode_batch};
use crate::testing::ceph::ceph_spec;
use crate::testing::network::{app, balancer, create_object, external_address, new_network};
use crate::testing::{World, create_vm_command};
use crate::{Batch, Body, Command, LabelChanges, Precondition};

const GRANTS: [(&str, &str); 3] = [("trunk", "10"), ("further-macs", "00:00:5e:00:01:07"), ("serve-dhcp", "true")];

fn create_vm(number: u32, network: &str, (key, value): (&str, &str)) -> Body {
    let mut spec = spec_in(network, None);
    spec.nics[0].options.set(key, value).unwrap();
    create_vm_command(number, spec)
}

fn peer() -> BgpPeerSpec {
    let session = BgpSession { address: [192, 0, 2, 1].into(), asn: 65000, local_asn: 65001, has_bfd: true };
    BgpPeerSpec { session, hosts: app("a"), password: None }
}

fn create_peer() -> Body {
    create_object("router", NetworkObjectSpec::BgpPeer(peer()))
}

fn create_routed_network() -> Body {
    new_network(9, "routed", None, Transport::Routed { is_encrypted: false }).into()
}

fn world_with_lan() -> World {
    let mut world = World::new();
    world.apply_ok(new_network(1, "lan", None, provider(None, Addressing::Dhcp)).into());
    world.apply_ok(new_network(2, "tagged", None, provider(Some(7), Addressing::Dhcp)).into());
    world.apply_ok(new_network(3, "overlay", None, Transport::Overlay).into());
    world
}

#[test]
fn only_an_administrator_of_the_cluster_opens_the_site_to_guests() {
    let mut world = world_with_lan();
    world.apply_ok(create_account(&operator_actor().name, [grant("cluster-admin", None)]));
    world.apply_ok(create_role("all", Right::ALL));
    world.apply_ok(create_account("bo", [grant("all", Some("default"))]));
    let vms = (1..).zip(GRANTS).map(|(number, option)| create_vm(number, "lan", option));
    world.apply_ok(create_secret(1, Bytes(8)));
    let password = Some(SecretRef { project: name("default"), name: name("s1") });
    let with_password = create_object("router", NetworkObjectSpec::BgpPeer(BgpPeerSpec { password, ..peer() }));
    for body in vms.chain([with_password, update_secret(1, 1, Bytes(8)), create_routed_network()]) {
        let refusal = world.apply_command(None, operator_bo(), body.clone()).result.unwrap_err().to_string();
        assert!(refusal.contains("host.update"), "{refusal}");
        world.apply_ok(body);
    }
    world.apply_command(None, operator_bo(), create_vm(9, "lan", ("rate", "1Gbit"))).result.unwrap();
}

#[test]
fn options_without_effect_are_refused() {
    let mut world = world_with_lan();
    for option in GRANTS {
        assert_refused(&mut world, create_vm(1, "overlay", option), "need a provider network");
    }
    assert_refused(&mut world, create_vm(1, "tagged", ("trunk", "10")), "without a VLAN of its own");
    assert_refused(&mut world, new_network(4, "again", None, provider(None, Addressing::None)).into(), "is taken");
}

#[test]
fn quota_counts_only_addresses_from_pools() {
    let (mut world, vm) = world();
    let (quota, labels) = ([(QuotaResource::OutsideAddresses, Some(1))].into(), LabelChanges::default());
    world.apply_ok(Body::UpdateProject { name: name("default"), quota, labels, expect: Precondition::default() });
    world.apply_ok(create_balancer("first", balancer("web")));
    world.apply_ok(create_balancer("inner", LoadBalancerSpec { is_internal: true, ..balancer("web") }));
    assert_refused(&mut world, create_balancer("second", balancer("web")), "outside-addresses");
    assert_refused(&mut world, create_object("own", external_address(vm)), "outside-addresses");
}

#[test]
fn commands_are_stored_and_need_cluster_version_4() {
    let options = GRANTS.into_iter().chain([("link", "down"), ("rate", "1Gbit"), ("max-connections", "9")]);
    let spec = CephSpec { replication_network: "10.9.0.0/24".parse().ok(), ..ceph_spec() };
    let ceph =
        CephCommand::Init { uid: Uid::from_bits(1), spec, monitors: Vec::new(), expect: Precondition::default() };
    for body in
        options.map(|option| create_vm(1, "lan", option)).chain([ceph.into(), create_peer(), create_routed_network()])
    {
        assert_eq!(body.required_cluster_version(), 4);
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        assert_eq!(decode_batch(&encode_batch(&batch).unwrap()).unwrap(), batch);
    }
}

#[test]
fn chosen_mac_address_displaces_no_other() {
    let create = |number, mac: &str| {
        let mut spec = spec_in("lan", None);
        spec.nics[0].mac = mac.parse().ok();
        create_vm_command(number, spec)
    };
    let mut world = world_with_lan();
    world.apply_ok(create(1, "52:54:00:00:00:01"));
    assert_refused(&mut world, create(2, "52:55:00:01:00:01"), "cannot tell");
    world.apply_ok(create(2, "52:55:00:01:00:02"));
}
