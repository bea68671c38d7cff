//! The configuration files of a lab's members and of its operator.

use std::path::Path;

use serde::Serialize;

use crate::plan::{Member, MemberKind, Plan};

#[derive(Serialize)]
struct Tls {
    ca: String,
    cert: String,
    key: String,
}

impl Tls {
    fn in_dir(dir: &Path) -> Self {
        let file = |name| path_to_string(&dir.join("tls").join(name));
        Self { ca: file("ca.pem"), cert: file("cert.pem"), key: file("key.pem") }
    }
}

#[derive(Serialize)]
struct ControllerConfig {
    name: String,
    data_dir: String,
    api_listen: String,
    raft_listen: String,
    metrics_listen: String,
    sealing_key: String,
    authority: String,
    tls: Tls,
    bootstrap: Bootstrap,
}

#[derive(Serialize)]
struct Bootstrap {
    cluster: String,
    members: Vec<BootstrapMember>,
}

#[derive(Serialize)]
struct BootstrapMember {
    id: u8,
    name: String,
    api: String,
    raft: String,
}

#[derive(Serialize)]
struct HostdConfig {
    name: String,
    data_dir: String,
    listen: String,
    address: String,
    controllers: Vec<String>,
    images_dir: String,
    volumes_dir: String,
    run_dir: &'static str,
    console_log_dir: String,
    libvirt_uri: &'static str,
    sysfs_root: &'static str,
    host_cores: u32,
    hugepages_2m: u64,
    host_memory: &'static str,
    /// This and the next are left out without keepers, because earlier releases reject them.
    keeper_watchdog: Option<String>,
    machine_uuid: Option<String>,
    tls: Tls,
    lab_slice: LabSlice,
}

#[derive(Serialize)]
struct LabSlice {
    cpus: String,
    memory: String,
    hugepages_2m: u64,
}

#[derive(Serialize)]
struct ClientConfig {
    current: &'static str,
    clusters: [ClientCluster; 1],
}

#[derive(Serialize)]
struct ClientCluster {
    name: &'static str,
    endpoints: Vec<String>,
    ca: String,
    cert: String,
    key: String,
}

fn path_to_string(path: &Path) -> String {
    path.display().to_string()
}

fn controller_addresses(plan: &Plan) -> Vec<String> {
    plan.configured_controllers().map(|member| member.api_address().to_string()).collect()
}

/// Content of `controller.toml` or `hostd.toml` of a member.
pub(crate) fn render_member_config(plan: &Plan, member: &Member) -> String {
    let rendered = match member.kind {
        MemberKind::Controller => toml::to_string(&controller_config(plan, member)),
        MemberKind::Host => toml::to_string(&hostd_config(plan, member)),
    };
    rendered.expect("the configurations contain only texts, numbers and tables")
}

fn controller_config(plan: &Plan, member: &Member) -> ControllerConfig {
    let dir = plan.member_dir(member);
    let members = plan.configured_controllers().map(|member| BootstrapMember {
        id: member.id,
        name: member.name.clone(),
        api: member.api_address().to_string(),
        raft: member.raft_address().to_string(),
    });
    ControllerConfig {
        name: member.name.clone(),
        data_dir: path_to_string(&dir.join("data")),
        api_listen: member.api_address().to_string(),
        raft_listen: member.raft_address().to_string(),
        metrics_listen: member.metrics_address().to_string(),
        sealing_key: path_to_string(&dir.join("sealing.key")),
        authority: path_to_string(&plan.authority_dir()),
        tls: Tls::in_dir(&dir),
        bootstrap: Bootstrap { cluster: plan.cluster.clone(), members: members.collect() },
    }
}

fn hostd_config(plan: &Plan, member: &Member) -> HostdConfig {
    let dir = plan.member_dir(member);
    HostdConfig {
        name: member.name.clone(),
        data_dir: path_to_string(&dir.join("data")),
        listen: member.api_address().to_string(),
        address: member.api_address().to_string(),
        controllers: controller_addresses(plan),
        images_dir: path_to_string(&dir.join("images")),
        volumes_dir: path_to_string(&dir.join("volumes")),
        run_dir: "/run/berth",
        console_log_dir: path_to_string(&dir.join("consoles")),
        libvirt_uri: "qemu:///system",
        sysfs_root: "/",
        // All hosts share the CPUs of the machine, so cores reserved for one host would not stay free.
        host_cores: 0,
        hugepages_2m: plan.slice.hugepages_2m,
        host_memory: "256MiB",
        keeper_watchdog: plan.has_keepers.then(|| path_to_string(&plan.watchdog_socket(member))),
        machine_uuid: plan.has_keepers.then(|| member.machine_uuid()),
        tls: Tls::in_dir(&dir),
        lab_slice: LabSlice {
            cpus: plan.slice.cpus.clone(),
            memory: format!("{}MiB", plan.slice.memory_mib),
            hugepages_2m: plan.slice.hugepages_2m,
        },
    }
}

/// Content of `config.yaml` for a client whose certificate is in `dir`: JSON, which is also YAML.
pub(crate) fn render_client_config(plan: &Plan, dir: &Path) -> String {
    let file = |name| path_to_string(&dir.join(name));
    let (ca, cert, key) = (file("ca.pem"), file("cert.pem"), file("key.pem"));
    let cluster = ClientCluster { name: "lab", endpoints: controller_addresses(plan), ca, cert, key };
    let client = ClientConfig { current: "lab", clusters: [cluster] };
    serde_json::to_string_pretty(&client).expect("the configuration contains only texts") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_config_lists_all_members() {
        let plan = crate::plan::tests::plan();
        let table: toml::Table = render_member_config(&plan, plan.member("c2").unwrap()).parse().unwrap();
        assert_eq!(table["name"].as_str(), Some("c2"));
        assert_eq!(table["api_listen"].as_str(), Some("10.88.7.12:7440"));
        assert_eq!(table["raft_listen"].as_str(), Some("10.88.7.12:7441"));
        assert_eq!(table["tls"]["key"].as_str(), Some("/srv/lab/c2/tls/key.pem"));
        assert_eq!(table["bootstrap"]["cluster"].as_str(), Some("labcluster"));
        let members = table["bootstrap"]["members"].as_array().unwrap();
        assert_eq!(members.len(), 3);
        assert_eq!(members[2]["id"].as_integer(), Some(3));
        assert_eq!(members[2]["raft"].as_str(), Some("10.88.7.13:7441"));
    }

    #[test]
    fn host_config_has_slice_and_all_controllers() {
        let plan = crate::plan::tests::plan();
        let table: toml::Table = render_member_config(&plan, plan.member("h2").unwrap()).parse().unwrap();
        assert_eq!(table["listen"].as_str(), Some("10.88.7.22:7443"));
        assert_eq!(table["controllers"].as_array().unwrap().len(), 3);
        assert_eq!(table["lab_slice"]["cpus"].as_str(), Some("0-1"));
        assert_eq!(table["lab_slice"]["memory"].as_str(), Some("2048MiB"));
        assert_eq!(table["lab_slice"]["hugepages_2m"].as_integer(), Some(512));
        assert_eq!(table["images_dir"].as_str(), Some("/srv/lab/h2/images"));
        assert!(!table.contains_key("keeper_watchdog") && !table.contains_key("machine_uuid"));
    }
}
