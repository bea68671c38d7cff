//! Tests of defaults, and of the codes, messages and hints of invalid requests.

use std::collections::BTreeMap;

use berth_model::image::ImageSpec;
use berth_model::mobility::VmMobility;
use berth_model::placement::Rules;
use berth_model::testing::{IMAGE_SIZE, MachineShape, digest, image_ref, name, vm_uid};
use berth_model::vm::{Guest, GuestDns, Machine, NicSpec, Performance, RunStrategy, Tuning, VmSpec};
use berth_model::{Bytes, ImageUid, Uid};
use berth_state::testing::World;
use berth_state::{Body, Cluster};

use super::{CreateImage, CreateVm, Target, UpdateLabels, create_image, create_vm, find_vm, update_labels};
use crate::error::{Error, ErrorKind};
use crate::testing::{ReversingSeal, create_vm_request, target};

/// A cluster with a host of eight cores, the image `tiny` and a VM `vm-1`.
fn view() -> Cluster {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    world.add_vm(1, berth_model::testing::vm_spec(1, Bytes::mib(64)));
    world.cluster
}

fn admitted_spec(view: &Cluster, request: &CreateVm) -> VmSpec {
    match create_vm(view, request, 7, &ReversingSeal) {
        Ok(Body::CreateVm { spec, .. }) => *spec,
        other => panic!("{other:?}"),
    }
}

fn rejection(change: impl FnOnce(&mut CreateVm)) -> Error {
    let mut request = create_vm_request("web");
    change(&mut request);
    create_vm(&view(), &request, 7, &ReversingSeal).unwrap_err()
}

#[test]
fn defaults_are_expanded_into_the_spec() {
    let request = CreateVm { disk_size: None, ..create_vm_request("web") };
    let expected = VmSpec {
        instance_type: None,
        cpus: 2,
        memory: Bytes::mib(128),
        preference: None,
        performance: Performance::High,
        tuning: Tuning { cpu_shape: berth_model::vm::CpuShape::Host, ..Tuning::of(Performance::High) },
        guest: Guest::defaults(),
        devices: Vec::new(),
        nics: vec![NicSpec::in_default_network()],
        dns: GuestDns::default(),
        rules: Rules::default(),
        image: image_ref(),
        disk_size: IMAGE_SIZE,
        disks: Vec::new(),
        run: RunStrategy::Always,
        grace: VmSpec::DEFAULT_GRACE_PERIOD,
        user_data: None,
        machine: Machine::default(),
        mobility: VmMobility::default(),
    };
    let body = create_vm(&view(), &request, 7, &ReversingSeal).unwrap();
    let Body::CreateVm { uid, project, name: name_text, labels, annotations, spec } = body else { panic!("{body:?}") };
    assert_eq!((uid, project, name_text), (vm_uid(7), name("default"), name("web")));
    assert_eq!((*spec, labels, annotations), (expected, BTreeMap::new(), BTreeMap::new()));
}

#[test]
fn instance_type_sets_cpus_and_memory() {
    let mut world = World::new();
    world.add_host(1, MachineShape { hugepages_per_node: 8192, ..MachineShape::with_cores(8) }.inventory());
    let request = CreateVm {
        instance_type: Some("standard-2".into()),
        cpus: None,
        memory: None,
        run_strategy: Some(RunStrategy::Halted),
        ..create_vm_request("web")
    };
    let spec = admitted_spec(&world.cluster, &request);
    assert_eq!((spec.cpus, spec.memory, spec.run), (2, Bytes::gib(8), RunStrategy::Halted));
    assert_eq!(spec.instance_type, Some(name("standard-2")));
}

#[test]
fn user_data_is_sealed_and_hidden_from_debug_output() {
    let secret = b"#cloud-config\npassword: hunter2\n".to_vec();
    let request = CreateVm { user_data: Some(secret.clone()), ..create_vm_request("web") };
    assert!(!format!("{request:?}").contains("hunter2"));
    let body = create_vm(&view(), &request, 7, &ReversingSeal).unwrap();
    let shown = format!("{body:?}");
    assert!(shown.contains("Sealed(32 bytes under key k1)"), "{shown}");
    assert!(!shown.contains("hunter2") && !shown.contains("104, 117, 110, 116, 101, 114"), "{shown}");
    let Body::CreateVm { uid, spec, .. } = body else { unreachable!() };
    let sealed = spec.user_data.unwrap();
    assert_ne!(sealed.ciphertext, secret);
    let open = |for_whom: &str| crate::Seal::open(&ReversingSeal, &sealed, for_whom.as_bytes());
    assert_eq!(open(uid.0.as_str()).unwrap().0, secret);
    assert!(open(vm_uid(8).0.as_str()).is_err(), "another VM cannot use it");
    assert_eq!(
        admitted_spec(&view(), &CreateVm { user_data: Some(Vec::new()), ..create_vm_request("web") }).user_data,
        None
    );
}

