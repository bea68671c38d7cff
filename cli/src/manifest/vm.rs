//! Manifests of VMs.

use std::net::{IpAddr, Ipv4Addr};

use berth_model::network::MacAddress;
use berth_model::volume::DiskBus;
use berth_model::{Bytes, Name};
use berth_proto::v1;
use berth_view::keywords;
use berth_view::spec::{
    BusWord, ByteAmount, Device, EvictionWord, GuestSettings, MigrationOptions, PerformanceTemplate, ProtectionWord,
    RulesSpec, Tuning,
};
use serde::Deserialize;

use super::{Ignored, Metadata, manifests};
use crate::args::migration::{machine_request, mobility_request};
use crate::cloud_config::syntax_warning;

manifests! {
    /// The manifest of the kind `VirtualMachine`.
    VmManifest {
        spec: VmSpec,
        #[serde(default)]
        status: Status,
        #[serde(rename = "guest")]
        _guest: Ignored,
    }
}

/// The status of an exported VM. Everything else in it is ignored.
#[derive(Deserialize, Debug, Default)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Status {
    has_user_data: bool,
}

/// Fields that are not set leave the decision to the cluster, or an existing VM as it is.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct VmSpec {
    instance_type: Option<String>,
    cpus: Option<u32>,
    memory: Option<ByteAmount>,
    performance: Option<PerformanceTemplate>,
    preference: Option<String>,
    tuning: Option<Tuning>,
    guest: Option<GuestSettings>,
    devices: Option<Vec<Device>>,
    nics: Option<Vec<Nic>>,
    dns: Option<Dns>,
    rules: Option<RulesSpec>,
    image: String,
    disk_size: Option<ByteAmount>,
    pub(crate) storage_class: Option<String>,
    pub(crate) keep_disk: Option<bool>,
    disks: Option<Vec<Disk>>,
    run_strategy: Option<RunStrategy>,
    grace_seconds: Option<u64>,
    cpu_model: Option<String>,
    nested: Option<bool>,
    machine_type: Option<String>,
    eviction_strategy: Option<EvictionWord>,
    migration: Option<MigrationOptions>,
    protection: Option<ProtectionWord>,
    user_data: Option<String>,
    user_data_secret: Option<Name>,
    vendor_data: Option<String>,
    network_config: Option<String>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct Nic {
    network: Name,
    mac: Option<MacAddress>,
    ip: Option<Ipv4Addr>,
    #[serde(default)]
    prefixes: Vec<Prefix>,
    /// None: an existing NIC keeps its own.
    options: Option<berth_model::network::NicOptions>,
}

#[derive(Deserialize, Debug)]
#[serde(try_from = "String")]
struct Prefix(String);

impl TryFrom<String> for Prefix {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        crate::args::network::parse_prefix(&text).map(Self)
    }
}

impl From<Nic> for v1::NicSpec {
    fn from(nic: Nic) -> Self {
        let Nic { network, mac, ip, prefixes, options } = nic;
        Self {
            network: network.to_string(),
            mac: mac.map_or_default(|mac| mac.to_string()),
            v4: ip.map_or_default(|ip| ip.to_string()),
            prefixes: prefixes.into_iter().map(|Prefix(text)| text).collect(),
            options: options.as_ref().map(Into::into),
        }
    }
}

