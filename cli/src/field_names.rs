//! Rewrites the fields of the API in an error as the options or the fields of a manifest that the user wrote.
//!
//! Controllers answer in the names of the API, because they do not know their client. A message about a field starts with it.

use berth_model::guest_cluster::NodePool;

use crate::failure::Failure;
use crate::invocation::{Argument, Invocation};

/// Fields whose options have another name than the field without its unit.
const OPTIONS: &[(&str, &[&str])] = &[
    ("v4", &["subnet"]),
    ("v6", &["subnet6"]),
    ("encrypted", &["encrypt"]),
    ("provider", &["interface"]),
    ("dns.upstreams", &["dns-upstream"]),
    ("dns.search", &["dns-search"]),
    ("dns.servers", &["dns-server"]),
    ("dns.policy", &["dns-policy"]),
    ("nics", &["network", "prefix", "allow-prefix", "trunk", "further-macs", "serve-dhcp"]),
    ("vms", &["selector"]),
    ("ports", &["port"]),
    ("endpoints", &["fixed-endpoint"]),
    ("health_check", &["check"]),
    ("preserves_clients", &["preserve-clients"]),
    ("ranges", &["range"]),
    ("hosts", &["on-hosts"]),
    ("projects", &["for-project"]),
    ("labels", &["label"]),
    ("set_labels", &["label"]),
    ("remove_labels", &["label"]),
    ("annotations", &["annotation"]),
    ("instance_type", &["instancetype"]),
    ("storage_class", &["class"]),
    ("etcd_backups.pool", &["backup-pool"]),
    ("boot_disk.volume", &["boot-volume"]),
    ("disks", &["volume"]),
    ("devices", &["device"]),
    ("portals", &["portal"]),
    ("witness_lun", &["witness"]),
    ("media", &["cd"]),
    ("grace_ms", &["grace"]),
    ("max_downtime_ms", &["max-downtime"]),
    ("deadline_ms", &["deadline"]),
    ("freeze_ms", &["freeze"]),
    ("thaw_after_ms", &["thaw-after"]),
    ("virtual_size", &["size"]),
    ("virtual_size_bytes", &["size"]),
    ("taints", &["taint"]),
    ("iops_limit", &["iops", "boot-iops"]),
    ("bandwidth_limit_bytes", &["bandwidth", "boot-bandwidth"]),
    ("location", &["path", "thin-pool", "ceph-pool", "url"]),
    ("urls", &["url"]),
    ("host_wishes", &["prefer-hosts"]),
    ("tolerations", &["tolerate"]),
    ("affinity", &["near", "apart"]),
    ("set_taints", &["taint"]),
    ("remove_taints", &["taint"]),
    ("add_groups", &["group"]),
    ("remove_groups", &["group"]),
    ("rights", &["right"]),
    ("grants", &["role"]),
    ("give", &["grant"]),
    ("take", &["revoke"]),
    ("address", &["address", "allow-address"]),
    ("workers", &["workers", "pool"]),
    ("dns_servers", &["dns-server"]),
    ("storage_classes", &["csi-storage-class"]),
    ("images", &["addon-image"]),
    ("addons", &["addon", "cni"]),
    ("ssh_keys", &["ssh-key"]),
];

/// Names the fields in a failure as the command took them.
pub(crate) fn as_typed(failure: Failure, invocation: &Invocation) -> Failure {
    let reads_manifest = match invocation.command.as_str() {
        "apply" | "delete" | "edit" => true,
        "vm create" => invocation.argument("file").is_some_and(Argument::is_given),
        _ => false,
    };
    if reads_manifest {
        return as_in_manifest(failure);
    }
    rename_fields(failure, |field| node_pool_option(field, invocation).or_else(|| option_for(field, invocation)))
}

/// Names the fields in a failure as manifests do.
pub(crate) fn as_in_manifest(failure: Failure) -> Failure {
    let is_file_name = |word: &str| [".yaml", ".yml", ".json"].iter().any(|extension| word.ends_with(extension));
    let has_other_name = |field: &str| field.contains('_') || field.starts_with("mobility.");
    rename_fields(failure, |field| (has_other_name(field) && !is_file_name(field)).then(|| manifest_field(field)))
}

/// The API writes `target_port` and `size_bytes` where a manifest has `targetPort` and `size`.
pub(crate) fn manifest_field(field: &str) -> String {
    let renamed = [
        ("grace_ms", "grace_seconds"),
        ("replace_after", "replace_after_seconds"),
        ("drain_timeout", "drain_timeout_seconds"),
        ("witness_lun", "witness"),
        ("machine.", ""),
        ("mobility.eviction", "eviction_strategy"),
        ("mobility.", ""),
        ("settings.", "migration."),
    ];
    let field =
        renamed.iter().fold(field.to_owned(), |field, (in_api, in_manifest)| field.replace(in_api, in_manifest));
    let mut words = field.trim_end_matches("_bytes").split('_');
    let mut name = words.next().unwrap_or_default().to_owned();
    for (first, rest) in words.filter_map(|word| word.split_at_checked(1)) {
        name.extend([&first.to_ascii_uppercase(), rest]);
    }
    name
}

