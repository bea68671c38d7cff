//! Valid manifests, and errors with their position.

use super::*;
use insta::assert_snapshot;

const VALID_MANIFEST: &str = "\
apiVersion: berth/v1
kind: VirtualMachine
metadata:
  name: web-1
  labels: { app: web }
spec:
  image: tiny
  cpus: 2
  memory: 256MiB
  diskSize: 134217728
  runStrategy: Halted
  userData: |
    #cloud-config
";

fn parse_error(text: &str) -> String {
    parse("vm.yaml", text).unwrap_err().render(false)
}

#[test]
fn manifest_becomes_create_request() {
    let request = parse_vms("vm.yaml", VALID_MANIFEST, "shop").unwrap().remove(0);
    assert_eq!((request.project.as_str(), request.name.as_str()), ("shop", "web-1"));
    assert_eq!(request.labels["app"], "web");
    let spec = request.spec.unwrap();
    assert_eq!(spec.cpus, Some(2));
    assert_eq!(spec.memory_bytes, Some(256 << 20));
    assert_eq!(spec.disk_size_bytes, Some(128 << 20));
    assert_eq!(spec.run_strategy(), v1::RunStrategy::Halted);
    assert_eq!(spec.user_data.unwrap(), b"#cloud-config\n");
}

#[test]
fn each_document_is_a_vm() {
    let two = format!("---\n{VALID_MANIFEST}---\n---\n{}", VALID_MANIFEST.replace("web-1", "web-2"));
    let names: Vec<_> =
        parse_vms("vm.yaml", &two, "default").unwrap().into_iter().map(|request| request.name).collect();
    assert_eq!(names, ["web-1", "web-2"]);
}

