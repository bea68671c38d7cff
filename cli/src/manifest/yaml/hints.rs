//! What to write instead of a wrong field or value.

use crate::manifest::ONLY_EXPORTED;

/// A valid value for the fields with this name.
const EXAMPLES: &[(&str, &str)] = &[
    ("apiVersion", "berth/v1"),
    ("kind", "VirtualMachine"),
    ("metadata", "{ name: web-1 }"),
    ("name", "web-1"),
    ("project", "shop"),
    ("labels", "{ app: web }"),
    ("annotations", "{ owner: ada }"),
    ("image", "debian-13"),
    ("instanceType", "standard-2"),
    ("cpus", "2"),
    ("memory", "4GiB"),
    ("maxMemory", "16GiB"),
    ("diskSize", "20GiB"),
    ("size", "20GiB"),
    ("virtualSize", "20GiB"),
    ("maxSize", "500GiB"),
    ("bandwidthLimit", "100MiB"),
    ("graceSeconds", "30"),
    ("runStrategy", "Always"),
    ("performance", "standard"),
    ("cpuModel", "cluster"),
    ("machineType", "pc-q35-7.2"),
    ("evictionStrategy", "migrate-or-restart"),
    ("migration", "{ maxDowntimeMs: 100, onStall: pause }"),
    ("maxDowntimeMs", "300"),
    ("bandwidth", "500MiB"),
    ("minAvailable", "2"),
    ("maxUnavailable", "25%"),
    ("tuning", "{ pages: 2MiB }"),
    ("firmware", "uefi"),
    ("tpm", "true"),
    ("media", "[virtio-win]"),
    ("nics", "[{ network: lan }]"),
    ("network", "lan"),
    ("ip", "10.20.0.9"),
    ("disks", "[{ name: data }]"),
    ("dns", "{ servers: [192.0.2.53] }"),
    ("servers", "[192.0.2.53]"),
    ("search", "[example.com]"),
    ("dnsUpstreams", "[192.0.2.53]"),
    ("dnsSearch", "[example.com]"),
    ("v4", "10.20.0.0/16"),
    ("mtu", "1400"),
    ("rules", "{ hosts: [gpu] }"),
    ("tolerations", "[{ key: gpu }]"),
    ("affinity", "[{ anti: true, domain: host, vms: app=web }]"),
    ("spread", "[{ domain: zone, maxSkew: 1, vms: app=web }]"),
    ("vms", "app=web"),
    ("ingress", "[{ peers: [{ vms: app=web }], ports: [{ port: 5432 }] }]"),
    ("egress", "[{ peers: [{ cidr: 10.0.0.0/8 }] }]"),
    ("peers", "[{ vms: app=web }]"),
    ("ports", "[{ port: 443 }]"),
    ("port", "443"),
    ("except", "[10.0.0.0/24]"),
    ("healthCheck", "{ httpPath: /healthz }"),
    ("ranges", "[192.0.2.100-192.0.2.199]"),
    ("quota", "{ vms: 10, memory: 256GiB }"),
    ("rights", "[vm.read]"),
    ("roles", "[viewer@shop]"),
    ("vm", "web-1"),
];

