//! Commands in the scripts that people write: loops, pipes, `bash -s`, empty variables.

use std::path::Path;

use berth_integration::{Cli, World};

const SMALL_VM: &str = "--image tiny --cpus 1 --memory 128MiB --performance density";

#[tokio::test(flavor = "multi_thread")]
async fn commands_work_in_pipes_and_loops() {
    let world = World::up(1).await;
    world.add_tiny_image().await;
    let cli = world.cli();
    let directory = tempfile::tempdir().unwrap();
    let run = async |script: &str| {
        let done = cli.run_script(directory.path(), script).await;
        assert_eq!(done.exit, Some(0), "{done:#?}");
        done
    };

    // No command takes the rest of the script, which the shell reads from standard input.
    // The user data is saved as Windows editors do, and the guest still applies it.
    run(&format!(
        "printf '\\357\\273\\277#cloud-config\\r\\nruncmd:\\r\\n  - echo user-data-$((40 + 2))\\r\\n' > seed.yaml
berth vm create con-1 {SMALL_VM} --label app=con --user-data seed.yaml --wait-for address
berth vm console con-1 --until user-data-42 --timeout 240s"
    ))
    .await;
    check_seed_files(&cli, directory.path()).await;
    check_file_arguments(&cli, directory.path()).await;

    // Kubernetes' key for hosts works, and one that no host has is an error.
    let apart = |key| format!("berth vm create two-1 {SMALL_VM} --apart {key}:app=con --dry-run || true");
    let taken = run(&apart("kubernetes.io/hostname")).await;
    assert!(taken.out.contains("TooNear") || taken.err.contains("anti-affinity"), "{taken:#?}");
    assert!(run(&apart("typo")).await.err.contains("BE-3004"));
    let looped = run("\
berth vm console con-1 --log > log
berth vm console con-1 --until 'con-1 login:' --timeout 240s > seen
for file in log seen; do test -s $file || exit 3; done
printf 'con-1\\ncon-1\\n' | while read -r name; do berth vm console \"$name\" --log > again; echo \"saved $name\"; done
echo last line
")
    .await;
    assert_eq!(looped.out, "saved con-1\nsaved con-1\nlast line\n");
    let others = run("\
for command in 'vm screenshot con-1 -' 'vm console con-1 --until login:' 'cluster member remove c3' 'host confirm-dead h1'; do
    printf 'first\\nsecond\\n' | while read -r word; do berth $command > /dev/null; echo $word; done
    berth $command > /dev/null
done
echo last line
")
    .await;
    assert_eq!(others.out, "first\nsecond\n".repeat(4) + "last line\n");
    run("echo root > login; berth vm console con-1 --new --input login --until '~# ' --timeout 60s").await;
    let typed = run("printf 'echo typed-$((40 + 2))\\n' > keys; \
                     berth vm console con-1 --new --input keys --until typed-42 --timeout 60s | grep -c typed-42");
    assert!(typed.await.out.trim().parse::<u32>().unwrap() > 0);
    // On a terminal, Ctrl-] disconnects also after a file was sent.
    run("printf '\\035\\n' | timeout 60 script -qec 'berth vm console con-1 --input keys' /dev/null").await;

    // `-` is standard output or input.
    let piped =
        run("berth cluster backup - | gzip > today.gz\ngunzip -c today.gz | berth cluster backup --verify -\n").await;
    assert!(piped.out.contains("standard") && !directory.path().join("-").exists(), "{piped:#?}");

    // A stopped VM is resized with its disk, and a running one says what helps.
    let refused = cli.run(&["vm", "update", "con-1", "--memory", "256MiB"]).await;
    refused.assert_failed(1, "BE-2015");
    assert!(refused.err.contains("--restart"), "{refused:#?}");
    cli.run_ok(&["vm", "update", "con-1", "--memory", "256MiB", "--restart"]).await;
    cli.run_ok(&["vm", "stop", "con-1", "--force"]).await;
    run("berth instancetype create pair --cpus 2 --memory 256MiB && berth vm update con-1 --instancetype pair").await;
    assert_eq!(cli.run_json(&["vm", "show", "con-1"]).await["spec"]["cpus"], 2);
    cli.run_ok(&["vm", "update", "con-1", "--cpus", "1", "--disk-size", "1GiB"]).await;
    cli.run_ok(&["vm", "rename", "con-1", "shop-1"]).await;
    cli.run_ok(&["vm", "start", "shop-1"]).await;
    let shown = cli.run_json(&["vm", "show", "shop-1"]).await;
    assert_eq!((&shown["spec"]["memory"], &shown["spec"]["diskSize"]), (&"256MiB".into(), &"1GiB".into()));
    let console = cli.run_ok(&["vm", "console", "shop-1", "--until", "shop-1 login:", "--timeout", "240s"]).await;
    let has_old_disk = console.contains("shop-1 is up") && !console.contains("boots: 1)");
    assert!(has_old_disk, "the guest has the new name and its old disk: {console}");

    // On a terminal, a deletion asks first, and anything but yes keeps the VM.
    let request =
        run("echo n | script -qec 'berth vm delete shop-1' /dev/null || echo kept; berth vm show shop-1").await;
    assert!(request.out.contains("kept") && request.out.contains("shop-1"), "{request:#?}");

    // Scripts are not asked before a deletion, unless the VM is protected.
    cli.run_ok(&["vm", "label", "shop-1", "kubevirt.io/vm-delete-protection=true"]).await;
    cli.run(&["vm", "delete", "shop-1"]).await.assert_failed(1, "BE-2016");
    run("berth vm label shop-1 kubevirt.io/vm-delete-protection-; berth vm delete shop-1").await;
    run(&format!("berth vm create safe-1 {SMALL_VM} --halted --protect")).await;
    cli.run(&["vm", "delete", "safe-1", "--yes"]).await.assert_failed(1, "BE-2016");
    run("berth vm label safe-1 kubevirt.io/vm-delete-protection-; echo n | script -qec 'berth vm delete safe-1 --yes' /dev/null").await;

    // An empty variable is no variable, and an unknown project is an error.
    run("BERTH_PROJECT= BERTH_TOKEN= BERTH_ENDPOINT= berth vm list").await;
    cli.run(&["vm", "list", "--project", "typo"]).await.assert_failed(1, "BE-2050");
    world.assert_identical_lists().await;
}

/// Data that the guest can read passes without a warning, and other data does not.
async fn check_seed_files(cli: &Cli, directory: &Path) {
    let messages = async |input: &str, options: &str| {
        let done =
            cli.run_script(directory, &format!("{input} | berth vm create no-1 {SMALL_VM} --dry-run {options}")).await;
        (done.exit, done.err)
    };
    for input in ["gzip < seed.yaml", "gzip < seed.yaml | base64", "echo 'Content-Type: multipart/mixed; boundary=x'"] {
        let (exit, output) = messages(input, "--user-data -").await;
        assert!(exit == Some(0) && !output.contains("ignore"), "{input}: {output}");
    }
    for (input, options, expected) in [
        ("echo 'hostname: a'", "--user-data -", "cloud-init will ignore the user data"),
        ("echo 'hostname: a'", "--vendor-data -", "cloud-init will ignore the vendor data"),
        ("echo 'hostname: a'", "--network-config -", "no key \"version\""),
        ("printf '#cloud-config\\na: b: c\\n'", "--user-data -", "user data: line 2"),
        ("cat seed.yaml", "--user-data - --vendor-data -", "only one option can read standard input"),
        ("echo hunter2 | berth secret create bare --from-file -; true", "--user-data-secret bare", "in secret bare"),
    ] {
        let (_, output) = messages(input, options).await;
        assert!(output.contains(expected) && !output.contains("hunter2"), "{options}: {output}");
    }
}

/// `-` never names a file, and errors in a file speak of its fields.
async fn check_file_arguments(cli: &Cli, directory: &Path) {
    let apply =
        |fields| format!("printf 'apiVersion: berth/v1\\nkind: Project\\nmetadata:\\n{fields}' | berth apply -f -");
    let iso =
        "{ head -c 32768 /dev/zero; printf '\\1CD001\\1'; head -c 32761 /dev/zero; } | berth image create cd --file -";
    for (script, exit, expected) in [
        (apply("  name: a\\n  name: b\\n").as_str(), 1, ":5:3: metadata: the field `name` is given twice"),
        (apply("  name:\\n").as_str(), 1, "this field has no value"),
        ("berth cluster member add c4 --address 127.0.0.1 --authority . --out -", 2, "name a file"),
        (iso, 0, ""),
    ] {
        let done = cli.run_script(directory, script).await;
        assert!(done.exit == Some(exit) && done.err.contains(expected), "{done:#?}");
    }
}
