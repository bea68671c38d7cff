//! What is rendered for a cluster, and its script. `./x soak guest-cluster` gives them to a real Kubernetes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_model::guest_cluster::{
    Addons, GuestClusterSpec, GuestNetworking, KubeadmSettings, NodePool, NodeRange, NodeStage, NodeTemplate,
    PodNetwork,
};
use berth_model::placement::Rules;

use berth_model::testing::{meta, name, vm, vm_spec};
use berth_model::vm::Performance;
use berth_model::{Bytes, Millis};
use serde_json::Value;

use super::*;

/// Reaches no VM and no pool.
struct Machines;

#[async_trait]
impl Infrastructure for Machines {
    async fn connect(&self, _: VmUid, _: u16) -> Result<DuplexStream, String> {
        Err("its VM does not exist".into())
    }

    async fn read_console(&self, _: VmUid) -> Result<Vec<u8>, String> {
        std::future::pending().await
    }

    fn zone_of(&self, _: VmUid) -> Option<Name> {
        Some(name("east"))
    }

    fn controller_endpoints(&self) -> Vec<SocketAddr> {
        ["192.0.2.201:7440", "192.0.2.202:7440"].map(|endpoint| endpoint.parse().unwrap()).into()
    }

    fn controller_authorities(&self) -> Option<String> {
        Some("authorities".into())
    }

    fn autoscaler_certificate(&self, name: &str) -> Result<IssuedCertificate, String> {
        let identity = berth_pki::Identity::new("own", berth_pki::Role::Autoscaler, name).unwrap();
        let (ca_pem, cert_pem) = ("authorities".into(), "certificate".into());
        Ok(IssuedCertificate { identity, ca_pem, cert_pem, key_pem: "key".to_owned().into() })
    }

    fn free_storage(&self, _: &Name) -> Option<Bytes> {
        None
    }

    fn is_being_restored(&self, _: &berth_model::guest_cluster::GuestCluster) -> bool {
        false
    }

    async fn call_pool(&self, _: &Name, _: Uid, _: EtcdAction) -> Result<Vec<UserData>, String> {
        Err("there is no pool".into())
    }
}

fn vm_of(position: usize) -> Vm {
    vm(position as u64 + 1, vm_spec(1, Bytes::gib(2)))
}

/// A cluster with the nodes `cp-0` to `cp-2`, and `worker-3`.
fn access(change: impl FnOnce(&mut GuestCluster)) -> GuestAccess {
    let template = NodeTemplate {
        instance_type: None,
        cpus: 1,
        memory: Bytes::gib(2),
        performance: Performance::Standard,
        disk_size: Bytes::gib(10),
        storage_class: None,
        rules: Rules::default(),
        labels: [("node-role.kubernetes.io/edge".into(), "true".into())].into(),
        taints: vec!["edge=no:PreferNoSchedule".parse().unwrap()],
        device: None,
    };
    let pool = |pool, count| NodePool { name: name(pool), count, template: template.clone(), range: None };
    let node = |position| GuestNode {
        name: name(&format!("{}-{position}", if position < 3 { "cp" } else { "worker" })),
        vm: vm_of(position).uid(),
        pool: name(if position < 3 { NodePool::CONTROL_PLANE } else { "workers" }),
        image: name("kube-node"),
        template: template.clone(),
        pod_prefix: format!("10.112.{position}.0/24").parse().ok(),
        is_founder: position == 0,
        is_outdated: false,
        created_at: now(),
        stage: NodeStage::Waiting,
        leaves_because: String::new(),
        is_ready: false,
        version: String::new(),
        waits_for: String::new(),
        has_failed: false,
        console: String::new(),
        settings: 0,
    };
    let spec = GuestClusterSpec {
        image: name("kube-node"),
        control_plane: pool(NodePool::CONTROL_PLANE, 3),
        workers: vec![pool("workers", 1)],
        networking: GuestNetworking {
            node_subnet: "192.0.2.0/24".parse().unwrap(),
            pod_subnet: "10.112.0.0/16".parse().unwrap(),
            service_subnet: "10.96.0.0/16".parse().unwrap(),
            pod_network: PodNetwork::Routed,
            dns_servers: Vec::new(),
            api_address: Ipv4Addr::new(192, 0, 2, 100),
        },
        addons: Addons {
            has_cloud_controller: true,
            storage_classes: vec![name("fast"), name("no")],
            has_node_exporter: true,
            ..Addons::default()
        },
        ssh_keys: Vec::new(),
        is_slow: false,
        replace_after: Millis::seconds(300),
        drain_timeout: Millis::seconds(300),
        kubeadm: KubeadmSettings::default(),
        etcd_backups: None,
    };
    let nodes = (0..4).map(node).collect();
    let mut cluster = GuestCluster { nodes, ..GuestCluster::new(meta(vm_of(9).meta.uid, "no"), spec) };
    change(&mut cluster);
    let keys = UserData(Port(Machines).make_keys(&cluster, now()).unwrap());
    GuestAccess { cluster: Arc::new(cluster), keys }
}

