//! Invalid input: every case returns an error with a code and changes nothing.

use std::collections::BTreeMap;
use std::path::Path;

use berth_integration::request::{self, MIB};
use berth_integration::{Api, ApiRequest, Cli, World, connection_rejection, error_code};
use berth_pki::{ConnectionProblem, ExpectedPeer, Role, Trust, anonymous_client_config};
use berth_proto::status::from_status;
use berth_proto::v1;
use tonic::Code;

/// Exceeds every size limit.
const HUNDRED_MB: usize = 100 << 20;

/// Sends a request that must fail with this code and a message, and checks that nothing changed.
async fn assert_rejected<C: ApiRequest>(api: &Api, what: &str, request: C, grpc: Code, expected: &str) {
    let before = api.last_requested_revision().await;
    let status = request.call(api).await.err().unwrap_or_else(|| panic!("{what}: was accepted"));
    let carried = from_status(&status);
    assert_eq!((carried.code.as_deref(), carried.grpc_code), (Some(expected), grpc), "{what}: {status:?}");
    assert!(carried.message.len() > 10, "{what}: the error has no useful message: {status:?}");
    println!("{what}: {expected} {} {}", carried.message, carried.hint.unwrap_or_default());
    assert_eq!(api.last_requested_revision().await, before, "{what}: something changed");
}

fn create_request_with(change: impl FnOnce(&mut v1::CreateVmRequest, &mut v1::VmSpec)) -> v1::CreateVmRequest {
    let mut request = request::create_vm("fresh");
    let mut spec = request.spec.take().unwrap();
    change(&mut request, &mut spec);
    request.spec = Some(spec);
    request
}

fn device(kind: &str, count: u32) -> v1::DeviceDemand {
    v1::DeviceDemand { kind: kind.to_owned(), count }
}

