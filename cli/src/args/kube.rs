//! Arguments of `berth kube`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use berth_model::guest_cluster::NodeTaint;
use berth_model::{Bytes, Name};
use berth_view::spec::{AsText, ByteAmount, NodePoolSpec, PerformanceTemplate};
use clap::{ArgGroup, Args, Subcommand, ValueEnum as _};

use super::common::{FollowArgs, LabelChange, ListArgs, ObjectArgs, parse_key_value, parse_label_change};
use crate::duration;

const POOL_HELP: &str = "\
A pool of workers is its name, and settings that commas separate: count=N, instancetype=NAME, cpus=N, memory=AMOUNT, \
performance=TEMPLATE, disk-size=AMOUNT, class=NAME, min=N and max=N for the autoscaler (max=0 ends that), on-hosts=SELECTOR, tolerate=TAINT for those of hosts, and for the Nodes \
label=KEY=VALUE and taint=KEY=VALUE:EFFECT. The last four may be repeated. A manifest can have all placement rules.";

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Create a Kubernetes cluster with its network, load balancer and VMs, and write its kubeconfig
    #[command(after_help = POOL_HELP)]
    Create(Box<Create>),
    /// List guest clusters
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show a guest cluster, its nodes, and what they wait for
    Show {
        /// Name of the guest cluster
        name: String,
    },
    /// Print a kubeconfig with a new administrator's certificate for a guest cluster
    Kubeconfig {
        /// Name of the guest cluster
        name: String,
        /// File to write instead, which only you can read
        #[arg(long, value_name = "FILE", value_parser = crate::input::parse_regular_path)]
        file: Option<PathBuf>,
        /// How long the certificate is valid [default: 30d]
        #[arg(long, value_name = "SPAN", value_parser = duration::parse)]
        valid_for: Option<Duration>,
    },
    /// Change the number of nodes in a pool; those that leave are drained first
    #[command(group = ArgGroup::new("count").required(true))]
    Scale {
        #[command(flatten)]
        object: ObjectArgs,
        /// Number of nodes in the pool `workers`
        #[arg(long, value_name = "COUNT", group = "count")]
        workers: Option<u32>,
        /// Pool of the workers [default: the only one]
        #[arg(long, value_name = "NAME", conflicts_with = "control_plane")]
        pool: Option<String>,
        /// Number of control-plane nodes: 1, 3, 5 or 7
        #[arg(long, value_name = "COUNT", group = "count")]
        control_plane: Option<u32>,
        #[command(flatten)]
        waiting: FollowArgs,
    },
    /// Replace all nodes by those of another image, one at a time
    Upgrade {
        #[command(flatten)]
        object: ObjectArgs,
        /// New image of the nodes
        #[arg(long, value_name = "NAME")]
        image: String,
        #[command(flatten)]
        waiting: FollowArgs,
    },
    /// Change the pools, add-ons, settings, backups, SSH keys, timeouts or labels of a guest cluster
    #[command(after_help = POOL_HELP)]
    Update(Box<Update>),
    /// Back up the etcd of a guest cluster now
    Backup {
        #[command(flatten)]
        object: ObjectArgs,
        #[command(flatten)]
        waiting: FollowArgs,
    },
    /// List the backups of a guest cluster's etcd
    Backups {
        /// Name of the guest cluster
        name: String,
        /// Pool to look in [default: the one that gets its backups]
        #[arg(long, value_name = "NAME")]
        pool: Option<String>,
    },
    /// Replace the control plane of a guest cluster by one with the data of a backup
    Restore(Restore),
    /// End kubeconfigs of a guest cluster, or the token of its add-ons
    Revoke(Revoke),
    /// Wait until a guest cluster is ready, and show its progress
    Wait {
        /// Name of the guest cluster
        name: String,
        /// Maximum time to wait [default: no limit]
        #[arg(long, value_name = "SPAN", value_parser = duration::parse)]
        wait_timeout: Option<Duration>,
    },
    /// Delete a guest cluster with its VMs, and the volumes and load balancers that it has created
    #[command(visible_alias = "rm")]
    Delete {
        #[command(flatten)]
        object: ObjectArgs,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        waiting: FollowArgs,
    },
}

