//! `berth apply`, `berth edit` and exported manifests.

use std::path::Path;

use berth_integration::World;
use serde_json::Value;

use crate::file_server::FileServer;

/// Three small VMs that stay stopped; the second one has this image.
fn three_vms(image: &str) -> String {
    let vm = |name: &str, image: &str| {
        format!(
            "---\napiVersion: berth/v1\nkind: VirtualMachine\nmetadata: {{ name: {name} }}\n\
             spec: {{ image: {image}, cpus: 1, memory: 128MiB, performance: density, runStrategy: Halted }}\n"
        )
    };
    ["part-1", "part-2", "part-3"].map(|name| vm(name, if name == "part-2" { image } else { "tiny" })).concat()
}

fn outcomes(results: &Value) -> Vec<&str> {
    results.as_array().unwrap().iter().map(|object| object["outcome"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_are_applied_until_everything_is_there() {
    let world = World::up(2).await;
    world.add_idle_image().await;
    let cli = world.cli();
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };

    // A failure does not stop the command, and the corrected file creates only what is missing.
    let file = write("vms.yaml", &three_vms("debian-12"));
    let half = cli.run(&["apply", "-f", &file]).await;
    assert_eq!(half.exit, Some(1), "{half:#?}");
    assert_eq!(
        half.out.lines().map(|line| line.split(' ').next().unwrap()).collect::<Vec<_>>(),
        ["created", "failed", "created"]
    );
    assert!(
        half.err.contains("BE-1005") && half.err.contains("2 created, 0 updated, 0 unchanged, 1 failed"),
        "{half:#?}"
    );
    write("vms.yaml", &three_vms("tiny"));
    assert_eq!(outcomes(&cli.run_json(&["apply", "-f", &file]).await), ["unchanged", "created", "unchanged"]);

    // A difference is shown, applied once, and keeps what the manifest does not mention.
    cli.run_ok(&["vm", "label", "part-1", "app=web"]).await;
    write("vms.yaml", &three_vms("tiny").replacen("128MiB", "256MiB", 1));
    let preview = cli.run_ok(&["apply", "-f", &file, "--dry-run"]).await;
    assert!(
        preview.contains("would update VirtualMachine default/part-1 (spec.memory: 128MiB -> 256MiB)"),
        "{preview}"
    );
    cli.run_ok(&["apply", "-f", &file]).await;
    assert_eq!(outcomes(&cli.run_json(&["apply", "-f", &file]).await), ["unchanged"; 3]);
    let part = cli.run_json(&["vm", "show", "part-1"]).await;
    assert_eq!((&part["spec"]["memory"], &part["metadata"]["labels"]["app"]), (&"256MiB".into(), &"web".into()));

    // All kinds in one file, in any order; the output of `show` and `list` is a manifest too.
    let shop = "\
apiVersion: berth/v1
kind: VirtualMachine
metadata: { name: web-1, project: shop }
spec:
  image: tiny
  cpus: 1
  memory: 128MiB
  performance: density
  runStrategy: Halted
  nics: [{ network: lan, ip: 10.77.0.9 }]
  disks: [{ name: data }]
  userDataSecret: seed
---
{ apiVersion: berth/v1, kind: Volume, metadata: { name: data, project: shop }, spec: { size: 1.5GiB } }
---
{ apiVersion: berth/v1, kind: Secret, metadata: { name: seed, project: shop }, data: \"#cloud-config\\n\" }
---
{ apiVersion: berth/v1, kind: Network, metadata: { name: lan, project: shop }, spec: { v4: 10.77.0.0/24 } }
---
{ apiVersion: berth/v1, kind: Project, metadata: { name: shop }, quota: { vms: 2, memory: 1GiB } }
";
    let file = write("shop.yaml", shop);
    assert_eq!(outcomes(&cli.run_json(&["apply", "-f", &file, "--dry-run"]).await), ["created"; 5]);
    assert_eq!(outcomes(&cli.run_json(&["apply", "-f", &file]).await), ["created"; 5]);
    assert_eq!(outcomes(&cli.run_json(&["apply", "-f", &file]).await), ["unchanged"; 5]);
    let shown = cli.run_json(&["vm", "show", "web-1", "--project", "shop"]).await;
    let addresses = shown["status"]["addresses"].as_array().unwrap();
    assert!(addresses.iter().any(|address| address["address"] == "10.77.0.9"), "{shown:#}");
    let taken =
        cli.run(&["vm", "nic", "attach", "web-1", "--project", "shop", "--network", "lan", "--ip", "10.77.0.9"]);
    let taken = taken.await;
    taken.assert_failed(1, "BE-2014");
    assert!(taken.err.contains("VM \"web-1\" has it already"), "{taken:#?}");
    let all = write("all.yaml", &cli.run_ok(&["vm", "list", "--all-projects", "-o", "yaml"]).await);
    assert_eq!(outcomes(&cli.run_json(&["apply", "-f", &all]).await), ["unchanged"; 4]);
    let copy = cli.run_ok(&["vm", "show", "part-1", "-o", "yaml"]).await.replace("name: part-1", "name: part-4");
    let copy = write("copy.yaml", &copy);
    cli.run_ok(&["vm", "create", "-f", &copy, "--no-wait"]).await;

    // A dry run counts all VMs of a file together: each fits alone.
    let capacity = cli.run_json(&["capacity", "--cpus", "1", "--memory", "512MiB", "--performance", "density"]).await;
    let count = usize::try_from(capacity["count"].as_u64().unwrap()).unwrap() + 1;
    let vm = |number: usize| {
        format!(
            "---\napiVersion: berth/v1\nkind: VirtualMachine\nmetadata: {{ name: many-{number} }}\n\
             spec: {{ image: tiny, cpus: 1, memory: 512MiB, performance: density }}\n"
        )
    };
    let many = write("many.yaml", &(0..count).map(vm).collect::<String>());
    for command in [&["apply", "-f", &many, "--dry-run"][..], &["vm", "create", "-f", &many, "--dry-run"]] {
        let planned = cli.run(command).await;
        assert_eq!(planned.exit, Some(1), "{count} VMs cannot all fit: {planned:#?}");
    }

    check_dry_run(&world, directory.path()).await;
    check_edit_command(&world, directory.path()).await;
    check_network_objects(&world, directory.path()).await;
    world.assert_identical_lists().await;
}

/// Kind, metadata and further fields of objects in the order in which they are applied, and whether each is accepted.
const MIXED_OBJECTS: &[(&str, &str, &str, bool)] = &[
    ("Project", "name: dry", "quota: { vms: 1 }", true),
    ("Role", "name: odd", "rights: [vm.fly]", false),
    ("Account", "name: odd", "roles: [odd]", false),
    ("InstanceType", "name: odd", "spec: { cpus: 0, memory: 1GiB }", false),
    ("Secret", "name: seed, project: missing", "data: a", false),
    ("StorageClass", "name: odd", "spec: { pool: missing }", false),
    ("Network", "name: one, project: dry", "spec: { v4: 10.60.0.0/16 }", true),
    ("Network", "name: two, project: dry", "spec: { v4: 10.60.1.0/24 }", false),
    (
        "LoadBalancer",
        "name: web, project: dry",
        "spec: { network: one, vms: a, ports: [{ port: 80 }], address: { pool: missing } }",
        false,
    ),
    ("Volume", "name: odd, project: dry", "spec: { size: 1GiB, image: missing }", false),
    ("VirtualMachine", "name: a, project: dry", SMALL_VM, true),
    ("VirtualMachine", "name: b, project: dry", SMALL_VM, false),
    ("VirtualMachine", "name: part-2", "spec: { image: tiny, disks: [{ name: missing }] }", false),
];
const SMALL_VM: &str = "spec: { image: tiny, cpus: 1, memory: 128MiB, performance: density, runStrategy: Halted }";

/// A dry run changes nothing, rejects what the real command rejects, and says what it cannot check.
async fn check_dry_run(world: &World, directory: &Path) {
    let (cli, file) = (world.cli(), directory.join("dry.yaml"));
    let apply = async |objects: &[(&str, &str, &str, bool)], options: &[&str]| {
        let manifests = objects.iter().map(|(kind, metadata, fields, _)| {
            format!("{{ apiVersion: berth/v1, kind: {kind}, metadata: {{ {metadata} }}, {fields} }}\n")
        });
        std::fs::write(&file, manifests.collect::<Vec<_>>().join("---\n")).unwrap();
        let output = cli.run(&[&["apply", "-o", "json", "-f", file.to_str().unwrap()], options].concat()).await;
        let results: Value = serde_json::from_str(&output.out).unwrap();
        let accepted: Vec<_> = outcomes(&results).iter().map(|outcome| *outcome != "failed").collect();
        let expected: Vec<_> = objects.iter().map(|(.., is_accepted)| *is_accepted).collect();
        assert_eq!(accepted, expected, "{output:#?}");
        assert_eq!(output.exit, Some(expected.contains(&false).into()));
        output.err
    };
    let before = world.api("c1").last_requested_revision().await;
    apply(MIXED_OBJECTS, &["--dry-run"]).await;
    let for_hosts = [
        ("Pool", "name: fast", "spec: { kind: directory, path: /srv/fast }", true),
        ("Image", "name: new", "spec: { url: 'https://files.example/new.qcow2' }", true),
        ("Volume", "name: new", "spec: { image: new, storageClass: fast }", true),
        (
            "VirtualMachine",
            "name: new",
            "spec: { image: new, cpus: 1, memory: 128MiB, performance: density, storageClass: fast, disks: [{ name: new }] }",
            true,
        ),
    ];
    let notes = apply(&for_hosts, &["--dry-run"]).await;
    assert!(notes.contains("not checked for Pool fast") && notes.contains("not checked for Image new"), "{notes}");
    assert_eq!(world.api("c1").last_requested_revision().await, before);
    apply(MIXED_OBJECTS, &[]).await;
}

/// `berth edit` with an editor that replaces a word, and with one that writes nonsense.
async fn check_edit_command(world: &World, directory: &Path) {
    let cli = world.cli();
    let edited = cli.run_script(directory, "EDITOR='sed -i s/256MiB/384MiB/' berth edit vm part-1\n").await;
    assert!(edited.out.contains("spec.memory: 256MiB -> 384MiB"), "{edited:#?}");
    let wrong = cli.run_script(directory, "EDITOR='sed -i s/memory:/memmory:/' berth edit vm part-1\n").await;
    assert!(wrong.err.contains("unknown field `memmory`") && wrong.err.contains("your changes are in"), "{wrong:#?}");
    let kept = wrong.err.split("your changes are in ").nth(1).unwrap().lines().next().unwrap();
    assert!(std::fs::read_to_string(kept).unwrap().contains("memmory"));
    std::fs::remove_file(kept).unwrap();
    assert_eq!(cli.run_json(&["vm", "show", "part-1"]).await["spec"]["memory"], "384MiB");
}

/// They are for the VM `web-1` of the project `shop`.
async fn check_network_objects(world: &World, directory: &Path) {
    let cli = world.cli();
    let file = directory.join("network.yaml");
    let apply = async |text: &str, options: &[&str]| {
        std::fs::write(&file, text).unwrap();
        cli.run(&[&["apply", "--project", "shop", "-f", file.to_str().unwrap()], options].concat()).await
    };
    let manifests = "\
{ apiVersion: berth/v1, kind: ExternalAddress, metadata: { name: own }, spec: { vm: web-1 } }
---
apiVersion: berth/v1
kind: LoadBalancer
metadata: { name: web }
spec: { network: lan, vms: app=web, ports: [{ port: 443, targetPort: 8443 }], healthCheck: { disabled: true } }
---
apiVersion: berth/v1
kind: NetworkPolicy
metadata: { name: web, labels: { owner: shop } }
spec:
  vms: app = web
  ingress: [{ peers: [{ cidr: 192.0.2.0/24 }], ports: [{ port: 8443 }] }]
  egress: []
---
{ apiVersion: berth/v1, kind: AddressPool, metadata: { name: outside }, spec: { ranges: [203.0.113.0/28] } }
";
    let created = apply(manifests, &[]).await;
    let expected = "created AddressPool outside\ncreated NetworkPolicy shop/web\ncreated LoadBalancer shop/web\n\
                    created ExternalAddress shop/own\n";
    assert_eq!(created.out, expected, "{created:#?}");
    let again = apply(manifests, &[]).await;
    assert!(again.err.contains("0 created, 0 updated, 4 unchanged"), "{again:#?}");
    for list in ["network policy list", "lb list", "address list", "address pool list"] {
        let arguments: Vec<_> = list.split(' ').chain(["--project", "shop", "-o", "yaml"]).collect();
        let exported = apply(&cli.run_ok(&arguments).await, &[]).await;
        assert!(exported.err.contains("0 created, 0 updated, 1 unchanged, 0 failed"), "{list}: {exported:#?}");
    }

    // What the manifest no longer says is removed; the address is not.
    let changed = manifests.replace("  egress: []\n", "").replace("network: lan", "address: { ipv6: true }");
    let changed = apply(&changed, &[]).await;
    assert!(changed.out.contains("updated NetworkPolicy shop/web (spec.egress: [] -> none)"), "{changed:#?}");
    assert!(changed.err.contains("cannot be changed: spec.address"), "{changed:#?}");
    assert!(changed.err.contains("policy web no longer restricts egress"), "{changed:#?}");
    let whole = ["network", "policy", "update", "web", "--project", "shop", "--select", "app=web", "--egress", "none"];
    let updated = cli.run(&whole).await;
    assert!(updated.err.contains("policy web no longer restricts ingress"), "{updated:#?}");
    assert_eq!(cli.run_json(&["lb", "show", "web", "--project", "shop"]).await["status"]["serving"], false);
    let policy = manifests.split("---").nth(2).unwrap();
    assert_eq!(apply(policy, &["--wait"]).await.exit, Some(0));
    let edit = "EDITOR='sed -i s/8443/9443/' berth edit lb web --project shop\n";
    assert!(cli.run_script(directory, edit).await.out.contains("9443"));
    let shown = cli.run_json(&["network", "policy", "show", "web", "--project", "shop"]).await;
    assert_eq!((&shown["spec"]["egress"], &shown["status"]["ready"]), (&Value::Array(Vec::new()), &true.into()));
    let wrong = apply(&manifests.replace("targetPort: 8443", "targetPort: 70000"), &["--dry-run"]).await;
    assert!(wrong.err.contains("spec.ports[0].targetPort: 70000 is not a port"), "{wrong:#?}");

    // No VM is created without its policy.
    let unprotected = apply(&format!("{}{}", policy.replace("8443", "70000"), three_vms("tiny")), &[]).await;
    assert!(unprotected.err.contains("shop/part-1 is left as it is, because NetworkPolicy"), "{unprotected:#?}");
    cli.run(&["vm", "show", "part-1", "--project", "shop"]).await.assert_failed(1, "BE-2002");
}

#[tokio::test(flavor = "multi_thread")]
async fn given_timeout_ends_the_wait_for_an_import() {
    let world = World::up_with_empty_machines(1, 0, 1).await;
    let server = FileServer::start(&world, vec![0; 4096]).await;
    server.is_stalled.send_replace(true);
    let file = tempfile::NamedTempFile::new().unwrap();
    let image =
        format!("apiVersion: berth/v1\nkind: Image\nmetadata: {{ name: slow }}\nspec: {{ url: '{}' }}", server.url());
    std::fs::write(&file, image).unwrap();
    let applied = world.cli().run(&["apply", "-f", file.path().to_str().unwrap(), "--wait-timeout", "1s"]).await;
    assert_eq!(applied.exit, Some(1), "{applied:#?}");
    assert!(applied.err.contains("timed out after 1 s; the cluster continues to import"), "{applied:#?}");
}