/// Fields of KubeVirt and Kubernetes; a field of Berth that shows in which map the advice applies; the advice.
const FOREIGN_FIELDS: &[(&[&str], &str, &str)] = &[
    (&["running"], "runStrategy", "write `runStrategy: Always` or `runStrategy: Halted`"),
    (&["template", "domain"], "image", "write `cpus`, `memory` and `image` directly in `spec`"),
    (&["cpu", "cores", "sockets", "threads", "vcpus"], "cpus", "write `cpus: 2`"),
    (&["resources", "requests", "limits"], "cpus", "write `cpus: 2` and `memory: 4GiB`"),
    (&["instancetype"], "instanceType", "write `instanceType: standard-2`"),
    (&["model"], "cpuModel", "write `cpuModel: cluster`, `cpuModel: host`, or a model of QEMU"),
    (&["machine"], "machineType", "write `machineType: pc-q35-7.2`"),
    (&["selectors"], "migration", "write `vms: app=web` and `projects: team=ops`"),
    (&["virtualMachineInstanceSelector"], "vms", "write `vms: app=web`"),
    (&["allowAutoConverge"], "migration", "write `migration: { autoConverge: true }`"),
    (&["bandwidthPerMigration"], "migration", "write `migration: { bandwidth: 500MiB }` in a MigrationPolicy"),
    (
        &["allowPostCopy", "allowWorkloadDisruption"],
        "migration",
        "write `migration: { onStall: pause }`; Berth has no post-copy",
    ),
    (
        &["completionTimeoutPerGiB"],
        "migration",
        "remove it: a migration that cannot finish ends as `migration.onStall` says",
    ),
    (&["dedicatedCpuPlacement"], "performance", "write `performance: high`"),
    (&["hugepages"], "tuning", "write `tuning: { pages: 2MiB }`"),
    (&["isolateEmulatorThread"], "tuning", "write `tuning: { dedicatedEmulator: true }`"),
    (&["firmware", "bootloader"], "guest", "write `guest: { firmware: uefi }`"),
    (&["volumes"], "disks", "write `image: NAME` for the boot disk, and `disks: [{ name: VOLUME }]` for others"),
    (&["dataVolumeTemplates", "containerDisk", "dataVolume"], "diskSize", "write `image: NAME` and `diskSize: 20GiB`"),
    (&["networks", "interfaces"], "nics", "write `nics: [{ network: lan }]`"),
    (&["macAddress"], "mac", "write `mac`"),
    (&["cloudInitNoCloud", "cloudInitConfigDrive"], "userData", "write `userData`, or `userDataSecret: NAME`"),
    (&["networkData"], "networkConfig", "write `networkConfig`"),
    (&["gpus", "hostDevices"], "devices", "write `devices: [{ kind: '10de:2204' }]`"),
    (&["nodeSelector"], "rules", "write `rules: { hosts: [zone=a] }`"),
    (&["affinity"], "rules", "write `rules: { affinity: [{ domain: host, vms: app=db }] }`"),
    (&["tolerations"], "rules", "write `rules: { tolerations: [{ key: gpu }] }`"),
    (
        &["topologySpreadConstraints"],
        "rules",
        "write `rules: { spread: [{ domain: zone, maxSkew: 1, vms: app=web }] }`",
    ),
    (&["priorityClassName"], "rules", "write `rules: { priority: 100 }`"),
    (&["topologyKey"], "domain", "write `domain`"),
    (&["terminationGracePeriodSeconds"], "graceSeconds", "write `graceSeconds`"),
    (&["dnsPolicy", "dnsConfig"], "dns", "write `dns: { policy: own, servers: [192.0.2.53] }`"),
    (&["storageClassName"], "storageClass", "write `storageClass`"),
    (&["resources", "storage"], "size", "write `size: 20GiB`"),
    (&["namespace"], "project", "write `project`"),
    (&["selector", "podSelector", "labelSelector", "matchLabels"], "vms", "write `vms: app=web`"),
    (&["namespaceSelector"], "projects", "write `projects: team=ops`"),
    (&["ipBlock"], "cidr", "write `cidr: 10.0.0.0/8`"),
    (&["from", "to"], "peers", "write `peers`"),
    (&["endPort"], "last", "write `last`"),
    (&["policyTypes"], "ingress", "remove it: a direction is restricted if the policy has `ingress` or `egress`"),
    (&["stringData"], "binaryData", "write `data` for text, or `binaryData` for Base64"),
];

/// Values of KubeVirt and Kubernetes; a value of Berth that shows for which field the advice applies; the advice.
const FOREIGN_VALUES: &[(&str, &str, &str)] = &[
    ("LiveMigrate", "migrate", "write `migrate`"),
    ("LiveMigrateIfPossible", "migrate", "write `migrate-or-restart`"),
    ("None", "migrate", "write `restart`, or `stop`"),
    ("PodDisruptionBudget", "DisruptionBudget", "write `DisruptionBudget`"),
    ("VirtualMachineInstanceMigration", "VirtualMachine", "a migration has no manifest; use 'berth vm migrate'"),
];

/// The name of the innermost field of a path such as `spec.nics[0]`.
fn name_of(path: &str) -> &str {
    let last = path.rsplit('.').next().unwrap_or(path);
    last.split('[').next().unwrap_or(last)
}

pub(super) fn example(path: &str) -> Option<String> {
    // Users choose the keys of these maps.
    let map = ["labels", "annotations", "quota"].into_iter().find(|map| path.contains(&format!("{map}.")));
    let field = map.unwrap_or_else(|| name_of(path));
    EXAMPLES.iter().find(|(name, _)| *name == field).map(|(name, value)| format!("for example, `{name}: {value}`"))
}

pub(super) fn is_selector(path: &str) -> bool {
    ["vms", "hosts", "projects"].contains(&name_of(path))
}

pub(super) fn for_field(field: &str, expected: &[&str]) -> String {
    let foreign =
        FOREIGN_FIELDS.iter().find(|(names, sibling, _)| names.contains(&field) && expected.contains(sibling));
    foreign.map_or_else(|| guess(field, expected), |(.., advice)| (*advice).to_owned())
}

pub(super) fn for_value(value: &str, expected: &[&str]) -> String {
    if expected == ["berth/v1"] && (value == "v1" || value.contains("kubevirt.io/") || value.contains("k8s.io/")) {
        return "write `berth/v1` with the fields of Berth, or apply this file with kubectl: see 'berth kubeconfig'"
            .into();
    }
    let foreign = FOREIGN_VALUES.iter().find(|(name, sibling, _)| *name == value && expected.contains(sibling));
    foreign.map_or_else(|| guess(value, expected), |(.., advice)| (*advice).to_owned())
}

fn guess(word: &str, known: &[&str]) -> String {
    if let Some(similar) = most_similar(word, known) {
        return format!("did you mean `{similar}`?");
    }
    let offered = known.iter().filter(|word| !ONLY_EXPORTED.contains(word) && !word.ends_with("List"));
    format!("expected one of {}", offered.map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", "))
}

/// The most similar name, if at most a third of its letters differ.
fn most_similar<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    known
        .iter()
        .map(|candidate| {
            let distance = strsim::damerau_levenshtein(&word.to_lowercase(), &candidate.to_lowercase());
            (distance, *candidate)
        })
        .filter(|(distance, candidate)| *distance * 3 <= candidate.len().max(3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}
