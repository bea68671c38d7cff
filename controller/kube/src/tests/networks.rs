//! Services, EndpointSlices, NetworkPolicies and NetworkAttachmentDefinitions.

use std::net::IpAddr;
use std::sync::Arc;

use berth_control::admit::{self, NetworkObjectRequest};
use berth_control::network::endpoints_of;
use berth_model::Name;
use berth_model::network::{
    LoadBalancerSpec, NetworkObject, NetworkObjectKind, NetworkObjectSpec, ObservedRules, Peer, PortRange, Protocol,
};
use berth_model::testing::name;
use berth_state::network_objects::NetworkCommand;
use berth_state::testing::network::{balancer, create_object, delete_object, pool};

use super::*;

pub(super) const SERVICES: &str = "/api/v1/namespaces/default/services";
pub(super) const WEB: &str = "/api/v1/namespaces/default/services/web";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
pub(super) const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
pub(super) const DEFINITIONS: &str = "/apis/k8s.cni.cncf.io/v1/namespaces/default/network-attachment-definitions";

impl Test {
    fn network_object(&self, kind: NetworkObjectKind) -> Option<Arc<NetworkObject>> {
        self.cluster().network_object(kind, &Name::default_project(), &name("web")).cloned()
    }

    pub(super) fn balancer(&self) -> Arc<NetworkObject> {
        self.network_object(NetworkObjectKind::LoadBalancer).unwrap()
    }

    pub(super) fn balancer_spec(&self) -> LoadBalancerSpec {
        let NetworkObjectSpec::LoadBalancer(spec) = self.balancer().spec.clone() else { unreachable!() };
        spec
    }

    fn ports(&self) -> Vec<(u16, u16)> {
        self.balancer_spec().ports.iter().map(|port| (port.port, port.target_port)).collect()
    }

    pub(super) fn add_address_pool(&self) {
        self.apply(create_object("outside", NetworkObjectSpec::AddressPool(pool("192.0.2.10-192.0.2.12"))));
    }

    async fn let_hosts_program(&self) {
        let NetworkObject { meta, .. } = &*self.balancer();
        let observed = ObservedRules { generation: meta.generation, ..ObservedRules::default() };
        self.apply(NetworkCommand::Observe { key: self.balancer().key(), uid: meta.uid, observed }.into());
        self.settle().await;
    }

    fn guest_address(&self, number: u32) -> IpAddr {
        let network = self.cluster().network_by_name(&name("default"), &name("default")).unwrap().spec.v4.network();
        std::net::Ipv4Addr::from_bits(network.to_bits() + number).into()
    }
}

pub(super) fn service(kind: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"type": kind, "selector": {"app": "web"}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]},
    })
}

fn outside_address(service: &Value) -> &Value {
    &service["status"]["loadBalancer"]["ingress"][0]["ip"]
}

