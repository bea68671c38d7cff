//! `berth apply`, `berth edit` and exported manifests.

use std::path::Path;

use berth_integration::World;
use serde_json::Value;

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
    world.add_tiny_image().await;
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
    assert_eq!(outcomes(&cli.run_json(&["apply", "-f", &file]).await), ["created"; 5]);
    assert_eq!(
        outcomes(&cli.run_json(&["apply", "-f", &file]).await),
        ["unchanged", "updated", "unchanged", "unchanged", "unchanged"]
    );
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

    check_edit_command(&world, directory.path()).await;
    check_network_objects(&world, directory.path()).await;
    world.assert_identical_lists().await;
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
        let words: Vec<_> = list.split(' ').chain(["--project", "shop", "-o", "yaml"]).collect();
        let exported = apply(&cli.run_ok(&words).await, &[]).await;
        assert!(exported.err.contains("0 created, 0 updated, 1 unchanged, 0 failed"), "{list}: {exported:#?}");
    }

    // What the manifest no longer says is removed; the address is not.
    let changed = manifests.replace("  egress: []\n", "").replace("network: lan", "address: { ipv6: true }");
    let changed = apply(&changed, &[]).await;
    assert!(changed.out.contains("updated NetworkPolicy shop/web (spec.egress: [] -> none)"), "{changed:#?}");
    assert!(changed.err.contains("cannot be changed: spec.address"), "{changed:#?}");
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