fn cloud_config(access: &GuestAccess, position: usize) -> Value {
    let facts =
        BootFacts { mtu: 1450, files: vec![(name("audit"), UserData(b"rules: []".to_vec()))], oldest_etcd: None };
    let text = Port(Machines).user_data(access, &access.cluster.nodes[position], &facts).unwrap();
    assert!(text.starts_with(b"#cloud-config\n") && text.is_ascii());
    serde_saphyr::from_slice(&text).unwrap()
}

/// What cloud-init would write, by path.
fn files(access: &GuestAccess, position: usize) -> BTreeMap<String, String> {
    let decode = |file: &Value| {
        let content = STANDARD.decode(file["content"].as_str().unwrap()).unwrap();
        (file["path"].as_str().unwrap().to_owned(), String::from_utf8(content).unwrap())
    };
    client::items(&cloud_config(access, position)["write_files"]).iter().map(decode).collect()
}

#[test]
fn worker_gets_no_key_and_only_its_own_token() {
    let access = access(|_| {});
    let [founder, worker] = [0, 3].map(|position| files(&access, position).into_values().collect::<String>());
    assert_eq!(founder.matches("BEGIN PRIVATE KEY").count(), 4);
    assert!(!worker.contains("PRIVATE KEY"));
    let token = |access: &GuestAccess, node| Keys::parse(&access.keys.0).unwrap().join_token(&name(node)).secret;
    assert!(worker.contains(&token(&access, "worker-3")) && !worker.contains(&token(&access, "cp-0")));
    assert_ne!(token(&access, "worker-3"), token(&self::access(|_| {}), "worker-3"), "another cluster");
}

#[test]
fn only_slow_clusters_lose_probes_and_timeouts() {
    for is_slow in [false, true] {
        let all: String = files(&access(|cluster| cluster.spec.is_slow = is_slow), 0).into_values().collect();
        // Without its quotes, the timeout may occur in a random key.
        for setting in ["IS_SLOW=true", "livenessProbe", "leader-elect", r#""40m""#, "tls-private-key-file"] {
            assert_eq!(all.contains(setting), is_slow, "{setting}");
        }
    }
}

#[test]
fn own_cni_gets_prefixes_from_kubernetes() {
    let routed = files(&access(|_| {}), 0);
    assert!(routed["/etc/cni/net.d/10-berth.conflist"].contains("10.112.0.0/24"));
    assert!(routed["/etc/berth/node/init.yaml.start"].contains("allocate-node-cidrs"));
    let own =
        access(|cluster| (cluster.spec.networking.pod_network, cluster.nodes[0].pod_prefix) = (PodNetwork::Own, None));
    assert!(files(&own, 0).iter().all(|(path, text)| !path.contains("cni") && !text.contains("allocate-node-cidrs")));
}

#[test]
fn comment_of_an_ssh_key_stays_text() {
    let key = "ssh-ed25519 AAAA \"], runcmd: [x] \\ \u{85}\u{2028}\u{fffe}é #";
    let config = cloud_config(&access(|cluster| cluster.spec.ssh_keys = vec![key.into()]), 3);
    assert_eq!(config["ssh_authorized_keys"], serde_json::json!([key]));
}

#[test]
fn image_without_kubeadm_says_so() {
    let config = cloud_config(&access(|_| {}), 3);
    let check =
        config["bootcmd"][0][2].as_str().unwrap().replace(">/dev/ttyS0", "").replace(":/usr/local/bin:/opt/bin", "");
    let output = Command::new("/bin/sh").args(["-c", &check]).env("PATH", "/nonexistent").output().unwrap();
    assert_eq!(console::parse(&output.stdout).failure.as_deref(), Some("the image has no kubeadm"));
}

