//! Runs the user data of nodes with the real kubeadm, etcd and API server, as plain processes in namespaces.
//!
//! So three control-plane nodes fit on a small machine. The test does the part of the kubelets at the API. It needs root and
//! the programs in the PATH: `./x soak guest-cluster`.

use std::fmt::Debug;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Instant;

use nix::sched::{CloneFlags, unshare};
use serde_json::json;
use tempfile::TempDir;

use super::*;

/// For a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);
const JOINED: &str = "waiting for the kubelet to be ready";

struct Machine {
    process: Child,
    dir: TempDir,
}

impl Machine {
    fn console(&self) -> NodeConsole {
        console::parse(&fs::read(self.dir.path().join("console")).unwrap_or_default())
    }

    async fn reach(&self, step: &str) {
        eventually(async || {
            let console = self.console();
            assert!(console.failure.is_none(), "{}", console.tail);
            if console.step.starts_with(step) { Ok(()) } else { Err(console.tail) }
        })
        .await;
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

struct World {
    port: Port<Machines>,
    access: GuestAccess,
}

impl World {
    /// Moves this thread into a network of its own.
    fn new(is_slow: bool) -> Self {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        for line in ["link add switch type bridge", "address add 192.0.2.1/24 dev switch", "link set switch up"] {
            ip(line);
        }
        let access = access(|cluster| cluster.spec.is_slow = is_slow);
        let addresses =
            access.cluster.nodes.iter().zip(10..).map(|(node, last)| (node.vm, Ipv4Addr::new(192, 0, 2, last)));
        Self { port: Port(Machines(addresses.collect())), access }
    }

    fn boot(&self, position: usize) -> Machine {
        let (dir, node) = (tempfile::tempdir().unwrap(), self.node(position));
        let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut files = files(&self.access, position);
        for name in ["Corefile", "install-addons"] {
            let path = format!("/etc/berth/image/{name}");
            files.insert(
                path.clone(),
                fs::read_to_string(crate_dir.join(format!("../images/kube-node/overlay{path}"))).unwrap(),
            );
        }
        let images =
            "imageRepository: localhost/kubernetes\ndns: {imageTag: node}\netcd: {local: {imageTag: 3.5.16-0}}\n";
        files.insert("/etc/berth/image/kubeadm.yaml".into(), images.into());
        for (path, content) in files {
            let path = dir.path().join(format!("root{path}"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let mut process = Command::new("unshare")
            .args(["--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "bash"])
            .arg(crate_dir.join("src/guest_cluster/tests/machine.sh"))
            .arg(dir.path())
            .arg(self.port.0.0[&node.vm].to_string())
            // In place of a load balancer.
            .args(node.is_founder.then(|| self.access.cluster.spec.networking.api_address.to_string()))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        BufReader::new(process.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
        ip(&format!("link add port{position} up master switch type veth peer name eth0 netns {}", process.id()));
        writeln!(process.stdin.as_ref().unwrap()).unwrap();
        Machine { process, dir }
    }

    fn node(&self, position: usize) -> Box<GuestNode> {
        Box::new(self.access.cluster.nodes[position].clone())
    }

    async fn act(&self, action: GuestAction) -> Result<(), String> {
        self.port.act(&self.access, &vm_of(0), &action).await
    }

    async fn survey(&self, server: usize) -> Result<Survey, String> {
        self.port.survey(&self.access, &vm_of(server)).await
    }

    /// Runs kubectl with the kubeconfig that a user gets.
    fn kubectl(&self, line: &str, input: &Value) -> Result<String, String> {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("config"), kubeconfig(&self.access, "admin", TIMEOUT, now()).unwrap()).unwrap();
        fs::write(dir.path().join("input"), input.to_string()).unwrap();
        let mut command = Command::new("kubectl");
        command.args(["--kubeconfig", "config"]).args(line.split(' ')).current_dir(&dir);
        let output = command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn get(&self, object: &str) -> Result<Value, String> {
        self.kubectl(&format!("get {object} -o json"), &Value::Null).map(|text| serde_json::from_str(&text).unwrap())
    }

    fn create(&self, object: &Value) {
        self.kubectl("create --validate=false -f input", object).unwrap();
    }

    /// Does what the kubelet and the leader do when kubeadm has ended.
    async fn register(&self, position: usize, machine: &Machine) {
        machine.reach(JOINED).await;
        let node = self.node(position);
        let (name, address) = (node.name.as_str(), self.port.0.0[&node.vm]);
        let labels = if node.is_control_plane() { json!({kubeadm::CONTROL_PLANE_ROLE: ""}) } else { json!({}) };
        let status =
            json!({"conditions": [{"type": "Ready", "status": "True"}], "nodeInfo": {"kubeletVersion": "v1.34.9"}});
        self.create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}, "status": status}));
        if node.is_control_plane() {
            let mut etcd = pod(&format!("etcd-{name}"), name);
            etcd["metadata"]["namespace"] = json!("kube-system");
            etcd["metadata"]["labels"] = json!({"component": "etcd", "tier": "control-plane"});
            etcd["metadata"]["annotations"] = json!({
                "kubernetes.io/config.mirror": "1",
                "kubeadm.kubernetes.io/etcd.advertise-client-urls": format!("https://{address}:2379"),
            });
            self.create(&etcd);
        }
        eventually(async || self.act(GuestAction::Welcome(node.clone())).await).await;
    }

    async fn join(&self, position: usize, machine: &Machine) {
        self.act(GuestAction::Admit(self.node(position))).await.unwrap();
        self.register(position, machine).await;
    }

    async fn apply(&self, file: &str) -> Result<(), String> {
        let files = vec![(name("own"), UserData(file.into()))];
        self.act(GuestAction::ApplyAddons { files, token: UserData(b"token".into()) }).await
    }
}

fn ip(line: &str) {
    assert!(Command::new("ip").args(line.split(' ')).status().unwrap().success(), "ip {line}");
}

fn pod(name: &str, node: &str) -> Value {
    let spec = json!({"nodeName": node, "containers": [{"name": "main", "image": "none"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
}

async fn eventually<T, E: Debug>(mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

#[tokio::test]
async fn three_control_plane_nodes_join_and_one_leaves() {
    let world = World::new(false);
    let [first, second, third] = [0, 1, 2].map(|position| world.boot(position));
    world.register(0, &first).await;
    second.reach("waiting for its turn").await;
    assert_eq!(world.survey(0).await.unwrap().members.len(), 1, "none has joined without its admission");
    world.join(1, &second).await;
    world.join(2, &third).await;
    let healthy = async |server, count| {
        let survey = world.survey(server).await?;
        let voters = survey.members.iter().filter(|member| member.is_healthy && !member.is_learner);
        if voters.count() == count { Ok(survey) } else { Err(format!("{survey:?}")) }
    };
    let survey = eventually(async || healthy(2, 3).await).await;
    assert_eq!(survey.identity, world.survey(0).await.unwrap().identity);
    assert!(world.get("secrets -n kube-system").unwrap()["items"] == json!([]), "a token is left");

    drop(third);
    let survey = eventually(async || healthy(0, 2).await).await;
    let lost = survey.members.iter().find(|member| !member.is_healthy).unwrap();
    assert_eq!((lost.name.as_str(), lost.address), ("cp-2", Some([192, 0, 2, 12].into())));
    for _ in 0..2 {
        eventually(async || world.act(GuestAction::RemoveMember(lost.id)).await).await;
        world.act(GuestAction::Forget(name("cp-2"))).await.unwrap();
    }
    let survey = world.survey(1).await.unwrap();
    assert_eq!((survey.members.len(), survey.nodes.len()), (2, 2));

    let stranger = world.port.survey(&access(|_| {}), &vm_of(0)).await.unwrap_err();
    assert_eq!(stranger, "the API server has no valid certificate of this cluster");
    drop(second);
    world.survey(0).await.expect_err("etcd has no majority");
}

#[tokio::test]
async fn worker_joins_gets_addons_and_is_drained() {
    let world = World::new(true);
    let [founder, worker] = [0, 3].map(|position| world.boot(position));
    world.register(0, &founder).await;
    worker.reach("kubeadm join").await;
    world.join(3, &worker).await;
    let node = world.get("node worker-3").unwrap();
    assert_eq!(node["metadata"]["labels"]["node-role.kubernetes.io/edge"], "true");
    assert_eq!(node["metadata"]["labels"]["topology.kubernetes.io/zone"], "east");
    assert!(node["spec"]["taints"].to_string().contains("PreferNoSchedule"));
    assert!(world.get("node cp-0").unwrap()["spec"]["taints"].to_string().contains(kubeadm::CONTROL_PLANE_ROLE));
    let coredns = world.get("deployment coredns -n kube-system").unwrap();
    assert!(!coredns["spec"].to_string().contains("livenessProbe"), "{coredns}");
    check_addons(&world).await;
    check_drain(&world).await;
}

async fn check_addons(world: &World) {
    const MAP: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: 'a.b'}}\n---\n";
    const THING: &str = "{apiVersion: example.org/v1, kind: Thing, metadata: {name: one}}\n---\n";
    const KIND: &str =
        "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: things.example.org},
        spec: {group: example.org, scope: Cluster, names: {kind: Thing, plural: things},
        versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}";
    let proxy = || {
        world.get("daemonset kube-proxy -n kube-system").unwrap()["spec"]["template"]["spec"]["containers"][0]["image"]
            .clone()
    };

    let all = format!("{MAP}{THING}{KIND}");
    let problem = world.apply(&all).await.unwrap_err();
    assert_eq!(problem, "add-on own cannot be applied: Thing one: the cluster has no such kind in example.org/v1");
    eventually(async || world.apply(&all).await).await;
    assert_eq!(proxy(), "localhost/kubernetes/kube-proxy:node");
    let unready = world.survey(0).await.unwrap().unready_addons;
    assert!(unready.contains(&"kubevirt-csi-controller is not ready".to_owned()), "{unready:?}");

    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: s}, data: {hunter2: [hunter2]}}";
    assert!(!world.apply(secret).await.unwrap_err().contains("hunter2"));
    world.get("thing one").expect("nothing is deleted after a problem");
    world
        .kubectl("-n kube-system set image daemonset/kube-proxy kube-proxy=other:5000/kube-proxy:v1.33.0", &Value::Null)
        .unwrap();
    world.apply(MAP).await.unwrap();
    assert_eq!(proxy(), "other:5000/kube-proxy:v1.34.9");
    assert!(world.get("thing one").unwrap_err().contains("NotFound"));
    world.get("configmap/a.b crd/things.example.org storageclass/no").unwrap();
}

async fn check_drain(world: &World) {
    let drain = async || world.act(GuestAction::Drain(name("worker-3"))).await;
    world.create(&pod("web", "worker-3"));
    let running = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    world.kubectl("patch pod web --subresource status --patch-file input", &running).unwrap();
    world.kubectl("create poddisruptionbudget web --selector app=web --min-available 1", &Value::Null).unwrap();
    let refusal = drain().await.unwrap_err();
    assert!(refusal.starts_with("pod default/web cannot be evicted yet: The disruption budget web"), "{refusal}");
    assert_eq!(world.get("node worker-3").unwrap()["spec"]["unschedulable"], true);
    world.kubectl("delete poddisruptionbudget web", &Value::Null).unwrap();
    assert_eq!(drain().await.unwrap_err(), "pod default/web is ending");
    world.kubectl("delete pod web --force", &Value::Null).unwrap();
    drain().await.unwrap();
    world.act(GuestAction::Forget(name("worker-3"))).await.unwrap();
    drain().await.expect("there is no such Node");
    assert_eq!(world.survey(0).await.unwrap().nodes.len(), 1);
}