#[derive(Args, Debug)]
#[group(id = "kube_restore")]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Time of the backup, as 'berth kube backups' shows it [default: the newest]
    #[arg(long, value_name = "TIME")]
    pub(crate) backup: Option<String>,
    /// Pool that has the backup [default: the one that gets its backups]
    #[arg(long, value_name = "NAME")]
    pub(crate) pool: Option<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
}

#[derive(Args, Debug)]
#[group(id = "kube_revoke")]
#[command(group = ArgGroup::new("what").required(true).multiple(true).args(["holders", "all_holders", "addon_token"]))]
pub(crate) struct Revoke {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Account whose kubeconfigs end; may be repeated
    #[arg(long = "holder", value_name = "ACCOUNT", conflicts_with = "all_holders")]
    pub(crate) holders: Vec<String>,
    /// End the kubeconfigs of all accounts
    #[arg(long)]
    pub(crate) all_holders: bool,
    /// End the token with which the add-ons call Berth; they get a new one
    #[arg(long)]
    pub(crate) addon_token: bool,
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Settings of kubeadm; a change replaces the nodes that it concerns")]
pub(crate) struct KubeadmArgs {
    /// Further DNS name or address in the certificate of the API; may be repeated
    #[arg(long = "api-name", value_name = "NAME")]
    pub(crate) api_names: Vec<String>,
    /// Flag of etcd, kube-apiserver, kube-controller-manager, kube-scheduler or kubelet; COMPONENT/NAME- removes it; may be repeated
    #[arg(long = "flag", value_name = "COMPONENT/NAME=VALUE", value_parser = parse_label_change)]
    pub(crate) flags: Vec<LabelChange>,
    /// File that flags can name as /etc/kubernetes/berth/NAME; may be repeated [default for NAME: that of the file]
    #[arg(long = "control-plane-file", value_name = "[NAME=]FILE")]
    pub(crate) control_plane_files: Vec<String>,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Backups of etcd")]
pub(crate) struct EtcdBackupArgs {
    /// Pool that gets backups on a schedule and before each upgrade
    #[arg(long, value_name = "NAME")]
    pub(crate) backup_pool: Option<String>,
    /// Time between two backups [default: 1h]
    #[arg(long, value_name = "SPAN", value_parser = duration::parse)]
    pub(crate) backup_every: Option<Duration>,
    /// Keep so many of the newest backups [default without any rule: 24, and those of 7 days]
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_last: Option<u32>,
    /// Keep the newest backup of so many days
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_daily: Option<u32>,
    /// Keep the newest backup of so many weeks
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_weekly: Option<u32>,
    /// Keep the newest backup of so many months
    #[arg(long, value_name = "COUNT")]
    pub(crate) keep_monthly: Option<u32>,
}

#[derive(Args, Debug)]
#[group(id = "kube_create")]
pub(crate) struct Create {
    /// Name of the guest cluster and of its network
    pub(crate) name: String,
    /// Image of the nodes, with cloud-init, kubeadm, kubelet and containerd; it decides the version of Kubernetes
    #[arg(long, value_name = "NAME")]
    pub(crate) image: String,
    /// File for the kubeconfig, which must not exist, or - for standard output [default: NAME.kubeconfig]
    #[arg(long, value_name = "FILE", conflicts_with = "no_wait")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Label of the guest cluster; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) labels: Vec<(String, String)>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
    #[command(flatten)]
    pub(crate) nodes: NodeArgs,
    #[command(flatten)]
    pub(crate) networking: NetworkingArgs,
    #[command(flatten)]
    pub(crate) addons: AddonArgs,
    #[command(flatten)]
    pub(crate) kubeadm: KubeadmArgs,
    #[command(flatten)]
    pub(crate) backups: EtcdBackupArgs,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Nodes")]
pub(crate) struct NodeArgs {
    /// Number of control-plane nodes: 1, 3, 5 or 7; with 3, the cluster survives the loss of a host
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=7))]
    control_plane: u32,
    /// Instance type of the control-plane nodes
    #[arg(long, value_name = "NAME", conflicts_with_all = ["control_plane_cpus", "control_plane_memory"])]
    control_plane_instancetype: Option<String>,
    /// vCPUs of each control-plane node [default: 2]
    #[arg(long, value_name = "COUNT")]
    control_plane_cpus: Option<u32>,
    /// Memory of each control-plane node [default: 4GiB]
    #[arg(long, value_name = "AMOUNT")]
    control_plane_memory: Option<Bytes>,
    /// Boot disk of each control-plane node, unless the image is larger [default: 20GiB]
    #[arg(long, value_name = "AMOUNT")]
    control_plane_disk_size: Option<Bytes>,
    /// Number of nodes in the pool `workers`; with 0, pods run on the control plane [default: 1, or 0 with --pool]
    #[arg(long, value_name = "COUNT")]
    workers: Option<u32>,
    /// Instance type of the nodes in the pool `workers`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["worker_cpus", "worker_memory"])]
    worker_instancetype: Option<String>,
    /// vCPUs of each of them [default: 2]
    #[arg(long, value_name = "COUNT")]
    worker_cpus: Option<u32>,
    /// Memory of each of them [default: 4GiB]
    #[arg(long, value_name = "AMOUNT")]
    worker_memory: Option<Bytes>,
    /// Boot disk of each of them, unless the image is larger [default: 20GiB]
    #[arg(long, value_name = "AMOUNT")]
    worker_disk_size: Option<Bytes>,
    /// Further pool of workers, such as large,count=2,memory=64GiB; may be repeated
    #[arg(long = "pool", value_name = "NAME[,SETTING...]", value_parser = parse_pool)]
    pools: Vec<NodePoolSpec>,
    /// Template for CPUs and memory of all nodes whose pool names none [default: standard]
    #[arg(long, value_name = "TEMPLATE")]
    performance: Option<PerformanceTemplate>,
    /// Storage class for the boot disks of all nodes whose pool names none
    #[arg(long, value_name = "NAME")]
    class: Option<String>,
    /// File with public SSH keys for the default user of the image; may be repeated
    #[arg(long = "ssh-key", value_name = "FILE")]
    pub(crate) ssh_keys: Vec<PathBuf>,
    /// Replace a node that is not ready for this long [default: 5m, or 20m for slow nodes]
    #[arg(long, value_name = "SPAN", value_parser = duration::parse)]
    pub(crate) replace_after: Option<Duration>,
    /// Delete a leaving node whose pods have not left after this time [default: 10m]
    #[arg(long, value_name = "SPAN", value_parser = duration::parse)]
    pub(crate) drain_timeout: Option<Duration>,
    /// Give Kubernetes the long timeouts that emulated nodes need [default: if no host has KVM]
    #[arg(long)]
    pub(crate) slow: bool,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Network")]
pub(crate) struct NetworkingArgs {
    /// IPv4 subnet of the nodes [default: a free one]
    #[arg(long, value_name = "SUBNET")]
    pub(crate) node_subnet: Option<String>,
    /// IPv4 subnet of the pods, with a /24 for each node [default: a free one]
    #[arg(long, value_name = "SUBNET")]
    pub(crate) pod_subnet: Option<String>,
    /// IPv4 subnet of Services [default: a free one]
    #[arg(long, value_name = "SUBNET")]
    pub(crate) service_subnet: Option<String>,
    /// DNS server of the nodes; may be repeated [default: the gateway of their network]
    #[arg(long = "dns-server", value_name = "ADDRESS")]
    pub(crate) dns_servers: Vec<IpAddr>,
    /// Address pool for the address of the API [default: the first that the project may use]
    #[arg(long, value_name = "NAME")]
    pub(crate) address_pool: Option<String>,
    /// External address of the API [default: a free one]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) api_address: Option<Ipv4Addr>,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Add-ons")]
pub(crate) struct AddonArgs {
    #[command(flatten)]
    pub(crate) files: AddonFileArgs,
    /// Do not install KubeVirt's cloud controller manager, which gives Services their load balancers
    #[arg(long)]
    pub(crate) no_cloud_controller: bool,
    /// Install KubeVirt's CSI driver, and let it create volumes in this class; may be repeated, the default first
    #[arg(long = "csi-storage-class", value_name = "NAME")]
    pub(crate) storage_classes: Vec<String>,
    /// Install Prometheus's node-exporter
    #[arg(long)]
    pub(crate) node_exporter: bool,
    /// Container image of a built-in add-on, such as csi-driver=registry.example/csi:1; may be repeated
    #[arg(long = "addon-image", value_name = "COMPONENT=IMAGE", value_parser = parse_key_value)]
    pub(crate) images: Vec<(String, String)>,
}

#[derive(Args, Debug)]
pub(crate) struct AddonFileArgs {
    /// Kubernetes manifests of the CNI plugin, for a cluster whose pod prefixes Berth does not route
    #[arg(long, value_name = "FILE")]
    pub(crate) cni: Option<PathBuf>,
    /// Kubernetes manifests to apply; may be repeated [default for NAME: that of the file]
    #[arg(long = "addon", value_name = "[NAME=]FILE")]
    pub(crate) addons: Vec<String>,
}

#[derive(Args, Debug)]
#[group(id = "kube_update")]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args([
    "pools", "remove_pool", "ssh_keys", "replace_after", "drain_timeout", "labels",
    "cni", "addons", "remove_addon", "cloud_controller", "storage_classes", "no_csi", "node_exporter", "images",
    "api_names", "flags", "control_plane_files", "remove_api_name", "remove_control_plane_file",
    "backup_pool", "backup_every", "keep_last", "keep_daily", "keep_weekly", "keep_monthly", "no_backups",
]))]
pub(crate) struct Update {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Pool to add or change, also control-plane; a change of anything but its count replaces its nodes; may be repeated
    #[arg(long = "pool", value_name = "NAME[,SETTING...]", value_parser = parse_pool)]
    pub(crate) pools: Vec<NodePoolSpec>,
    /// Pool whose nodes are drained and deleted; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) remove_pool: Vec<String>,
    /// File with public SSH keys, in place of the current ones; this replaces all nodes; may be repeated
    #[arg(long = "ssh-key", value_name = "FILE")]
    pub(crate) ssh_keys: Vec<PathBuf>,
    /// Replace a node that is not ready for this long
    #[arg(long, value_name = "SPAN", value_parser = duration::parse)]
    pub(crate) replace_after: Option<Duration>,
    /// Delete a leaving node whose pods have not left after this time
    #[arg(long, value_name = "SPAN", value_parser = duration::parse)]
    pub(crate) drain_timeout: Option<Duration>,
    /// KEY=VALUE sets a label, KEY- removes it; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE|KEY-", value_parser = parse_label_change)]
    pub(crate) labels: Vec<LabelChange>,
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
    #[command(flatten)]
    pub(crate) addons: AddonChangeArgs,
    #[command(flatten)]
    pub(crate) kubeadm: KubeadmArgs,
    /// Name that leaves the certificate of the API; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) remove_api_name: Vec<String>,
    /// File that the control plane no longer gets; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) remove_control_plane_file: Vec<String>,
    #[command(flatten)]
    pub(crate) backups: EtcdBackupArgs,
    /// Make no more backups; the existing ones stay
    #[arg(long, conflicts_with = "EtcdBackupArgs")]
    pub(crate) no_backups: bool,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Add-ons")]
pub(crate) struct AddonChangeArgs {
    #[command(flatten)]
    pub(crate) files: AddonFileArgs,
    /// Add-on whose objects are deleted, except Namespaces, CRDs, volumes and their claims; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) remove_addon: Vec<String>,
    /// Install or remove KubeVirt's cloud controller manager
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) cloud_controller: Option<bool>,
    /// Class in which KubeVirt's CSI driver may create volumes, in place of the current ones; may be repeated, the default first
    #[arg(long = "csi-storage-class", value_name = "NAME")]
    pub(crate) storage_classes: Vec<String>,
    /// Remove the CSI driver; its volumes stay, but no pod gets them
    #[arg(long, conflicts_with = "storage_classes")]
    pub(crate) no_csi: bool,
    /// Install or remove Prometheus's node-exporter
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) node_exporter: Option<bool>,
    /// COMPONENT=IMAGE sets the container image of a built-in add-on, COMPONENT- brings back the usual one; may be repeated
    #[arg(long = "addon-image", value_name = "COMPONENT=IMAGE|COMPONENT-", value_parser = parse_label_change)]
    pub(crate) images: Vec<LabelChange>,
}