/// Runs the real script on a machine that has these files, with programs that only note their arguments. kubeadm's `init` and
/// `join` end with `status`, and `more` are further settings. Returns their calls and those of `reset`, and the console.
fn run_script(role: &str, files: &[&str], more: &str, status: u8) -> (String, NodeConsole) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().to_str().unwrap();
    let write = |path: &str, text: &str| {
        let path = dir.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    let own = ["calls", "dev/ttyS0", "etc/berth/node/pki/ca.crt", "etc/berth/node/init.yaml.start"];
    own.iter().chain(files).for_each(|path| write(path, "\n"));
    // Functions take precedence over programs. `timeout` stands for the API server, which answers all but a founder.
    let settings = format!(
        "ROLE={role} FOUND_UNTIL=9999999999 API_ADDRESS= API_PORT= TOKEN_ID=own POD_PREFIX= CLUSTER_MINOR= IS_SLOW=false
        HAS_FALSE_LEARNERS=false BACKUP_SHA256= ETCD=3.5.16-0
        for name in kubelet containerd modprobe sysctl systemctl sync; do eval \"$name() {{ :; }}\"; done
        timeout() {{ [ $ROLE != founder ]; }}
        kubeadm() {{ case \"$1 $2\" in
            version*) echo v1.34.0 ;;
            token*) echo own.secret ;;
            config*) echo own/kube-scheduler:v1.34.0; echo own/etcd:$ETCD ;;
            reset*) echo reset >> {root}/calls ;;
            *--config) echo $1 >> {root}/calls; return {status} ;;
        esac; }}
        {more}"
    );
    write("etc/berth/node/settings", &settings);
    let moved = |script: String, path: &str| script.replace(path, &format!("{root}{path}"));
    let script = ["/etc/", "/var/", "/dev/ttyS0"].into_iter().fold(include_str!("node.sh").to_owned(), moved);
    let output = Command::new("bash").args(["-c", &script]).output().unwrap();
    assert_eq!(output.status.code(), Some(status.into()), "{output:?}");
    let read = |path| std::fs::read_to_string(dir.path().join(path)).unwrap();
    (read("calls").trim().replace('\n', " "), console::parse(read("dev/ttyS0").as_bytes()))
}

#[test]
fn script_gives_up_before_it_joins_etcd() {
    let refusing = "ctr() { echo 'Error: unknown flag: --x'; [ $3 = images ]; }";
    for (file, more, failure) in [
        ("etc/berth/node/flags/kube-scheduler", refusing, "kube-scheduler refuses its flags: unknown flag: --x"),
        ("other", "HAS_FALSE_LEARNERS=true ETCD=3.6.5-0", "the image has etcd 3.6"),
    ] {
        let (calls, console) = run_script("control-plane", &[file], more, 78);
        assert!(
            calls.is_empty() && console.failure.as_ref().is_some_and(|text| text.starts_with(failure)),
            "{console:?}"
        );
    }
    assert_eq!(run_script("control-plane", &[], "HAS_FALSE_LEARNERS=true ETCD=3.5.26-0", 0).0, "join");
}