#[derive(Deserialize, Debug, Default, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
struct Dns {
    policy: Option<DnsPolicy>,
    #[serde(default)]
    servers: Vec<IpAddr>,
    #[serde(default)]
    search: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DnsPolicy {
    Network,
    Own,
}

keywords!(DnsPolicy {
    "network" => Network,
    "own" => Own,
});

impl From<Dns> for v1::GuestDns {
    fn from(dns: Dns) -> Self {
        let Dns { policy, servers, search } = dns;
        let policy = match policy {
            None => v1::DnsPolicy::Unspecified,
            Some(DnsPolicy::Network) => v1::DnsPolicy::Network,
            Some(DnsPolicy::Own) => v1::DnsPolicy::Own,
        };
        Self { policy: policy.into(), servers: servers.iter().map(ToString::to_string).collect(), search }
    }
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Disk {
    #[serde(deserialize_with = "Name::deserialize_with_dots")]
    name: Name,
    bus: Option<BusWord>,
    #[serde(default)]
    serial: String,
    #[serde(default)]
    read_only: bool,
    #[serde(rename = "volume")]
    _volume: Ignored,
    #[serde(rename = "size")]
    _size: Ignored,
}

impl From<Disk> for v1::Disk {
    fn from(disk: Disk) -> Self {
        let Disk { name, bus, serial, read_only, _volume: _, _size: _ } = disk;
        let bus = v1::DiskBus::from(bus.map_or_default(DiskBus::from));
        Self { name: name.to_string(), bus: bus.into(), read_only, serial, ..Self::default() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RunStrategy {
    Always,
    RerunOnFailure,
    Manual,
    Once,
    Halted,
}

keywords!(RunStrategy {
    "Always" => Always,
    "RerunOnFailure" => RerunOnFailure,
    "Manual" => Manual,
    "Once" => Once,
    "Halted" => Halted,
});

impl VmManifest {
    /// A warning if the manifest was exported from a VM with user data, which is never exported, or if its own has a
    /// syntax error.
    pub(crate) fn user_data_warning(&self) -> Option<String> {
        let has_own = self.spec.user_data.is_some() || self.spec.user_data_secret.is_some();
        let name = &self.metadata.name;
        if self.status.has_user_data && !has_own {
            return Some(format!(
                "the VM from which the manifest of {name} was exported has user data, which is not exported: add userData or \
                 userDataSecret to its spec, or its guest starts without"
            ));
        }
        let files = [("userData", &self.spec.user_data), ("vendorData", &self.spec.vendor_data)];
        files
            .into_iter()
            .find_map(|(field, text)| syntax_warning(&format!("{field} of {name}"), text.as_ref()?.as_bytes()))
    }

    /// The fields that the manifest sets, by their names in manifests and in the API.
    pub(crate) fn specified_fields(&self) -> Vec<(&'static str, &'static str)> {
        let spec = &self.spec;
        let fields = [
            ("instanceType", "instance_type", spec.instance_type.is_some()),
            ("cpus", "cpus", spec.cpus.is_some()),
            ("memory", "memory_bytes", spec.memory.is_some()),
            ("performance", "performance", spec.performance.is_some()),
            ("preference", "preference", spec.preference.is_some()),
            ("tuning", "tuning", spec.tuning.is_some()),
            ("guest", "guest", spec.guest.is_some()),
            ("devices", "devices", spec.devices.is_some()),
            ("nics", "nics", spec.nics.is_some()),
            ("dns", "dns", spec.dns.is_some()),
            ("rules", "rules", spec.rules.is_some()),
            ("image", "image", true),
            ("diskSize", "disk_size_bytes", spec.disk_size.is_some()),
            ("disks", "disks", spec.disks.is_some()),
            ("runStrategy", "run_strategy", spec.run_strategy.is_some()),
            ("graceSeconds", "grace_ms", spec.grace_seconds.is_some()),
            ("cpuModel", "machine.cpu_model", spec.cpu_model.is_some()),
            ("nested", "machine.nested", spec.nested.is_some()),
            ("machineType", "machine.machine_type", spec.machine_type.is_some()),
            ("evictionStrategy", "mobility.eviction", spec.eviction_strategy.is_some()),
            ("migration", "mobility.migration", spec.migration.is_some()),
            ("protection", "mobility.protection", spec.protection.is_some()),
        ];
        fields.into_iter().filter(|(.., is_set)| *is_set).map(|(name, in_api, _)| (name, in_api)).collect()
    }

    /// The request that creates the VM. `project` is the default.
    pub(crate) fn into_request(self, project: &str) -> v1::CreateVmRequest {
        let Metadata { name, project: own_project, labels, annotations, .. } = self.metadata;
        let VmSpec {
            instance_type,
            cpus,
            memory,
            performance,
            preference,
            tuning,
            guest,
            devices,
            nics,
            dns,
            rules,
            image,
            disk_size,
            storage_class,
            keep_disk,
            disks,
            run_strategy,
            grace_seconds,
            cpu_model,
            nested,
            machine_type,
            eviction_strategy,
            migration,
            protection,
            user_data,
            user_data_secret,
            vendor_data,
            network_config,
        } = self.spec;
        let boot_disk = v1::BootDiskOptions {
            storage_class: storage_class.unwrap_or_default(),
            keep: keep_disk.unwrap_or_default(),
            volume: String::new(),
        };
        v1::CreateVmRequest {
            write: None,
            project: own_project.map_or_else(|| project.to_owned(), |name| name.to_string()),
            name: name.to_string(),
            labels,
            annotations,
            dry_run: false,
            boot_disk: Some(boot_disk).filter(|options| *options != v1::BootDiskOptions::default()),
            spec: Some(v1::VmSpec {
                instance_type: instance_type.unwrap_or_default(),
                cpus,
                memory_bytes: memory.map(|ByteAmount(Bytes(bytes))| bytes),
                performance: performance.map_or(v1::Performance::Unspecified, Into::into).into(),
                preference: preference.unwrap_or_default(),
                tuning: tuning.filter(|tuning| !tuning.is_empty()).map(|tuning| (&tuning).into()),
                guest: guest.filter(|guest| !guest.is_empty()).map(|guest| (&guest).into()),
                devices: devices.iter().flatten().map(Into::into).collect(),
                nics: nics.map(|nics| v1::Nics { nics: nics.into_iter().map(Into::into).collect() }),
                dns: dns.filter(|dns| *dns != Dns::default()).map(Into::into),
                rules: rules.filter(|rules| *rules != RulesSpec::default()).map(Into::into),
                image,
                disk_size_bytes: disk_size.map(|ByteAmount(Bytes(bytes))| bytes),
                disks: disks.into_iter().flatten().map(Into::into).collect(),
                run_strategy: match run_strategy {
                    None => v1::RunStrategy::Unspecified,
                    Some(RunStrategy::Always) => v1::RunStrategy::Always,
                    Some(RunStrategy::RerunOnFailure) => v1::RunStrategy::RerunOnFailure,
                    Some(RunStrategy::Manual) => v1::RunStrategy::Manual,
                    Some(RunStrategy::Once) => v1::RunStrategy::Once,
                    Some(RunStrategy::Halted) => v1::RunStrategy::Halted,
                }
                .into(),
                grace_ms: grace_seconds.map(|seconds| seconds.saturating_mul(1000)),
                machine: machine_request(cpu_model, machine_type, nested),
                mobility: mobility_request(eviction_strategy, migration.unwrap_or_default(), protection),
                user_data: user_data.map(String::into_bytes),
                user_data_secret: user_data_secret.map_or_default(|name| name.to_string()),
                vendor_data: vendor_data.map(String::into_bytes),
                network_config: network_config.map(String::into_bytes),
                ..v1::VmSpec::default()
            }),
            ovf_environment: None,
        }
    }
}
