use std::cell::Cell;

use berth_model::ceph::HealthLevel;
use berth_model::testing::host_uid;
use berth_state::Body;
use berth_state::testing::World;

use super::*;
use crate::admit::{self, CephRequest, Target};
use crate::testing::ReversingSeal;

fn admit(world: &World, request: &CephRequest) -> Result<Vec<Body>, Error> {
    let counter = Cell::new(1);
    admit::change_ceph(
        &world.cluster,
        &Target::default(),
        request,
        &|| counter.replace(counter.get() + 1),
        &ReversingSeal,
    )
}

fn init(hosts: &str, network: &str) -> CephRequest {
    let (hosts, network) = (hosts.split(' ').map(String::from).collect(), network.into());
    CephRequest::Init {
        hosts,
        pool: String::new(),
        failure_domain: String::new(),
        network,
        replication_network: String::new(),
        disk_memory: None,
    }
}

#[test]
fn keys_are_made_once_and_no_user_gets_them() {
    let mut world = World::with_hosts_for_ceph();
    for body in admit(&world, &init("h1 h2 h3", "")).unwrap() {
        world.apply_ok(body);
    }
    let CephKeys { monitor, admin, pool } = keys(&world.cluster, &ReversingSeal).unwrap();
    assert!(monitor != admin && admin != pool);
    assert!([monitor, admin, pool].iter().all(|key| key.0.len() == 40 && key.0.starts_with(b"AQ")));
    assert_eq!(admit(&world, &init("h1 h2 h4", "")).unwrap().len(), 1);
    for name in [Ceph::ADMIN_SECRET, Ceph::POOL_SECRET] {
        let used = admit::use_secret(&world.cluster, &Name::default_project(), name, &ReversingSeal);
        assert_eq!(used.unwrap_err().code, "BE-2150");
        world.apply_rejected(admit::delete_secret(&world.cluster, &Target::named("", name)).unwrap());
    }
}

#[test]
fn invalid_requests_are_rejected() {
    let world = World::with_ceph();
    let add = |device: &str, erase: &str| CephRequest::AddDisk {
        host: "h1".into(),
        device: device.into(),
        erase: erase.into(),
    };
    let disks = [
        add("sdb", ""),
        add("/dev/../srv/a", ""),
        add("/dev/sdb\n", ""),
        add("/dev/", ""),
        add("/dev/sdb", "/dev/sdc"),
    ];
    for request in disks.into_iter().chain([init("h1 h2", ""), init("h1 h2 h2", ""), init("h1 h2 h3", "10.0.0.1")]) {
        assert_eq!(admit(&world, &request).unwrap_err().code, "BE-1150", "{request:?}");
    }
    let remove = |host: &str| CephRequest::RemoveDisk { host: host.into(), disk: "osd.1".into() };
    assert_eq!(["h1", "h2"].map(|host| admit(&world, &remove(host)).is_ok()), [true, false]);
}

#[test]
fn health_is_unknown_when_no_monitor_can_report() {
    let mut world = World::with_ceph();
    for (host, level) in [(1, HealthLevel::Ok), (2, HealthLevel::Ok), (3, HealthLevel::Unknown)] {
        world.set_liveness(host_uid(host), Liveness::Lost);
        assert_eq!(status(&world.cluster).unwrap().health.level, level);
    }
}