fn rename_fields(failure: Failure, rename: impl Fn(&str) -> Option<String>) -> Failure {
    // Only these codes are about a field of the request.
    if !failure.code_text().is_some_and(|code| code.starts_with("BE-1") || code == "BE-2044") {
        return failure;
    }
    let message = failure.to_string();
    let words: Vec<_> = message.split(' ').collect();
    let (mut renamed, mut is_quoted) = (Vec::new(), false);
    for (index, word) in words.iter().enumerate() {
        let field = word.trim_end_matches([':', ',', ';']);
        let is_path =
            field.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_.[]".contains(&byte));
        // A plain word is a field only as the subject of the message.
        let is_subject = index == 0
            && (word.ends_with(':') || words.get(1).is_some_and(|next| *next == "is" || next.starts_with('"')));
        // The position in a manifest starts with a file name, and what follows is in the user's words already.
        if index == 0 && !is_path && word.ends_with(':') {
            return failure;
        }
        let is_field = is_path && !is_quoted && (is_subject || field.contains(['_', '.']));
        renamed.push(match is_field.then(|| rename(field)).flatten() {
            // "is 0" needs to know which part of the option's value it is about.
            Some(name) if name.starts_with('-') && field.contains("].") && words.get(index + 1) == Some(&"is") => {
                format!("{name}: the {}", field.rsplit('.').next().unwrap_or(field).replace('_', " "))
            }
            Some(name) => format!("{name}{}", &word[field.len()..]),
            None => (*word).to_owned(),
        });
        is_quoted ^= word.matches('"').count() % 2 == 1;
    }
    failure.with_renamed_fields(renamed.join(" "))
}

/// `berth kube` sends the pools of `--pool` first, and has an option for each setting of the others.
fn node_pool_option(field: &str, invocation: &Invocation) -> Option<String> {
    let (pool, setting) = field.split_once('.').unwrap_or((field, ""));
    let prefix = if pool == "control_plane" {
        NodePool::CONTROL_PLANE
    } else {
        let position = pool.strip_prefix("workers[")?.strip_suffix(']')?.parse().ok()?;
        let is_of_workers = |value: &&String| value.split(',').next() != Some(NodePool::CONTROL_PLANE);
        if let Some(value) = invocation.argument("pool")?.values.iter().filter(is_of_workers).nth(position) {
            return Some(format!("--pool {value:?}"));
        }
        "worker"
    };
    let name = match setting {
        "storage_class" => "class".to_owned(),
        "instance_type" => format!("{prefix}-instancetype"),
        _ => format!("{prefix}-{}", setting.replace('_', "-")),
    };
    invocation.argument(&name).map(|argument| argument.spelling.clone())
}

/// The option that sets a field such as `spec.rules.spread[1].max_skew`, with its value if it was given several times.
fn option_for(field: &str, invocation: &Invocation) -> Option<String> {
    let (mut names, mut position) = (Vec::new(), None);
    for part in field.split('.') {
        let (name, index) = part.split_once('[').unwrap_or((part, ""));
        names.push(name);
        position = index.trim_end_matches(']').parse::<usize>().ok();
        // All that is in an item of a list comes from one value of the option.
        if position.is_some() {
            break;
        }
    }
    // The innermost name that has an option decides: `provider.vlan` is --vlan, and `health_check.port` is not --port.
    let depth = names.iter().position(|name| *name == "health_check").map_or(names.len(), |index| index + 1);
    let candidates =
        (1..=depth).rev().map(|end| options_for(&names[..end], invocation)).find(|found| !found.is_empty())?;
    let given: Vec<_> = candidates.iter().filter(|argument| argument.is_given()).collect();
    Some(match given[..] {
        [] => candidates[0].spelling.clone(),
        [argument] => {
            // The rule `none` adds no item.
            let values: Vec<_> = argument.values.iter().filter(|value| *value != "none").collect();
            match position.and_then(|index| values.get(index)).filter(|_| values.len() > 1) {
                Some(value) => format!("{} {value:?}", argument.spelling),
                None => argument.spelling.clone(),
            }
        }
        _ => given.iter().map(|argument| argument.spelling.as_str()).collect::<Vec<_>>().join(" or "),
    })
}