impl NodeArgs {
    pub(crate) fn control_plane(&self) -> NodePoolSpec {
        self.with_common_settings(NodePoolSpec {
            count: Some(self.control_plane),
            instance_type: self.control_plane_instancetype.clone(),
            cpus: self.control_plane_cpus,
            memory: self.control_plane_memory.map(ByteAmount),
            disk_size: self.control_plane_disk_size.map(ByteAmount),
            ..NodePoolSpec::default()
        })
    }

    /// Those of `--pool` come first, so that an error about one has the position of its option.
    pub(crate) fn workers(&self) -> Vec<NodePoolSpec> {
        let usual = NodePoolSpec {
            count: self.workers,
            instance_type: self.worker_instancetype.clone(),
            cpus: self.worker_cpus,
            memory: self.worker_memory.map(ByteAmount),
            disk_size: self.worker_disk_size.map(ByteAmount),
            ..NodePoolSpec::default()
        };
        let usual = (self.pools.is_empty() || usual != NodePoolSpec::default()).then_some(usual);
        self.pools.iter().cloned().chain(usual).map(|pool| self.with_common_settings(pool)).collect()
    }

    fn with_common_settings(&self, mut pool: NodePoolSpec) -> NodePoolSpec {
        pool.performance = pool.performance.or(self.performance);
        pool.storage_class = pool.storage_class.or_else(|| self.class.clone());
        pool
    }
}