#[test]
fn sealing_failure_is_internal_error_without_details() {
    struct NoKey;
    impl crate::Seal for NoKey {
        fn seal(&self, _: &[u8], _: &[u8]) -> Result<berth_model::Sealed, String> {
            Err("the key file is gone".into())
        }
        fn open(&self, _: &berth_model::Sealed, _: &[u8]) -> Result<berth_model::session::UserData, String> {
            Err("the key file is gone".into())
        }
    }
    let request = CreateVm { user_data: Some(b"x".to_vec()), ..create_vm_request("web") };
    let error = create_vm(&view(), &request, 7, &NoKey).unwrap_err();
    assert_eq!((error.kind, error.code), (ErrorKind::Internal, "BE-9001"));
    assert_eq!(error.context.as_deref(), Some("the key file is gone"));
    assert!(!error.message.contains("key file"));
}

/// For each invalid request: the change, the code, the message and the hint.
#[test]
fn invalid_vm_requests_have_code_message_and_hint() {
    type Change = fn(&mut CreateVm);
    let names = "use 1 to 63 characters of a-z, 0-9 and '-', with a letter or digit at both ends, such as web-1";
    let sizes = "give an instance type, or both cpus and memory";
    let images = "'berth image list' shows the existing ones, 'berth image create' creates one";
    let keys = "keys are [prefix/]name with at most 63 letters, digits, '-', '_' and '.' in the name, and a letter or \
                digit at both ends";
    let table: &[(Change, &str, &str, &str)] = &[
        (
            |request| request.name = "Web_1".into(),
            "BE-1001",
            "VM name \"Web_1\" is not a valid name: a name holds only a-z, 0-9 and '-', not 'W'",
            names,
        ),
        (
            |request| request.name.clear(),
            "BE-1001",
            "VM name \"\" is not a valid name: a name must not be empty",
            names,
        ),
        (
            |request| request.project = "-".into(),
            "BE-1001",
            "project \"-\" is not a valid name: a name must start and end with a letter or a digit",
            names,
        ),
        (
            |request| {
                (request.instance_type, request.cpus, request.memory) = (Some("huge-1".into()), None, None);
            },
            "BE-1002",
            "unknown instance type \"huge-1\"",
            "available types are standard-2, standard-4, standard-8",
        ),
        (
            |request| request.instance_type = Some("standard-2".into()),
            "BE-1007",
            "instance type standard-2 has 2 CPUs and 8GiB, but the request has other cpus or memory",
            "give either the instance type or cpus and memory",
        ),
        (
            |request| request.cpus = Some(0),
            "BE-1003",
            "cpus is 0; it must be from 1 to 248",
            "2 to 8 are usual; with the template 'high' each CPU gets a host CPU thread of its own",
        ),
        (
            |request| request.cpus = Some(249),
            "BE-1003",
            "cpus is 249; it must be from 1 to 248",
            "2 to 8 are usual; with the template 'high' each CPU gets a host CPU thread of its own",
        ),
        (|request| request.cpus = None, "BE-1012", "cpus is missing", sizes),
        (|request| request.memory = None, "BE-1012", "memory is missing", sizes),
        (
            |request| request.memory = Some(32 << 20),
            "BE-1004",
            "memory is 32MiB; it must be from 64MiB to 1TiB",
            "a number without a unit is in bytes; write 4GiB, for example",
        ),
        (
            |request| request.memory = Some(u64::MAX),
            "BE-1004",
            "memory is 18446744073709551615B; it must be from 64MiB to 1TiB",
            "a number without a unit is in bytes; write 4GiB, for example",
        ),
        (
            |request| request.memory = Some(65 << 20),
            "BE-1004",
            "memory 65MiB is not a whole number of 2MiB hugepages",
            "use a multiple of 2MiB",
        ),
        (|request| request.image.clear(), "BE-1012", "image is missing", "'berth image list' shows the existing ones"),
        (|request| request.image = "tini".into(), "BE-1005", "unknown image \"tini\"", images),
        (
            |request| request.disk_size = Some(1 << 20),
            "BE-1006",
            "disk size 1MiB is smaller than image \"tiny\", which has 64MiB",
            "request at least the image's size, or omit the disk size to use the image's",
        ),
        (
            |request| request.disk_size = Some((64 << 20) + 1),
            "BE-1006",
            "disk size 67108865B is not a whole number of 512-byte sectors up to 64TiB",
            "a number without a unit is in bytes; write 20GiB, for example",
        ),
        (
            |request| request.user_data = Some(vec![b'x'; (1 << 20) + 1]),
            "BE-1008",
            "user data has 1048577 bytes, at most 1MiB are allowed",
            "let the guest download large data",
        ),
        (
            |request| request.user_data = Some(vec![0xff]),
            "BE-1008",
            "user data is neither text nor compressed text: line 1 is not UTF-8 text; save the file with the encoding UTF-8",
            "save it as UTF-8 text: #cloud-config, a script, Ignition JSON or Windows XML",
        ),
        (
            |request| drop(request.labels.insert("a b".into(), "c".into())),
            "BE-1013",
            "labels: \"a b\" is not a valid key",
            keys,
        ),
        (
            |request| drop(request.labels.insert("a".into(), "b c".into())),
            "BE-1013",
            "labels: the value of \"a\" is not a valid label value",
            "values have only letters, digits, '-', '_' and '.', with a letter or digit at both ends",
        ),
        (
            |request| request.labels = (0..65).map(|number| (format!("k{number}"), String::new())).collect(),
            "BE-1013",
            "labels: 65 are given, at most 64 are allowed",
            "remove those that are not needed",
        ),
        (
            |request| drop(request.annotations.insert("a".into(), "x".repeat(16 * 1024 + 1))),
            "BE-1013",
            "annotations: the value of \"a\" has 16385 bytes, at most 16384 are allowed",
            "shorten the value",
        ),
    ];
    for (change, code, message, advice) in table {
        let error = rejection(change);
        assert_eq!((error.code, &error.message[..], error.hint.as_deref()), (*code, *message, Some(*advice)));
        assert_eq!(error.kind, ErrorKind::Invalid, "{code}");
    }
}