/// The options of the command that may set the field with this path.
fn options_for<'a>(path: &[&str], invocation: &'a Invocation) -> Vec<&'a Argument> {
    let (full_name, last) = (format!(".{}", path.join(".")), path[path.len() - 1]);
    let listed = OPTIONS.iter().filter(|(field, _)| full_name.ends_with(&format!(".{field}")));
    let mut found: Vec<_> =
        listed.flat_map(|(_, options)| *options).filter_map(|name| invocation.argument(name)).collect();
    if found.is_empty() {
        let name = last.trim_end_matches("_bytes").trim_end_matches("_percent").replace('_', "-");
        // The name of the object needs no pointer to its place on the command line.
        found.extend(
            invocation.argument(&name).filter(|argument| argument.is_size || argument.spelling.starts_with('-')),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reworded(line: &str, message: &str) -> String {
        as_typed(Failure::failed(message).code("BE-1007"), &Invocation::parse(line)).to_string()
    }

    #[test]
    fn field_becomes_the_option_that_was_typed() {
        for (line, message, expected) in [
            ("network create a --subnet x", "v4: wrong", "--subnet: wrong"),
            ("network create a --interface e --vlan 0", "spec.provider.vlan: wrong", "--vlan: wrong"),
            ("lb create a --select x", "vms: wrong", "--select: wrong"),
            ("lb create a -l x", "vms: wrong", "-l: wrong"),
            ("lb create a", "vms: the selector is empty", "--selector: the selector is empty"),
            ("lb create a --port 1 --check tcp", "health_check.port: wrong", "--check: wrong"),
            ("lb create a --port 1 --port 2", "ports[1].target_port: wrong", "--port \"2\": wrong"),
            ("network policy create a -l x --ingress all", "ingress[0].peers[0].vms: wrong", "--ingress: wrong"),
            ("volume create a --size 1KiB", "spec.size_bytes: 1KiB is small", "--size: 1KiB is small"),
            ("vm update a --apart host:a", "rules.affinity[0].vms: wrong", "--apart: wrong"),
            ("vm update a --spread zone:0:a", "rules.spread[0].max_skew: is 0", "--spread: the max skew is 0"),
            ("vm update a --max-downtime 1ms", "mobility.migration.max_downtime_ms is 1", "--max-downtime is 1"),
            ("migration settings --busy-cpu 5", "busy_cpu_percent is 5", "--busy-cpu is 5"),
            ("kube create a --image i --pool b --workers 2", "workers[0].cpus: wrong", "--pool \"b\": wrong"),
            ("kube create a --image i --pool b --workers 2", "workers[1].cpus: wrong", "--worker-cpus: wrong"),
            ("kube create a --image i", "control_plane.storage_class: wrong", "--class: wrong"),
            ("kube update a --backup-pool b", "etcd_backups.pool: wrong", "--backup-pool: wrong"),
            ("vm update a --cpus 0", "cpus is 0", "--cpus is 0"),
            (
                "vm update a",
                "dns.servers is empty, but dns.policy is own",
                "--dns-server is empty, but --dns-policy is own",
            ),
        ] {
            assert_eq!(reworded(&format!("berth {line}"), message), expected);
        }
    }

    #[test]
    fn scripts_also_get_the_words_of_the_api() {
        let for_scripts = |message: &str| {
            let invocation = Invocation::parse("berth network create a --subnet x");
            as_typed(Failure::failed(message).code("BE-1041"), &invocation).with_original_note().render(false)
        };
        assert_eq!(for_scripts("v4: wrong"), "error[BE-1041]: --subnet: wrong\n  message of the API: v4: wrong\n");
        assert_eq!(for_scripts("no field"), "error[BE-1041]: no field\n");
    }

    #[test]
    fn values_and_ordinary_words_stay() {
        for message in
            ["unknown image \"a disk_size b\"", "name \"A\" is not valid", "image debian is 10.0.0.1 or cpus"]
        {
            assert_eq!(reworded("berth vm update a", message), message);
        }
        let about_file = "my_vms.yaml:3:1: spec: unknown field `disk_size`, not disk_size";
        assert_eq!(reworded("berth apply -f my_vms.yaml", about_file), about_file);
    }

    #[test]
    fn field_of_a_manifest_has_its_name_there() {
        assert_eq!(reworded("berth apply -f a", "spec.max_size_bytes: wrong"), "spec.maxSize: wrong");
        assert_eq!(reworded("berth vm create -f a", "tuning.max_cpus: wrong"), "tuning.maxCpus: wrong");
        assert_eq!(reworded("berth apply -f a", "machine.cpu_model: wrong"), "cpuModel: wrong");
        assert_eq!(reworded("berth apply -f a", "mobility.migration: wrong"), "migration: wrong");
        assert_eq!(reworded("berth apply -f a", "settings.bandwidth_bytes is 1"), "migration.bandwidth is 1");
    }
}