fn slice(slice_name: &str, endpoints: &[(IpAddr, bool)]) -> Value {
    let endpoint = |(address, ready): &(IpAddr, bool)| json!({"addresses": [address], "conditions": {"ready": ready}});
    json!({
        "metadata": {"name": slice_name, "labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "ports": [{"name": "http", "port": 31_000}], "endpoints": endpoints.iter().map(endpoint).collect::<Value>(),
    })
}

fn definition(config: &Value) -> Value {
    json!({"metadata": {"name": "back"}, "spec": {"config": config.to_string()}})
}

#[tokio::test(start_paused = true)]
async fn cluster_ip_takes_no_outside_address() {
    let test = Test::new();
    test.add_address_pool();
    let created = test.create(SERVICES, &service("ClusterIP")).await;
    test.let_hosts_program().await;
    let assignment = test.balancer().assignment.clone().unwrap();
    assert_eq!((test.balancer().pool(), test.ports()), (None, vec![(80, 8080)]));
    assert_eq!(created["spec"]["clusterIP"], assignment.inner_address.unwrap().to_string());
    assert_eq!(created["spec"]["clusterIP"], assignment.address.to_string());
    let shown = test.get(WEB).await;
    assert_eq!((outside_address(&shown), &shown["status"]["conditions"][0]["status"]), (&Value::Null, &json!("True")));
    assert_eq!(berth_state::invariants::check_invariants(&test.cluster()), Vec::<String>::new());
    test.delete(WEB).await;
    assert_eq!(test.network_object(NetworkObjectKind::LoadBalancer), None);
}

#[tokio::test(start_paused = true)]
async fn outside_address_is_shown_once_it_is_programmed() {
    let test = Test::new();
    let created = test.create(SERVICES, &service("LoadBalancer")).await;
    assert_eq!(created["status"]["conditions"][0]["reason"], "NoAddress");
    test.add_address_pool();
    test.settle().await;
    assert_eq!(outside_address(&test.get(WEB).await), &Value::Null);
    test.let_hosts_program().await;
    let shown = test.get(WEB).await;
    assert_eq!((outside_address(&shown), &shown["spec"]), (&json!("192.0.2.10"), &created["spec"]));
}

#[tokio::test(start_paused = true)]
async fn addresses_stay_when_a_service_is_replaced() {
    let test = Test::new();
    test.add_address_pool();
    let mut sent = service("NodePort");
    let created = test.create(SERVICES, &sent).await;
    test.let_hosts_program().await;
    assert_eq!(test.ports(), [(80, 8080), (30_000, 8080)]);
    let revision = test.revision();
    test.ok(&format!("PUT {WEB}"), &sent).await;
    assert_eq!(test.revision(), revision);

    sent["spec"]["ports"] = json!([{"name": "tls", "port": 443}, {"name": "http", "port": 81}]);
    let replaced = test.ok(&format!("PUT {WEB}"), &sent).await;
    assert_eq!(test.ports(), [(443, 443), (30_001, 443), (81, 81), (30_000, 81)]);
    assert_eq!(outside_address(&replaced), "192.0.2.10");
    let pinned = test.merge(WEB, &json!({"spec": {"type": "LoadBalancer", "loadBalancerIP": "192.0.2.10"}})).await;
    assert_eq!(outside_address(&pinned), "192.0.2.10");
    test.merge(WEB, &json!({"spec": {"loadBalancerIP": "192.0.2.12"}})).await;
    test.let_hosts_program().await;
    assert_eq!(outside_address(&test.get(WEB).await), "192.0.2.12");

    let closed = test.merge(WEB, &json!({"spec": {"type": "ClusterIP", "loadBalancerIP": null}})).await;
    assert_eq!((outside_address(&closed), test.balancer().pool()), (&Value::Null, None));
    assert_eq!(closed["spec"]["clusterIP"], created["spec"]["clusterIP"]);
    assert_eq!(berth_state::invariants::check_invariants(&test.cluster()), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn selector_of_virtctl_expose_finds_its_vm() {
    let mut world = World::with_address_pool();
    let [exposed, _] = [1, 2].map(|number| world.run_app(number, "web", 1));
    let vm_name = world.cluster.vms[&exposed].meta.name.clone();
    let (test, mut sent) = (Test::with(world), service("ClusterIP"));
    sent["spec"]["selector"] = json!({"kubevirt.io": "virt-launcher", "vmi.kubevirt.io/id": vm_name});
    test.create(SERVICES, &sent).await;
    let (cluster, balancer) = (test.cluster(), test.balancer());
    let endpoints: Vec<_> = endpoints_of(&cluster, &balancer).into_values().map(|vm| vm.unwrap().uid()).collect();
    assert_eq!(endpoints, [exposed]);
}

#[tokio::test(start_paused = true)]
async fn apply_tells_ports_apart_by_their_protocol() {
    let (test, mut sent) = (Test::new(), service("ClusterIP"));
    let apply = format!("PATCH {WEB}?fieldManager=test application/apply-patch+yaml");
    let protocols = || test.balancer_spec().ports.iter().map(|port| port.protocol).collect::<Vec<_>>();
    sent["spec"]["ports"] = json!([{"name": "a", "port": 53}, {"name": "b", "port": 53, "protocol": "UDP"}]);
    test.ok(&apply, &sent).await;
    assert_eq!(protocols(), [Protocol::Tcp, Protocol::Udp]);
    sent["spec"]["ports"].as_array_mut().unwrap().remove(0);
    test.ok(&apply, &sent).await;
    assert_eq!(protocols(), [Protocol::Udp]);
    let patch = json!({"spec": {"ports": [{"port": 53, "protocol": "TCP"}]}});
    test.ok(&format!("PATCH {WEB} application/strategic-merge-patch+json"), &patch).await;
    assert_eq!(protocols(), [Protocol::Tcp]);
}

#[tokio::test(start_paused = true)]
async fn service_that_cannot_work_is_refused() {
    let test = Test::new();
    for (field, value) in [
        ("type", json!("ExternalName")),
        ("clusterIP", json!("None")),
        ("clusterIP", json!("10.96.0.1")),
        ("sessionAffinity", json!("ClientIP")),
        ("loadBalancerSourceRanges", json!(["192.0.2.0/24"])),
        ("loadBalancerIP", json!("192.0.2.10")),
        ("externalIPs", json!(["192.0.2.10", "192.0.2.11"])),
        ("externalTrafficPolicy", json!("Local")),
        ("ipFamilies", json!(["IPv4", "IPv6"])),
        ("selector", json!({"kubevirt.io/created-by": "a"})),
        ("selector", json!({"a b": "c"})),
        ("ports", json!([])),
        ("ports", json!([{"port": 70_000}])),
        ("ports", json!([{"port": 80, "targetPort": "http"}])),
        ("ports", json!([{"port": 80, "nodePort": 30_000}])),
        ("ports", json!([{"name": "a", "port": 80}, {"name": "b", "port": 80}])),
    ] {
        let mut sent = service("ClusterIP");
        sent["spec"][field] = value;
        test.refused(422, &format!("POST {SERVICES}"), &sent).await;
    }
}

#[tokio::test(start_paused = true)]
async fn service_waits_for_its_network() {
    let (test, mut sent) = (Test::new(), service("LoadBalancer"));
    let reason = |service: &Value| service["status"]["conditions"][0]["reason"].clone();
    sent["metadata"]["annotations"] = json!({"berth.dev/network": "back"});
    assert_eq!(reason(&test.create(SERVICES, &sent).await), "NoNetwork");
    test.settle().await;
    test.merge(WEB, &json!({"spec": {"ports": [{"port": 81}]}})).await;
    test.refused(422, &format!("PATCH {WEB} {MERGE}"), &json!({"spec": {"ports": [{"port": 70_000}]}})).await;

    let config = json!({"type": "berth", "subnets": "10.77.0.0/24", "encrypted": false});
    test.create(DEFINITIONS, &definition(&config)).await;
    test.settle().await;
    let shown = test.get(WEB).await;
    assert_eq!((reason(&shown), test.ports()), (json!("NoAddress"), vec![(81, 81)]));
    assert_eq!(shown["spec"]["clusterIP"], "10.77.0.254");
    let other = json!({"metadata": {"annotations": {"berth.dev/network": "absent"}}});
    test.refused(422, &format!("PATCH {WEB} {MERGE}"), &other).await;

    test.apply(delete_object(&test.balancer()));
    test.settle().await;
    assert_eq!(test.names(SERVICES).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn endpoints_are_checked_only_on_request() {
    let test = Test::new();
    test.create(SERVICES, &service("LoadBalancer")).await;
    let check =
        || test.balancer_spec().health_check.map(|check| (check.port, check.http_path.unwrap(), check.is_https));
    let annotated = |text: Option<&str>| json!({"metadata": {"annotations": {"berth.dev/health-check": text}}});
    assert_eq!(check(), None);
    for wrong in ["tcp", "tcp:0", "tcp:80/", "http:80", "http:80/a\r\nHost: b", "udp:53"] {
        test.refused(422, &format!("PATCH {WEB} {MERGE}"), &annotated(Some(wrong))).await;
    }
    test.merge(WEB, &annotated(Some("https:6443/readyz"))).await;
    assert_eq!(check(), Some((6443, "/readyz".into(), true)));
    test.merge(WEB, &annotated(None)).await;
    test.merge(WEB, &json!({"spec": {"healthCheckNodePort": 31_999}})).await;
    assert_eq!(check(), Some((31_999, "/healthz".into(), false)));
}

#[tokio::test(start_paused = true)]
async fn network_kinds_need_cluster_version_3() {
    let test = Test::with(World::with_version(2));
    let bare = json!({"metadata": {"name": "web"}, "spec": {}});
    let objects =
        [(SERVICES, service("ClusterIP")), (SLICES, slice("web", &[])), (POLICIES, bare.clone()), (DEFINITIONS, bare)];
    for (collection, object) in objects {
        let status = test.refused(409, &format!("POST {collection}"), &object).await;
        assert!(status["message"].as_str().unwrap().contains("BE-5062"), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_sees_the_outside_address_appear() {
    let test = Test::new();
    test.add_address_pool();
    let watch = watches::open(&test, SERVICES, "").await;
    test.create(SERVICES, &service("LoadBalancer")).await;
    test.let_hosts_program().await;
    let events = watches::events(watch).await;
    let addresses: Vec<_> = events.iter().map(|event| outside_address(&event["object"]).as_str()).collect();
    assert_eq!((addresses.first(), addresses.last()), (Some(&None), Some(&Some("192.0.2.10"))));
}

#[tokio::test(start_paused = true)]
async fn slices_give_endpoints_in_any_order() {
    let (test, mut sent) = (Test::new(), service("ClusterIP"));
    test.create(VMS, &vm("first")).await;
    let [a, b, c] = [10, 11, 12].map(|number| test.guest_address(number));
    test.create(SLICES, &slice("early", &[(a, true), (b, false)])).await;
    sent["spec"]["selector"] = Value::Null;
    let created = test.create(SERVICES, &sent).await;
    assert_eq!((test.balancer_spec().endpoints, test.ports()), (vec![a], vec![(80, 31_000)]));
    test.create(SLICES, &owned_by(slice("late", &[(c, true)]), &created)).await;
    assert_eq!(test.balancer_spec().endpoints, [a, c]);
    test.refused(422, &format!("POST {SLICES}"), &slice("outside", &[([192, 0, 2, 1].into(), true)])).await;

    test.delete(&format!("{SLICES}/early")).await;
    test.settle().await;
    assert_eq!(test.balancer_spec().endpoints, [c]);
    test.delete(WEB).await;
    test.settle().await;
    assert_eq!(test.names(SLICES).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn berth_deletes_but_does_not_change_a_service() {
    let test = Test::new();
    test.add_address_pool();
    test.create(SERVICES, &service("LoadBalancer")).await;
    let (target, request) = (admit::Target::named("", "web"), NetworkObjectRequest::LoadBalancer(balancer("db")));
    let refusal = admit::update_network_object(&test.cluster(), &target, &request).unwrap_err();
    assert!(refusal.message.contains("follows the Service"), "{refusal:?}");
    test.apply(delete_object(&test.balancer()));
    test.settle().await;
    assert_eq!(test.names(SERVICES).await, Vec::<String>::new());

    test.apply(create_object("web", NetworkObjectSpec::LoadBalancer(balancer("db"))));
    test.refused(409, &format!("POST {SERVICES}"), &service("ClusterIP")).await;
}

#[tokio::test(start_paused = true)]
async fn network_policy_becomes_a_policy() {
    let test = Test::new();
    let spec = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [
        {"to": [{"podSelector": {}}, {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}}]},
        {"to": [{"namespaceSelector": {}}], "ports": [{"protocol": "UDP", "port": 53}, {"protocol": "SCTP"}]},
        {},
    ]});
    let created = test.create(POLICIES, &json!({"metadata": {"name": "web"}, "spec": spec})).await;
    assert_eq!(created["spec"], spec);
    let policy = || match test.network_object(NetworkObjectKind::Policy).map(|policy| policy.spec.clone()) {
        Some(NetworkObjectSpec::Policy(policy)) => Some(policy),
        _ => None,
    };
    let (all, rules) = (berth_model::placement::Selector::default, policy().unwrap().egress.unwrap());
    let subnet = Peer::Subnet { subnet: "0.0.0.0/0".parse().unwrap(), except: vec!["10.0.0.0/8".parse().unwrap()] };
    assert_eq!(rules[0].peers, [Peer::Vms { projects: None, vms: all() }, subnet]);
    assert_eq!(rules[1].peers, [Peer::Vms { projects: Some(all()), vms: all() }]);
    let range = |protocol, first, last| PortRange { protocol, first, last };
    assert_eq!(rules[1].ports, [range(Protocol::Udp, 53, 53), range(Protocol::Sctp, 1, 65_535)]);
    assert_eq!((&rules[2].peers[..], policy().unwrap().ingress), (&[][..], None));

    let path = format!("{POLICIES}/web");
    test.merge(&path, &json!({"spec": {"policyTypes": null, "egress": null}})).await;
    assert_eq!(policy().map(|policy| (policy.ingress, policy.egress)), Some((Some(Vec::new()), None)));
    for rule in [
        json!({"from": [{}]}),
        json!({"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["192.0.2.0/24"]}}]}),
        json!({"ports": [{"port": "http"}]}),
        json!({"ports": [{"port": 80, "endPort": 79}]}),
    ] {
        test.refused(422, &format!("PATCH {path} {MERGE}"), &json!({"spec": {"ingress": [rule]}})).await;
    }
    test.delete(&path).await;
    assert_eq!(policy(), None);
}

#[tokio::test(start_paused = true)]
async fn vm_waits_for_its_attachment_definition() {
    let (test, mut web) = (Test::new(), vm("web"));
    let machine = &mut web["spec"]["template"]["spec"];
    machine["domain"]["devices"]["interfaces"] = json!([{"name": "back", "bridge": {}}]);
    machine["networks"] = json!([{"name": "back", "multus": {"networkName": "default/back"}}]);
    test.create(VMS, &web).await;
    let config = json!({"type": "ovn-k8s-cni-overlay", "topology": "layer2", "subnets": "10.77.0.0/24", "mtu": 1300});
    test.create(DEFINITIONS, &definition(&config)).await;
    test.settle().await;
    let cluster = test.cluster();
    let nic = &cluster.vm_by_name(&name("default"), &name("web")).unwrap().nics[0];
    assert_eq!((nic.address.v4.octets()[1], cluster.networks[&nic.network].spec.link.mtu), (77, 1300));

    let path = format!("{DEFINITIONS}/back");
    test.refused(422, &format!("PATCH {path} {MERGE}"), &json!({"spec": {"config": ""}})).await;
    test.delete(&path).await;
    test.settle().await;
    assert_eq!(test.names(DEFINITIONS).await, ["back"]);
    test.delete(&format!("{VMS}/web")).await;
    test.settle().await;
    assert_eq!((test.names(DEFINITIONS).await, test.cluster().networks.len()), (Vec::new(), 0));
}

#[tokio::test(start_paused = true)]
async fn network_of_berth_is_shown_as_a_definition() {
    let test = Test::new();
    test.create(VMS, &vm("web")).await;
    assert_eq!(test.names(DEFINITIONS).await, ["default"]);
    let labelled = test.merge(&format!("{DEFINITIONS}/default"), &json!({"metadata": {"labels": {"a": "b"}}})).await;
    let config: Value = serde_json::from_str(labelled["spec"]["config"].as_str().unwrap()).unwrap();
    let network = test.cluster().networks.values().next().cloned().unwrap();
    assert_eq!(config["subnets"], format!("{},{}", network.spec.v4, network.spec.v6));
    assert_eq!(labelled["metadata"]["uid"], network.meta.uid.as_str());
}

#[tokio::test(start_paused = true)]
async fn bridge_is_a_provider_network_or_refused() {
    let test = Test::new();
    for config in [
        json!({"type": "sriov"}),
        json!({"type": "bridge", "bridge": "a b"}),
        json!({"type": "bridge", "bridge": "eno2", "vlan": "7"}),
        json!({"type": "bridge", "bridge": "eno2", "isGateway": true}),
        json!({"type": "bridge", "bridge": "eno2", "ipam": {"type": "whereabouts"}}),
        json!({"type": "ovn-k8s-cni-overlay", "topology": "layer2"}),
        json!([7]),
    ] {
        test.refused(422, &format!("POST {DEFINITIONS}"), &definition(&config)).await;
    }
    test.create(DEFINITIONS, &definition(&json!({"plugins": [{"type": "bridge", "bridge": "eno2", "vlan": 7}]}))).await;
    let network = test.cluster().network_by_name(&name("default"), &name("back")).cloned().unwrap();
    let provider = network.spec.provider().unwrap();
    assert_eq!((provider.interface.as_str(), provider.vlan), ("eno2", Some(7)));
}