fn parse_pool(text: &str) -> Result<NodePoolSpec, String> {
    let mut parts = text.split(',').map(str::trim);
    let name = parts.next().unwrap_or_default();
    let name: Name =
        name.parse().map_err(|reason| format!("a pool starts with its name, and {name:?} is none: {reason}"))?;
    let (mut pool, mut seen) = (NodePoolSpec { name: Some(name.to_string()), ..NodePoolSpec::default() }, Vec::new());
    for part in parts {
        let (key, value) = parse_key_value(part)?;
        if seen.contains(&key) && !["on-hosts", "tolerate", "label", "taint"].contains(&key.as_str()) {
            return Err(format!("{key} is given twice"));
        }
        set_pool_setting(&mut pool, &key, &value).map_err(|reason| format!("{part:?}: {reason}"))?;
        seen.push(key);
    }
    Ok(pool)
}

fn set_pool_setting(pool: &mut NodePoolSpec, key: &str, value: &str) -> Result<(), String> {
    let number = || value.parse::<u32>().map_err(|_| "it is not a whole number".to_owned());
    let amount = || value.parse().map(ByteAmount).map_err(|reason| format!("{reason}"));
    match key {
        "count" => pool.count = Some(number()?),
        "instancetype" => pool.instance_type = Some(value.into()),
        "cpus" => pool.cpus = Some(number()?),
        "memory" => pool.memory = Some(amount()?),
        "performance" => {
            let template = PerformanceTemplate::from_str(value, true);
            pool.performance = Some(template.map_err(|_| "the templates are high, standard and density")?);
        }
        "disk-size" => pool.disk_size = Some(amount()?),
        "class" => pool.storage_class = Some(value.into()),
        "min" => pool.min = Some(number()?),
        "max" => pool.max = Some(number()?),
        // A comma ends the setting, so several are the terms of one selector.
        "on-hosts" => {
            let terms = super::placement::parse_selector(value)?;
            match &mut pool.rules.get_or_insert_default().hosts {
                hosts if hosts.is_empty() => hosts.push(AsText(terms)),
                hosts => hosts[0].0.0.extend(terms.0),
            }
        }
        "tolerate" => pool.rules.get_or_insert_default().tolerations.push(super::placement::parse_toleration(value)?),
        "label" => pool.labels.get_or_insert_default().extend([parse_key_value(value)?]),
        "taint" => pool.taints.get_or_insert_default().push(value.parse::<NodeTaint>()?.to_string()),
        _ => {
            return Err(
                "the settings are count, instancetype, cpus, memory, performance, disk-size, class, min, max, on-hosts, \
                        tolerate, label and taint"
                    .into(),
            );
        }
    }
    Ok(())
}