#[test]
fn unknown_field_error_suggests_similar_field() {
    assert_snapshot!(parse_error(&VALID_MANIFEST.replace("memory:", "memmory:")), @r"
    error[BE-1007]: vm.yaml:9:3: spec: unknown field `memmory`
    hint: did you mean `memory`?
    ");
    assert_snapshot!(parse_error(&VALID_MANIFEST.replace("cpus:", "gpus_of_a_kind:")), @r"
    error[BE-1007]: vm.yaml:8:3: spec: unknown field `gpus_of_a_kind`
    hint: expected one of `instanceType`, `cpus`, `memory`, `performance`, `preference`, `tuning`, `guest`, `devices`, `nics`, `dns`, `rules`, `image`, `diskSize`, `storageClass`, `keepDisk`, `disks`, `runStrategy`, `graceSeconds`, `cpuModel`, `nested`, `machineType`, `evictionStrategy`, `migration`, `protection`, `userData`, `userDataSecret`, `vendorData`, `networkConfig`
    ");
}

#[test]
fn error_position_counts_from_start_of_file() {
    let two = format!("{VALID_MANIFEST}---\n{}", VALID_MANIFEST.replace("labels:", "lables:"));
    assert_snapshot!(parse_error(&two), @r"
    error[BE-1007]: vm.yaml:19:3: metadata: unknown field `lables`
    hint: did you mean `labels`?
    ");
}

#[test]
fn invalid_values_are_rejected_with_position() {
    assert_snapshot!(parse_error(&VALID_MANIFEST.replace("kind: VirtualMachine", "kind: VirtualMachin")), @r"
    error[BE-1007]: vm.yaml:2:1: kind: unknown value `VirtualMachin`
    hint: did you mean `VirtualMachine`?
    ");
    assert_snapshot!(parse_error(&VALID_MANIFEST.replace("berth/v1", "kubevirt.io/v1")), @r"
    error[BE-1007]: vm.yaml:1:1: apiVersion: unknown value `kubevirt.io/v1`
    hint: write `berth/v1` with the fields of Berth, or apply this file with kubectl: see 'berth kubeconfig'
    ");
    assert_snapshot!(parse_error("\n"), @"error[BE-1007]: vm.yaml contains no document");
}

/// The errors of the valid manifest with one part replaced.
fn errors_after(replacements: &[(&str, &str)]) -> String {
    let errors = replacements.iter().map(|(from, to)| parse_error(&VALID_MANIFEST.replace(from, to)));
    errors.collect::<String>().replace("error[BE-1007]: vm.yaml:", "")
}

#[test]
fn wrong_value_names_its_field_and_what_to_write() {
    let errors = errors_after(&[
        ("cpus: 2", "cpus: two"),
        ("cpus: 2", "cpus: { cores: 2 }"),
        ("cpus: 2", "keepDisk: perhaps"),
        ("cpus: 2", "nics: lan"),
        ("cpus: 2", "nics: [lan]"),
        ("cpus: 2", "nics: [{ network: lan, ip: 10.1 }]"),
        ("cpus: 2", "nics: [{ network: lan }, {}]"),
        ("256MiB", "256 MB"),
        ("256MiB", "\n    guest: 256Mi"),
        ("web-1", "Web_1"),
        ("{ app: web }", "[app=web]"),
        ("tiny", "[tiny]"),
        ("Halted", "sometimes"),
        ("  image: tiny\n", ""),
    ]);
    assert_snapshot!(errors, @r#"
    8:9: spec.cpus: write a whole number, 0 or more
    hint: for example, `cpus: 2`
    8:9: spec.cpus: write a single value, not a map
    hint: for example, `cpus: 2`
    8:13: spec.keepDisk: write true or false
    8:9: spec.nics: write a list, in [ ] or with `- ` before each item
    hint: for example, `nics: [{ network: lan }]`
    8:10: spec.nics[0]: write a map with `key: value` for each entry
    hint: for example, `nics: [{ network: lan }]`
    8:30: spec.nics[0].ip: write an IPv4 address
    hint: for example, `ip: 10.20.0.9`
    8:28: spec.nics[1]: the field `network` is missing
    hint: for example, `network: lan`
    9:11: spec.memory: "256 MB": sizes are in units of 1024; write 256MiB
    hint: for example, `memory: 4GiB`
    10:5: spec.memory: write a single value, not a map
    hint: for example, `memory: 4GiB`
    4:9: metadata.name: a name holds only a-z, 0-9 and '-', not 'W'
    hint: for example, `name: web-1`
    5:11: metadata.labels: write a map with `key: value` for each entry
    hint: for example, `labels: { app: web }`
    7:10: spec.image: write a single value, not a list
    hint: for example, `image: debian-13`
    11:3: spec.runStrategy: unknown value `sometimes`
    hint: expected one of `Always`, `RerunOnFailure`, `Manual`, `Once`, `Halted`
    11:3: spec: the field `image` is missing
    hint: for example, `image: debian-13`
    "#);
}

#[test]
fn syntax_error_says_what_to_write() {
    let errors = errors_after(&[
        ("  cpus", "\tcpus"),
        ("  cpus", "   cpus"),
        ("  cpus", " cpus"),
        ("cpus: 2", "cpus:2"),
        ("{ app: web }", "{ app: web"),
        ("tiny", "\"tiny"),
        ("tiny", "*"),
    ]);
    assert_snapshot!(errors, @r#"
    7:10: there is a tab instead of spaces, after spec.image
    hint: indent with spaces
    8:8: a colon is misplaced, after spec.image
    hint: indent the fields of one map equally, put a space after each field's colon, and quote a value that contains `: `
    8:2: this line does not fit those before it, after spec.image
    hint: indent the entries of one map or list equally, and put values with special characters in quotes
    8:3: a name lacks its colon or the space after it, after spec.image
    hint: write `field: value`
    6:5: a bracket or a comma is missing or misplaced, after metadata.labels.app
    hint: close each [ and {, and put commas between their entries
    7:10: a quote is missing or misplaced, after spec.image
    hint: put the whole value between two quotes of the same kind
    7:10: a value cannot start with this character, after spec.image
    hint: put the value in quotes, such as '*'
    "#);
}

#[test]
fn field_of_kubevirt_gets_that_of_berth_as_hint() {
    let errors =
        errors_after(&[("cpus: 2", "running: true"), ("cpus: 2", "nodeSelector: {}"), ("labels", "namespace")]);
    assert_snapshot!(errors, @r#"
    8:3: spec: unknown field `running`
    hint: write `runStrategy: Always` or `runStrategy: Halted`
    8:3: spec: unknown field `nodeSelector`
    hint: write `rules: { hosts: [zone=a] }`
    5:3: metadata: unknown field `namespace`
    hint: write `project`
    "#);
}

#[test]
fn selector_as_map_is_answered_with_its_text() {
    let error = |selector: &str| {
        let text =
            format!("apiVersion: berth/v1\nkind: NetworkPolicy\nmetadata: {{ name: db }}\nspec:\n  vms:{selector}\n");
        parse("db.yaml", &text).unwrap_err().to_string()
    };
    assert_eq!(error(" { matchLabels: { app: db } }"), "db.yaml:5:8: spec.vms: write app=db");
    assert_eq!(error("\n    app: db\n    tier: back"), "db.yaml:6:5: spec.vms: write app=db,tier=back");
    assert_eq!(error(" {}"), "db.yaml:5:8: spec.vms: write '*'");
    let both = " { matchLabels: { app: db }, matchExpressions: [{ key: a, operator: Exists }] }";
    assert_eq!(error(both), "db.yaml:5:8: spec.vms: write the conditions as one text");
}

#[test]
fn keywords_are_read_in_any_letter_case() {
    let request = |text: &str| parse_vms("vm.yaml", text, "shop").unwrap();
    let lower_case = VALID_MANIFEST.replace("Halted", "halted").replace("VirtualMachine", "virtualmachine");
    assert_eq!(request(&lower_case), request(VALID_MANIFEST));
    let [as_option, as_field] =
        ["rerun-on-failure", "RerunOnFailure"].map(|word| VALID_MANIFEST.replace("Halted", word));
    assert_eq!(request(&as_option), request(&as_field));
}

#[test]
fn small_size_without_unit_is_questioned() {
    assert!(size_warnings("vm.yaml", VALID_MANIFEST).is_empty());
    let warnings =
        size_warnings("a.yaml", "metadata: { labels: { quota.memory: 1 } }\nquota: { vms: 10, memory: 64 }\n");
    assert_eq!(warnings, ["a.yaml: quota.memory: 64 has no unit, so it means 64 bytes; did you mean 64GiB?"]);
}

#[test]
fn oversized_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vm.yaml");
    std::fs::File::create(&path).unwrap().set_len(100 << 20).unwrap();
    let failure = read_vms(&path).unwrap_err();
    assert_eq!(failure.code_text(), Some("BE-1009"));
    assert!(failure.to_string().ends_with("exceeds the limit of 4 MiB for a manifest"), "{failure}");
}

#[test]
fn text_of_every_editor_is_read() {
    let utf16 = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(VALID_MANIFEST.encode_utf16()).flat_map(unit).collect()
    };
    let windows = VALID_MANIFEST.replace('\n', "\r\n");
    let texts = [
        windows.clone().into_bytes(),
        VALID_MANIFEST.replace('\n', "\r").into_bytes(),
        format!("\u{feff}{windows}").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vm.yaml");
    for text in texts {
        std::fs::write(&path, text).unwrap();
        let request = read_vms(&path).unwrap().remove(0).into_request("shop");
        assert_eq!(request, parse_vms("vm.yaml", VALID_MANIFEST, "shop").unwrap().remove(0));
    }
}

#[test]
fn exported_vm_is_a_manifest() {
    let vm = v1::Vm {
        meta: Some(v1::Meta { name: "web-1".into(), project: "shop".into(), uid: "u1".into(), ..v1::Meta::default() }),
        spec: Some(v1::VmSpec {
            instance_type: "standard-2".into(),
            cpus: Some(2),
            memory_bytes: Some(8 << 30),
            performance: v1::Performance::Density.into(),
            image: "tiny".into(),
            disk_size_bytes: Some(1 << 30),
            disks: vec![v1::Disk {
                name: "data".into(),
                volume: "u2".into(),
                bus: v1::DiskBus::Virtio.into(),
                ..v1::Disk::default()
            }],
            run_strategy: v1::RunStrategy::Halted.into(),
            grace_ms: Some(30_000),
            has_user_data: true,
            ..v1::VmSpec::default()
        }),
        ..v1::Vm::default()
    };
    let view = berth_view::VmView::from(vm);
    let list = berth_view::ListView::new("VirtualMachine", 7, vec![view.clone()]);
    for text in [serde_saphyr::to_string(&view).unwrap(), serde_saphyr::to_string(&list).unwrap()] {
        let vm = require_only_vms("vm.yaml", parse("vm.yaml", &text).unwrap()).unwrap().remove(0);
        assert!(vm.user_data_warning().unwrap().contains("has user data, which is not exported"));
        let request = vm.into_request("default");
        assert_eq!(request.project, "shop");
        let spec = request.spec.unwrap();
        assert_eq!((spec.cpus, spec.grace_ms, spec.disks[0].name.as_str()), (Some(2), Some(30_000), "data"));
        assert_eq!(spec.disks[0].volume, "", "the server sets it");
    }
}

#[test]
fn all_kinds_are_sorted_by_dependency() {
    let text = "\
---
# the application
apiVersion: berth/v1
kind: Network
metadata: { name: lan, project: shop }
spec: { v4: 10.20.0.0/16 }
--- # a comment
apiVersion: berth/v1
kind: Project
metadata: { name: shop }
quota: { vms: 10, memory: 64GiB }
---
";
    let mut objects = parse("all.yaml", text).unwrap();
    objects.sort_by_key(Object::kind);
    let found: Vec<_> = objects.iter().map(|object| (object.kind().name(), object.metadata().name.as_str())).collect();
    assert_eq!(found, [("Project", "shop"), ("Network", "lan")]);
    let Object::Project(project) = &objects[0] else { panic!() };
    assert_eq!(project.quota().unwrap(), Some([("memory".to_owned(), 64 << 30), ("vms".to_owned(), 10)].into()));
    let failure = require_only_vms("all.yaml", objects).unwrap_err();
    assert_snapshot!(failure.render(false), @r"
    error[BE-1007]: all.yaml contains the Project shop, and this command creates only VMs
    hint: use 'berth apply -f' for a manifest with other kinds of objects
    ");
}

#[test]
fn manifest_sets_resources_and_rules() {
    let text = format!(
        "{VALID_MANIFEST}  performance: high-performance\n  preference: fast\n  tuning: {{ pages: never, smt: isolate }}\n  guest: {{ firmware: uefi, media: [drivers] }}\n  \
         devices: [{{ kind: '10de:2204' }}]\n  rules:\n    hosts: [gpu]\n    spread: [{{ domain: zone, maxSkew: 1, vms: app=web }}]\n"
    );
    let spec = parse_vms("vm.yaml", &text, "shop").unwrap().remove(0).spec.unwrap();
    assert_eq!((spec.performance(), spec.preference.as_str()), (v1::Performance::High, "fast"));
    assert_eq!(spec.tuning.unwrap().pages(), v1::PageSize::PageSize4k);
    let guest = spec.guest.unwrap();
    assert_eq!((guest.firmware(), &guest.media[0].name[..]), (v1::Firmware::Uefi, "drivers"));
    assert_eq!((spec.devices[0].kind.as_str(), spec.devices[0].count), ("10de:2204", 1));
    let rules = spec.rules.unwrap();
    assert_eq!(rules.spread[0].when_unsatisfiable(), v1::WhenUnsatisfiable::DoNotSchedule);
    assert_eq!(rules.hosts[0].all[0].operator(), v1::Operator::Exists);
}

#[test]
fn misspelt_rule_is_rejected_with_position() {
    let message = parse_error(&format!("{VALID_MANIFEST}  rules: {{ hosts: ['a=b,'] }}\n"));
    assert!(message.contains("BE-1007") && message.contains("is not a term"), "{message}");
    let message = parse_error(&format!("{VALID_MANIFEST}  rules: {{ spreads: [] }}\n"));
    assert!(message.contains("unknown field `spreads`") && message.contains("`spread`"), "{message}");
}

#[test]
fn migration_fields_of_kubevirt_get_advice() {
    let vm = |field: &str| parse_error(&VALID_MANIFEST.replace("cpus: 2", field));
    let other = |kind: &str, spec: &str| {
        parse_error(&format!("apiVersion: berth/v1\nkind: {kind}\nmetadata: {{ name: a }}\nspec: {{ {spec} }}\n"))
    };
    for (error, advice) in [
        (vm("evictionStrategy: LiveMigrateIfPossible"), "write `migrate-or-restart`"),
        (vm("machine: { type: q35 }"), "write `machineType: pc-q35-7.2`"),
        (other("MigrationPolicy", "allowAutoConverge: true"), "write `migration: { autoConverge: true }`"),
        (other("MigrationPolicy", "selectors: {}"), "write `vms: app=web` and `projects: team=ops`"),
        (other("PodDisruptionBudget", "minAvailable: 1"), "write `DisruptionBudget`"),
        (other("DisruptionBudget", "selector: {}"), "write `vms: app=web`"),
        (other("DisruptionBudget", "vms: '', minAvailable: 1"), "write * to select all"),
        (other("DisruptionBudget", "vms: a, minAvailable: 101%"), "a percentage from 0% to 100%"),
        (other("DisruptionBudget", "vms: a, minAvailable: -1"), "neither a number of VMs"),
    ] {
        assert!(error.contains(advice), "{advice}: {error}");
    }
}