#[test]
fn settings_reach_only_the_nodes_that_they_concern() {
    let flags = [
        ("kube-apiserver/audit-policy-file", "/etc/kubernetes/berth/audit"),
        ("kubelet/max-pods", "20"),
        ("etcd/log-level", "\""),
    ];
    let access = access(|cluster| {
        cluster.spec.kubeadm.flags = flags.map(|(key, value)| (key.into(), value.into())).into();
        cluster.spec.kubeadm.api_names = vec!["api.example".into()];
    });
    let (founder, worker) = (files(&access, 0), files(&access, 3));
    let documents: Vec<Value> = serde_saphyr::from_multiple(&founder["/etc/berth/node/init.yaml.start"]).unwrap();
    let server = &documents[2]["apiServer"];
    assert_eq!(
        (&server["certSANs"][0], &server["extraArgs"][0]["name"]),
        (&"api.example".into(), &"audit-policy-file".into())
    );
    assert_eq!(server["extraVolumes"][0]["hostPath"], "/etc/kubernetes/berth");
    assert_eq!(founder["/etc/kubernetes/berth/audit"], "rules: []");
    assert!(founder["/etc/berth/node/patches/etcd1+json.json"].contains(r#""--log-level=\"""#));
    assert!(
        worker["/etc/berth/node/join.yaml"].contains("max-pods") && worker.keys().all(|path| !path.contains("audit"))
    );
}

#[test]
fn script_never_resets_a_member_of_etcd() {
    let (begun, founding) = ("var/lib/berth-node/begun", "var/lib/berth-node/founding");
    let (data, manifest) = ("var/lib/etcd/member/wal", "etc/kubernetes/manifests/etcd.yaml");
    for (role, files, expected) in [
        ("control-plane", &[][..], "join"),
        ("control-plane", &[begun], "reset join"),
        ("control-plane", &[begun, data], "join"),
        ("control-plane", &[begun, manifest], "join"),
        ("founder", &[begun, founding], "reset init"),
        ("founder", &[begun, founding, data], "init"),
        ("founder", &[begun, data], "join"),
        ("worker", &[begun], "reset join"),
    ] {
        for status in [0, 1] {
            let (calls, console) = run_script(role, files, "", status);
            assert_eq!((calls.as_str(), console.has_kubeadm_ended()), (expected, status == 0), "{role} {files:?}");
        }
    }
}

#[test]
fn only_a_ready_mirror_pod_counts_as_static_pod() {
    let pod = |annotation: &str, ready: &str| {
        serde_json::json!({
            "metadata": {"labels": {"component": "kube-scheduler"}, "annotations": {annotation: "1f"}},
            "spec": {"nodeName": "cp-0"},
            "status": {"conditions": [{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": ready}]},
        })
    };
    let mirror = "kubernetes.io/config.mirror";
    assert_eq!(nodes::ready_static_pod(&pod(mirror, "True")), Some(("cp-0".into(), "kube-scheduler")));
    assert_eq!(nodes::ready_static_pod(&pod(mirror, "False")), None);
    assert_eq!(nodes::ready_static_pod(&pod("other", "True")), None);
}

#[test]
fn founder_has_a_day_to_found_the_cluster() {
    let access = access(|cluster| cluster.nodes[0].created_at = berth_model::Timestamp::from_millis(5_000));
    assert!(files(&access, 0)["/etc/berth/node/settings"].contains("\nFOUND_UNTIL=86405\n"));
}

#[test]
fn node_knows_the_oldest_version_of_the_control_plane() {
    let access = access(|cluster| {
        for (node, version) in cluster.nodes.iter_mut().zip(["v1.34.0", "v1.33.10+x", "$(reboot)", "v1.31.0"]) {
            (node.stage, node.version) = (NodeStage::Joined, version.into());
        }
    });
    assert!(files(&access, 2)["/etc/berth/node/settings"].contains("\nCLUSTER_MINOR=33\n"));
}

#[test]
fn every_image_of_an_addon_can_be_replaced() {
    let own = Addons::COMPONENTS.map(|component| (component.to_owned(), format!("own/{component}")));
    let access = access(|cluster| {
        cluster.spec.addons.images = own.clone().into();
        cluster.spec.workers[0].range = Some(NodeRange { min: 0, max: 2 });
    });
    let (endpoints, token) = (Machines.controller_endpoints(), UserData(b"token".into()));
    let way = berth_control::guest_cluster::AddonAccess { endpoints, token, autoscaler_name: "a".into() };
    let render = |has_snapshots| {
        let found = addons::Found { has_snapshots, has_earlier_driver: true };
        let addons = addons::built_in(&Call::new(&Machines, &access).unwrap(), &way, found);
        addons.unwrap().into_iter().flat_map(|(_, objects)| objects).collect::<Value>().to_string()
    };
    let all = render(true);
    assert!(own.iter().all(|(_, image)| all.contains(&format!("\"image\":\"{image}\""))), "{all}");
    assert!(!all.contains("\"$"), "a variable is left: {all}");
    assert!(!render(false).contains("csi-snapshotter"));
}

#[test]
fn kubeconfig_keeps_names_as_text() {
    let text = kubeconfig(&access(|_| {}), "a: b", Duration::MAX, now()).unwrap();
    let config: Value = serde_saphyr::from_str(&text).unwrap();
    assert_eq!(config["current-context"], "no");
    assert_eq!(config["users"][0]["name"], "a: b@no");
    assert_eq!(config["clusters"][0]["cluster"]["server"], "https://192.0.2.100:6443");
}