#[test]
fn vm_larger_than_every_host_is_rejected() {
    let error = rejection(|request| request.memory = Some(64 << 30));
    assert_eq!((error.kind, error.code), (ErrorKind::Precondition, "BE-3001"));
    assert_eq!(
        error.message,
        "no host can run a VM of 2 CPUs and 64GiB, even when empty: \
         h1 has 1024 free 2MiB hugepages of 1024, the VM needs 32768"
    );
    let advice = "request less, or add a larger host first; 'berth host list' shows the existing ones";
    assert_eq!(error.hint.as_deref(), Some(advice));
    let mut world = World::new();
    for number in 1..8 {
        world.add_host(number, MachineShape::with_cores(1).inventory());
    }
    let error = create_vm(&world.cluster, &create_vm_request("web"), 7, &ReversingSeal).unwrap_err();
    assert!(error.message.ends_with("h4 has 1 free CPU threads of 1, the VM needs 2; and 3 more"), "{}", error.message);
}

#[test]
fn vm_is_accepted_without_hosts() {
    admitted_spec(&World::new().cluster, &create_vm_request("web"));
}

#[test]
fn vm_name_is_unique_per_project() {
    let error = rejection(|request| request.name = "vm-1".into());
    assert_eq!(
        (error.kind, error.code, &error.message[..]),
        (ErrorKind::AlreadyExists, "BE-2001", "VM \"vm-1\" already exists")
    );
    admitted_spec(&view(), &CreateVm { project: "other".into(), ..create_vm_request("vm-1") });
}

#[test]
fn long_input_is_truncated_in_errors() {
    for error in [
        rejection(|request| request.name = "x".repeat(100_000)),
        rejection(|request| request.image = "x".repeat(100_000)),
        rejection(|request| drop(request.labels.insert("/".repeat(100_000), String::new()))),
    ] {
        assert!(error.message.len() < 300, "{}", error.message.len());
    }
}