/// Hosts with all of these labels.
fn on_hosts(labels: &[(&str, &str)]) -> v1::Rules {
    let one = |(key, value): &(&str, &str)| v1::Requirement {
        key: (*key).to_owned(),
        operator: v1::Operator::In.into(),
        values: vec![(*value).to_owned()],
    };
    let selector = v1::Selector { all: labels.iter().map(one).collect() };
    v1::Rules { hosts: vec![selector], ..v1::Rules::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_rejected_without_changes() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let api = world.api(&world.follower().await);
    api.send_ok(request::create_vm("taken")).await;

    let vm = |change: fn(&mut v1::VmSpec)| create_request_with(|_, spec| change(spec));
    let cases: Vec<(&str, v1::CreateVmRequest, Code, &str)> = vec![
        (
            "unknown instance type",
            vm(|spec| {
                (spec.cpus, spec.memory_bytes) = (None, None);
                spec.instance_type = "standard-3".to_owned();
            }),
            Code::InvalidArgument,
            "BE-1002",
        ),
        ("zero CPUs", vm(|spec| spec.cpus = Some(0)), Code::InvalidArgument, "BE-1003"),
        ("a million CPUs", vm(|spec| spec.cpus = Some(1_000_000)), Code::InvalidArgument, "BE-1003"),
        ("zero memory", vm(|spec| spec.memory_bytes = Some(0)), Code::InvalidArgument, "BE-1004"),
        (
            "memory that is not a multiple of the page size",
            vm(|spec| spec.memory_bytes = Some(128 * MIB + 1)),
            Code::InvalidArgument,
            "BE-1004",
        ),
        ("maximum integer as memory", vm(|spec| spec.memory_bytes = Some(u64::MAX)), Code::InvalidArgument, "BE-1004"),
        ("unknown image", vm(|spec| spec.image = "windows".to_owned()), Code::InvalidArgument, "BE-1005"),
        (
            "a disk smaller than its image",
            vm(|spec| spec.disk_size_bytes = Some(512)),
            Code::InvalidArgument,
            "BE-1006",
        ),
        ("no image", vm(|spec| spec.image.clear()), Code::InvalidArgument, "BE-1012"),
        ("missing CPUs", vm(|spec| spec.cpus = None), Code::InvalidArgument, "BE-1012"),
        (
            "missing spec",
            {
                let mut request = request::create_vm("fresh");
                request.spec = None;
                request
            },
            Code::InvalidArgument,
            "BE-1012",
        ),
        (
            "too large user data",
            vm(|spec| spec.user_data = Some(vec![b'#'; (1 << 20) + 1])),
            Code::InvalidArgument,
            "BE-1008",
        ),
        ("binary user data", vm(|spec| spec.user_data = Some(vec![0xff, 0x00])), Code::InvalidArgument, "BE-1008"),
        ("unknown device class", vm(|spec| spec.devices = vec![device("gpu", 1)]), Code::InvalidArgument, "BE-1007"),
        ("invalid device kind", vm(|spec| spec.devices = vec![device("10de", 1)]), Code::InvalidArgument, "BE-1007"),
        (
            "four billion devices",
            vm(|spec| spec.devices = vec![device("10de:2204", u32::MAX)]),
            Code::InvalidArgument,
            "BE-1016",
        ),
        (
            "more devices than interrupt vectors",
            vm(|spec| {
                spec.cpus = Some(64);
                spec.devices = vec![device("10de:2204", 32)];
            }),
            Code::InvalidArgument,
            "BE-1017",
        ),
        ("unknown preference", vm(|spec| spec.preference = "nobody".to_owned()), Code::InvalidArgument, "BE-1014"),
        (
            "hugepages with overcommitted memory",
            vm(|spec| {
                spec.performance = v1::Performance::Density.into();
                spec.tuning = Some(v1::Tuning { pages: v1::PageSize::PageSize2m.into(), ..v1::Tuning::default() });
            }),
            Code::InvalidArgument,
            "BE-1015",
        ),
        (
            "an expression of a megabyte",
            vm(|spec| spec.rules = Some(on_hosts(&[("zone", &"x".repeat(1 << 20))]))),
            Code::InvalidArgument,
            "BE-1018",
        ),
        (
            "two zones at once",
            vm(|spec| spec.rules = Some(on_hosts(&[("zone", "a"), ("zone", "b")]))),
            Code::InvalidArgument,
            "BE-1019",
        ),
        (
            "10,000 labels",
            create_request_with(|request, _| {
                request.labels = (0..10_000).map(|number| (format!("k{number}"), String::new())).collect();
            }),
            Code::InvalidArgument,
            "BE-1013",
        ),
        ("read-only field", vm(|spec| spec.has_user_data = true), Code::InvalidArgument, "BE-1007"),
        ("unknown run strategy", vm(|spec| spec.run_strategy = 77), Code::InvalidArgument, "BE-1007"),
        ("name of an existing VM", request::create_vm("taken"), Code::AlreadyExists, "BE-2001"),
        ("a name in capitals", request::create_vm("Web"), Code::InvalidArgument, "BE-1001"),
        ("a name with a dot", request::create_vm("web.1"), Code::InvalidArgument, "BE-1001"),
        ("a name that ends in a hyphen", request::create_vm("web-"), Code::InvalidArgument, "BE-1001"),
        ("a name that is a path", request::create_vm("../../etc/passwd"), Code::InvalidArgument, "BE-1001"),
        ("an empty name", request::create_vm(""), Code::InvalidArgument, "BE-1001"),
        ("a name of 64 letters", request::create_vm(&"a".repeat(64)), Code::InvalidArgument, "BE-1001"),
        (
            "invalid project name",
            create_request_with(|request, _| request.project = "no such".to_owned()),
            Code::InvalidArgument,
            "BE-1001",
        ),
        (
            "invalid label key",
            create_request_with(|request, _| request.labels = BTreeMap::from([("?".to_owned(), String::new())])),
            Code::InvalidArgument,
            "BE-1013",
        ),
        (
            "invalid request ID",
            create_request_with(|request, _| request.write.as_mut().unwrap().request_id = "1".to_owned()),
            Code::InvalidArgument,
            "BE-1010",
        ),
        (
            "request ID from the year 2000",
            create_request_with(|request, _| {
                request.write.as_mut().unwrap().request_id = "00dc6acf-ac00-7000-8000-000000000001".to_owned();
            }),
            Code::Aborted,
            "BE-2006",
        ),
        (
            "request ID from the far future",
            create_request_with(|request, _| {
                request.write.as_mut().unwrap().request_id = "ffffffff-ffff-7fff-bfff-ffffffffffff".to_owned();
            }),
            Code::InvalidArgument,
            "BE-2007",
        ),
    ];
    for (what, request, grpc, expected) in cases {
        assert_rejected(&api, what, request, grpc, expected).await;
    }

    let label = |set: &[(&str, &str)], remove: &[&str]| {
        let owned = |text: &&str| (*text).to_owned();
        let set = set.iter().map(|(key, value)| (owned(key), owned(value))).collect();
        request::update_labels("taken", set, remove.iter().map(owned).collect())
    };
    let mut changed_meanwhile = label(&[("app", "web")], &[]);
    changed_meanwhile.write.as_mut().unwrap().expected_revision = Some(1);
    let cases = [
        ("no label changes", label(&[], &[]), Code::InvalidArgument, "BE-1012"),
        ("label key with a space", label(&[("a b", "c")], &[]), Code::InvalidArgument, "BE-1013"),
        ("invalid label key to remove", label(&[], &["?"]), Code::InvalidArgument, "BE-1013"),
        ("the same label set and removed", label(&[("a", "b")], &["a"]), Code::InvalidArgument, "BE-1013"),
        ("labels of a VM with another revision", changed_meanwhile, Code::Aborted, "BE-2003"),
        (
            "labels of a missing VM",
            v1::UpdateLabelsRequest { name: "nobody".to_owned(), ..label(&[("a", "b")], &[]) },
            Code::NotFound,
            "BE-2002",
        ),
    ];
    for (what, request, grpc, expected) in cases {
        assert_rejected(&api, what, request, grpc, expected).await;
    }

    assert_rejected(&api, "start of a missing VM", request::start_vm("nobody"), Code::NotFound, "BE-2002").await;
    let mut stale = request::stop_vm("taken");
    stale.write.as_mut().unwrap().expected_revision = Some(1);
    assert_rejected(&api, "stop of a VM with another revision", stale, Code::Aborted, "BE-2003").await;
    let mut other = request::delete_vm("taken");
    other.write.as_mut().unwrap().expected_uid = Some("someone-else".to_owned());
    assert_rejected(&api, "deletion of a VM with another UID", other, Code::Aborted, "BE-2003").await;
    let digest = request::create_image("img", "not a digest", 512);
    assert_rejected(&api, "an image without a digest", digest, Code::InvalidArgument, "BE-1011").await;
    let used = v1::DeleteImageRequest { write: request::write_metadata(), name: "tiny".to_owned() };
    assert_rejected(&api, "deletion of an image in use", used, Code::FailedPrecondition, "BE-2009").await;
    let missing = v1::GetHostRequest { name: "h9".to_owned(), ..v1::GetHostRequest::default() };
    assert_rejected(&api, "missing host", missing, Code::NotFound, "BE-3003").await;

    // A message above the size limit of gRPC.
    let huge = create_request_with(|_, spec| spec.user_data = Some(vec![b'x'; HUNDRED_MB]));
    assert_rejected(&api, "a message of 100 MB", huge, Code::OutOfRange, "BE-1009").await;
    // The connection and the member still work.
    api.send_ok(request::create_vm("fresh")).await;
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_certificates_with_right_role_are_accepted() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let operator = world.api("c1");
    let before = operator.last_requested_revision().await;
    let status = operator.status().await.unwrap();

    let (outsider, _) = world.other_ca_credentials();
    let host = world.issue_credentials(Role::Host, "h1");
    let admin = world.issue_credentials(Role::Operator, "eve");
    for member in &status.members {
        // A client without a certificate.
        let ca = world.lab().authority().unwrap();
        let trust = Trust::from_pem(ca.cluster(), ca.cert_pem().as_bytes()).unwrap();
        let nobody = anonymous_client_config(trust.clone(), ExpectedPeer::any(Role::Controller));
        let timeout = std::time::Duration::from_secs(3);
        let refused = berth_pki::connect(&member.raft_address, nobody, timeout).await.err().unwrap();
        assert_eq!(refused.problem, ConnectionProblem::NoCertificate);
        for address in [&member.api_address, &member.raft_address] {
            // A client with a certificate of another CA.
            assert_eq!(
                connection_rejection(address, Role::Controller, &outsider).await,
                ConnectionProblem::CertificateCaUnknown,
                "{address}"
            );
        }
        // The Raft port accepts only controllers.
        for other in [&host, &admin] {
            assert_eq!(
                connection_rejection(&member.raft_address, Role::Controller, other).await,
                ConnectionProblem::RoleRefused,
                "{}",
                other.identity()
            );
        }
    }
    for member in world.controllers() {
        let not_allowed = |status: &tonic::Status| {
            assert_eq!((error_code(status).as_str(), status.code()), ("BE-4003", Code::PermissionDenied), "{status:?}");
        };
        // A host and a scraper cannot use the operators' API, for reads or writes.
        for role in [Role::Host, Role::Scraper] {
            let other = world.api_as(&member, &world.issue_credentials(role, "intruder"));
            not_allowed(&other.send(v1::ListVmsRequest::default()).await.unwrap_err());
            not_allowed(&other.send(v1::GetStatusRequest::default()).await.unwrap_err());
            not_allowed(&other.send(request::create_vm("intruder")).await.unwrap_err());
            not_allowed(&other.watch_vms(None).await.err().unwrap());
        }
        // An operator cannot use the hosts' API.
        not_allowed(&world.api_as(&member, &admin).send_hello(v1::Hello::default()).await.unwrap_err());
    }
    // A host cannot use the name of another host.
    let leader = world.leader().await;
    let hello = v1::Hello {
        protocol: Some(v1::ProtocolRange { oldest: 1, newest: 1 }),
        host: "h9-uid".to_owned(),
        name: "h9".to_owned(),
        address: "10.0.0.1:7443".to_owned(),
        boot: "00000000-0000-4000-8000-000000000001".to_owned(),
        start: 1,
        version: "0".to_owned(),
        ..v1::Hello::default()
    };
    let answer = world.api_as(&leader, &host).send_hello(hello).await;
    match answer {
        Ok(Some(v1::ToHost { word: Some(v1::to_host::Word::Refuse(refusal)) })) => {
            assert!(refusal.code.starts_with("BE-4"), "{refusal:?}");
        }
        Ok(None) | Err(_) => {}
        Ok(Some(welcome)) => panic!("a host was accepted with the name of another host: {welcome:?}"),
    }
    assert!(operator.send_ok(v1::ListHostsRequest::default()).await.hosts.is_empty(), "a host was created");
    assert_eq!(operator.last_requested_revision().await, before, "something changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn console_warns_when_it_ignores_piped_input() {
    let world = World::up(0).await;
    let (cli, directory) = (world.cli(), tempfile::tempdir().unwrap());
    for (script, warns) in [
        ("echo reboot | berth vm console web-1", true),
        ("echo reboot > keys; berth vm console web-1 --until login: < keys", true),
        ("echo reboot | berth vm console web-1 --input -", false),
        ("echo reboot | berth vm console web-1 --read-only", false),
        ("echo reboot | berth vm console web-1 --log", false),
        ("berth vm console web-1 < /dev/null", false),
    ] {
        let output = cli.run_script(directory.path(), script).await;
        output.assert_failed(1, "BE-2002");
        assert_eq!(
            output.err.contains("standard input is not sent to the guest; add '--input -'"),
            warns,
            "{output:#?}"
        );
    }
}

fn write_manifest(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_reports_error_codes_and_exit_codes() {
    let world = World::up(0).await;
    world.create_image_without_file().await;
    let (cli, api) = (world.cli(), world.api("c1"));
    cli.run_ok(&["vm", "create", "taken", "--image", "tiny", "--cpus", "1", "--memory", "128MiB", "--no-wait"]).await;
    let before = api.last_requested_revision().await;

    let create = |more: &[&'static str]| [&["vm", "create"], more, &["--no-wait"]].concat();
    let size = ["--cpus", "1", "--memory", "128MiB"];
    for (arguments, expected) in [
        (create(&["x", "--image", "tiny", "--instancetype", "standard-3"]), "BE-1002"),
        (create(&["x", "--image", "tiny", "--cpus", "0", "--memory", "128MiB"]), "BE-1003"),
        (create(&["x", "--image", "tiny", "--cpus", "1", "--memory", "1KiB"]), "BE-1004"),
        (create(&[&["x", "--image", "windows"][..], &size].concat()), "BE-1005"),
        (create(&[&["Not_A_Label", "--image", "tiny"][..], &size].concat()), "BE-1001"),
        (create(&[&["taken", "--image", "tiny"][..], &size].concat()), "BE-2001"),
        (create(&["x", "--image", "tiny"]), "BE-1012"),
        (vec!["vm", "start", "nobody"], "BE-2002"),
        (vec!["vm", "show", "nobody"], "BE-2002"),
        (vec!["vm", "delete", "nobody"], "BE-2002"),
        (vec!["host", "show", "h9"], "BE-3003"),
        (vec!["vm", "stop", "taken", "--expected-revision", "1"], "BE-2003"),
    ] {
        cli.run(&arguments).await.assert_failed(1, expected);
    }

    let dir = tempfile::tempdir().unwrap();
    let head = "apiVersion: berth/v1\nkind: VirtualMachine\nmetadata: { name: x }\n";
    let file = |name: &str, text: &str| write_manifest(dir.path(), name, &format!("{head}{text}"));
    for (path, expected, mentions) in [
        (
            file("unknown-field.yaml", "spec: { image: tiny, cpus: 1, memoryy: 128MiB }\n"),
            "BE-1007",
            vec!["memoryy", "`memory`", ":4:"],
        ),
        (file("unknown-word.yaml", "spec: { image: tiny, runStrategy: Sometimes }\n"), "BE-1007", vec!["Sometimes"]),
        (file("not-yaml.yaml", "spec: { image: [\n"), "BE-1007", vec!["not-yaml.yaml"]),
        (file("no-cpus.yaml", "spec: { image: tiny, cpus: 0, memory: 128MiB }\n"), "BE-1003", vec!["cpus"]),
        (file("type.yaml", "spec: { image: tiny, instanceType: huge-1 }\n"), "BE-1002", vec!["huge-1", "standard-2"]),
    ] {
        let output = cli.run(&["vm", "create", "--no-wait", "-f", &path]).await;
        output.assert_failed(1, expected);
        for word in mentions {
            assert!(output.err.contains(word), "{word} is not in {output:#?}");
        }
    }
    let huge = dir.path().join("huge.yaml");
    std::fs::write(&huge, vec![b'#'; HUNDRED_MB]).unwrap();
    cli.run(&["vm", "create", "--no-wait", "-f", &huge.display().to_string()]).await.assert_failed(1, "BE-1009");

    // Clients without a certificate, or with one of another CA or role, are rejected.
    let admin = std::fs::read_to_string(world.lab().admin_config_path()).unwrap();
    let mut nobody: serde_json::Value = serde_json::from_str(&admin).unwrap();
    for field in ["cert", "key"] {
        nobody["clusters"][0].as_object_mut().unwrap().remove(field);
    }
    let nobody = Cli::new(write_manifest(dir.path(), "nobody.yaml", &nobody.to_string()));
    let (_, outsider) = world.other_ca_credentials();
    let host = world.lab().create_client("a-host", &world.lab().authority().unwrap(), Role::Host, "h1").unwrap();
    let list = ["vm", "list"];
    let create = ["vm", "create", "x", "--image", "tiny", "--cpus", "1", "--memory", "128MiB", "--no-wait"];
    for arguments in [&list[..], &create[..]] {
        nobody.run(arguments).await.assert_failed(4, "BE-4001");
        outsider.run(arguments).await.assert_failed(4, "BE-4002");
        Cli::new(&host.config_path).run(arguments).await.assert_failed(4, "BE-4003");
    }
    // Wrong usage and unreachable controllers have their own exit codes.
    assert_eq!(cli.run(&["vm", "create"]).await.exit, Some(2));
    let away = cli.run(&["--endpoint", "127.0.0.1:1", "--timeout", "500ms", "vm", "list"]).await;
    away.assert_failed(3, "BE-5008");

    assert_eq!(api.last_requested_revision().await, before, "something changed");
}