#[test]
fn find_vm_checks_name_and_uid() {
    let view = view();
    assert_eq!(find_vm(&view, &target("vm-1")).unwrap().uid(), vm_uid(1));
    let expected = Target { expected_uid: vm_uid(1).to_string(), ..target("vm-1") };
    assert!(find_vm(&view, &expected).is_ok());
    let replaced = find_vm(&view, &Target { expected_uid: vm_uid(2).to_string(), ..target("vm-1") }).unwrap_err();
    assert_eq!((replaced.kind, replaced.code), (ErrorKind::Conflict, "BE-2003"));
    let nowhere = find_vm(&view, &target("vm-2")).unwrap_err();
    assert_eq!(nowhere.message, "there is no VM \"vm-2\" in project \"default\"");
    assert_eq!((nowhere.code, nowhere.hint.as_deref()), ("BE-2002", Some("'berth vm list' shows the existing ones")));
}

#[test]
fn create_image_validates_name_digest_and_size() {
    let good = CreateImage {
        name: "debian".into(),
        labels: BTreeMap::new(),
        sha256: digest(9).to_string(),
        virtual_size: 2 << 30,
    };
    let body = create_image(&view(), &good, 7).unwrap();
    let spec = ImageSpec { sha256: digest(9), virtual_size: Bytes::gib(2) };
    let uid = ImageUid(Uid::from_bits(7));
    assert_eq!(body, Body::CreateImage { uid, name: name("debian"), labels: BTreeMap::new(), spec });
    let refused = |change: fn(&mut CreateImage)| {
        let mut request = good.clone();
        change(&mut request);
        create_image(&view(), &request, 7).unwrap_err().code
    };
    assert_eq!(refused(|image| image.name = "A".into()), "BE-1001");
    assert_eq!(refused(|image| image.sha256 = "abc".into()), "BE-1011");
    assert_eq!(refused(|image| image.virtual_size = 0), "BE-1006");
    assert_eq!(refused(|image| image.virtual_size = 513), "BE-1006");
    assert_eq!(refused(|image| image.virtual_size = (64 << 40) + 512), "BE-1006");
    assert_eq!(refused(|image| image.name = "tiny".into()), "BE-2001");
}

fn labels<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

#[test]
fn label_update_carries_expected_revision() {
    let request = UpdateLabels { set: labels([("app", "web")]), remove: vec!["example.org/tier".into()] };
    let expected = Target { expected_revision: Some(7), ..target("vm-1") };
    let body = update_labels(&view(), &expected, &request).unwrap();
    let expect = berth_state::Precondition { revision: Some(berth_model::Revision(7)) };
    assert_eq!(body, Body::SetLabels { vm: vm_uid(1), set: request.set, remove: request.remove, expect });
    let error = update_labels(&view(), &target("nobody"), &UpdateLabels { set: labels([("a", "b")]), remove: vec![] });
    assert_eq!(error.unwrap_err().code, "BE-2002");
}

#[test]
fn invalid_label_updates_are_rejected() {
    let many: Vec<String> = (0..65).map(|number| format!("k{number}")).collect();
    let table = [
        (labels([]), vec![], "BE-1012", "the request neither sets nor removes a label"),
        (labels([("a b", "c")]), vec![], "BE-1013", "labels: \"a b\" is not a valid key"),
        (labels([("a", "b c")]), vec![], "BE-1013", "labels: the value of \"a\" is not a valid label value"),
        (labels([]), vec!["?".to_owned()], "BE-1013", "labels: \"?\" is not a valid key"),
        (labels([("a", "b")]), vec!["a".to_owned()], "BE-1013", "labels: \"a\" is both set and removed"),
        (labels([]), many, "BE-1013", "labels: 65 keys to remove, at most 64 are allowed"),
    ];
    for (set, remove, code, message) in table {
        let error = update_labels(&view(), &target("vm-1"), &UpdateLabels { set, remove }).unwrap_err();
        assert_eq!((error.kind, error.code, &error.message[..]), (ErrorKind::Invalid, code, message));
        assert!(error.hint.is_some(), "{message}");
    }
}
