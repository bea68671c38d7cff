//! The cases that need guests, an S3 server or minutes: `./x soak backups`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use berth_integration::{World, wait_until};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::super::guest::Guest;
use super::super::recovery::{create_vm, phases, restore_cluster};
use super::super::{
    assert_refused, berth, berth_json, create_shared_pool, shell, try_berth, wait_for_output, wait_until_no_job_runs,
};
use super::backup_names;

/// More than the shortest interval of a schedule.
const TIMEOUT: Duration = Duration::from_secs(180);
const CURL: &str = "curl -sSf -m 20 --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 -u access:secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD";

/// Starts SeaweedFS in the network namespace of a controller, where its ports are free. Returns the URL of a bucket.
async fn start_s3(world: &World, dir: &Path) -> (Child, String) {
    let identity = json!({ "name": "berth", "credentials": [{ "accessKey": "access", "secretKey": "secret" }], "actions": ["Admin", "Read", "Write", "List"] });
    std::fs::write(dir.join("s3.json"), json!({ "identities": [identity] }).to_string()).unwrap();
    shell(dir, "mkdir -p s3; command -v weed || { echo 'install SeaweedFS' >&2; exit 1; }");
    let address = world.lab().member("c1").unwrap().api_address().ip();
    let arguments = format!(
        "server -dir=s3 -ip=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=50 -s3 -s3.config=s3.json -s3.ip.bind={address}"
    );
    let mut command = Command::from(world.lab().command_in("c1", "env").unwrap());
    command.arg("-C").arg(dir).arg("weed").args(arguments.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
    let (server, url) = (command.kill_on_drop(true).spawn().unwrap(), format!("http://{address}:8333/backups"));

    wait_until("the bucket takes objects", TIMEOUT, async || {
        let run =
            |rest: String| world.lab().exec_in("c1", &format!("{CURL} -X PUT {rest}").split(' ').collect::<Vec<_>>());
        // The second server has the bucket already. An upload would create one that cannot be locked.
        if let Err(error) = run(format!("-H x-amz-bucket-object-lock-enabled:true {url}"))
            && !error.to_string().contains("error: 409")
        {
            return Err(error.to_string());
        }
        // A new server stalls one of its first uploads for many seconds.
        run(format!("-H content-type:text/plain -d ready {url}/ready[1-50]")).map_err(|error| error.to_string())
    })
    .await;
    (server, format!("{url}/berth"))
}

/// Creates the encrypted pools `vault` and `bucket`.
async fn create_pools(world: &World, dir: &Path, url: &str, options: [&str; 2]) {
    let dir = dir.display();
    for line in [
        format!("secret create key --file {dir}/key"),
        format!("secret create s3 --file {dir}/s3-keys"),
        format!("pool create vault --kind backup-directory --path {dir}/vault --key-secret key {}", options[0]),
        format!("pool create bucket --kind s3 --url {url} --secret s3 --key-secret key {}", options[1]),
    ] {
        berth(world, line.trim_end()).await;
    }
}

async fn identity(world: &World, name: &str) -> Value {
    let mut vm = berth_json(world, &format!("vm show {name}")).await;
    // Another cluster would derive another UUID, so a restore there writes the old one into the spec.
    let machine_uuid = vm["status"]["machineUuid"].as_str().unwrap().to_owned();
    vm["spec"]["guest"]["identity"]["uuid"] = json!(machine_uuid);
    let text = berth(world, &format!("vm show {name}")).await;
    // How an address was learned depends on the moment.
    let addresses: Vec<_> =
        text.lines().filter(|line| line.starts_with("Address")).map(|line| line.split('(').next()).collect();
    assert!(!addresses.is_empty(), "{text}");
    json!([vm["metadata"]["uid"], vm["metadata"]["labels"], vm["spec"], addresses])
}

/// Waits until each VM has a verified backup, and returns their names.
async fn verified_backups(world: &World) -> Vec<String> {
    wait_until("each VM has a verified backup", TIMEOUT, async || {
        let status = berth_json(world, "backup status").await;
        let latest = |vm: &Value| vm["verifiedAt"].as_str().and_then(|_| vm["latest"].as_str()).map(str::to_owned);
        status["items"].as_array().unwrap().iter().map(latest).collect::<Option<_>>().ok_or_else(|| status.to_string())
    })
    .await
    .0
}

#[tokio::test(flavor = "multi_thread")]
async fn another_cluster_runs_the_same_vms() {
    let outside = tempfile::tempdir().unwrap();
    let dir = outside.path();
    shell(dir, "mkdir vault; echo access:secret >s3-keys; printf '#cloud-config\\n# hunter2\\n' >user-data");
    shell(dir, "for file in key wrong; do od -An -N32 -tx1 /dev/urandom >$file; done");
    // Each VM has the name of its pool, and a volume of that name.
    let (names, mut before) = (["bucket", "vault"], Vec::new());
    let backups = {
        let world = &World::up(1).await;
        world.add_tiny_image().await;
        let (mut server, url) = start_s3(world, dir).await;
        create_pools(world, dir, &url, ["", ""]).await;
        berth(world, "network create lan").await;
        for name in names {
            berth(world, &format!("volume create {name} --size 16MiB")).await;
            let options =
                format!("--volume {name} --label to={name} --network lan --user-data {}/user-data", dir.display());
            create_vm(world, name, &options).await;
            before.push((Guest::log_in(world, name).await.write_random(name).await, identity(world, name).await));
            berth(
                world,
                &format!("backup schedule create nightly --pool {name} -l to={name} --verify-every 7d --cluster-state"),
            )
            .await;
        }
        let backups = verified_backups(world).await;
        assert!(try_berth(world, "secret delete key").await.err.contains("is the key of pool"));
        std::fs::write(dir.join("key"), berth(world, "pool key vault").await).unwrap();
        server.kill().await.unwrap();
        backups
    };
    shell(dir, "! grep -r hunter2 vault s3");

    let world = &World::up(1).await;
    let (_server, url) = start_s3(world, dir).await;
    let offline = |key: &str| format!("{url} --s3-keys {0}/s3-keys --key-file {0}/{key}", dir.display());
    assert_refused(world, &format!("backup inspect {}", offline("wrong")), "BE-6040", "wrong key").await;
    berth(world, &format!("backup extract {} {} {}/disk --volume bucket", offline("key"), backups[0], dir.display()))
        .await;
    assert_eq!(shell(dir, "head -c 2M disk | md5sum").trim(), before[0].0);

    create_pools(world, dir, &url, ["--read-only", "--take-over"]).await;
    for ((name, backup), before) in names.into_iter().zip(&backups).zip(before).rev() {
        berth(world, &format!("backup restore {backup}")).await;
        wait_for_output(world, &format!("vm show {name} -o json"), r#""phase": "Running""#).await;
        let guest = Guest::log_in(world, name).await;
        assert_eq!((guest.checksum(name).await, identity(world, name).await), before);
        guest.run("grep -q hunter2 /dev/$(grep -l seed /sys/block/vd*/serial | cut -d/ -f4)").await;
    }
    berth(world, "backup create next --vm bucket").await;
    berth(world, &format!("backup delete {}", backups[0])).await;
    wait_until_no_job_runs(world).await;
    berth(world, "backup verify next").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vm_of_lost_host_comes_back() {
    let world = &World::up_with_liveness_percent(2, 25).await;
    world.add_tiny_image().await;
    for pool in ["near", "far"] {
        create_shared_pool(world, pool, "backup-directory").await;
    }
    berth(world, "volume create data --size 16MiB").await;
    create_vm(world, "web", "--volume data").await;
    let guest = Guest::log_in(world, "web").await;
    berth(world, "backup create a --vm web --pool near").await;
    let checksum = guest.write_random("data").await;
    berth(world, "backup create b --vm web --pool far").await;
    assert!(!berth(world, "backup create c --vm web --pool near").await.contains("full-copy"));
    assert!(berth(world, "backup create d --vm web --pool far --full").await.contains("a full backup was requested"));
    let before = identity(world, "web").await;

    let host = berth_json(world, "vm show web").await["status"]["host"].as_str().unwrap().to_owned();
    world.lab().power_off(&host).unwrap();
    wait_for_output(world, &format!("host show {host} -o json"), r#""liveness": "Lost""#).await;
    berth(world, &format!("host confirm-dead {host} --yes-i-am-sure {host}")).await;
    for lines in [&["backup restore c"][..], &["vm delete web --yes", "backup restore a --keep-volumes"]] {
        for line in lines {
            berth(world, line).await;
        }
        wait_for_output(world, "vm show web -o json", r#""phase": "Running""#).await;
        assert_eq!(Guest::log_in(world, "web").await.checksum("data").await, checksum);
        assert_eq!(identity(world, "web").await, before);
    }
    // The host removes its old disks, which had the same UIDs, and nothing else.
    world.lab().power_on(&host).unwrap();
    wait_until_no_job_runs(world).await;
    assert_eq!(guest.checksum("data").await, checksum);
    berth(world, "backup create e --vm web --pool near").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_survives_kill() {
    let world = &World::up(1).await;
    world.add_idle_image().await;
    let vault = create_shared_pool(world, "vault", "backup-directory").await;
    create_vm(world, "web", "").await;
    berth(world, "backup schedule create often --all-vms --every 1m --verify-every 1d").await;
    let first = verified_backups(world).await.remove(0);
    // So many chunks that no backup needs make the removal last for seconds.
    shell(&vault, "cd series/*/chunks; mkdir -p 00; cd 00; seq -f %064g 50000 | xargs touch");
    let garbage = || shell(&vault, "find . -name '00000000*' 2>/dev/null | wc -l").trim().parse::<u32>().unwrap();
    berth(world, "backup schedule update often --keep-last 1").await;
    let leader = world.leader().await;
    wait_until("the removal has begun", TIMEOUT, async || if garbage() < 50_000 { Ok(()) } else { Err(String::new()) })
        .await;
    for process in ["h1", &leader] {
        world.kill9(process);
    }
    assert!(garbage() > 0, "the removal was over before the kill");
    for process in ["h1", &leader] {
        world.start(process);
    }
    berth(world, "backup schedule delete often").await;
    wait_until(
        "the removal has ended",
        TIMEOUT,
        async || if garbage() == 0 { Ok(()) } else { Err(garbage().to_string()) },
    )
    .await;
    wait_until_no_job_runs(world).await;
    let left = backup_names(world).await;
    assert!(!left.is_empty() && !left.contains(&first), "{left:?}");
    for backup in left {
        berth(world, &format!("backup verify {backup}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_state_finds_later_backups() {
    let world = &World::up(1).await;
    world.add_idle_image().await;
    let vault = create_shared_pool(world, "vault", "backup-directory").await;
    create_vm(world, "web", "").await;
    berth(world, "backup create earlier --vm web").await;
    berth(world, "backup schedule create state --cluster-state").await;
    wait_for_output(world, "backup schedule list -o json", "stateSavedAt").await;
    let stored = berth_json(world, &format!("backup inspect {}", vault.display())).await;
    berth(world, "backup create later --vm web").await;
    berth(world, "backup delete earlier").await;
    wait_until_no_job_runs(world).await;

    let (state, file) = (stored["items"][1]["id"].as_str().unwrap(), world.lab().state_dir().join("state"));
    berth(world, &format!("backup extract {} {state} {}", vault.display(), file.display())).await;
    restore_cluster(world, &file).await;
    wait_for_output(world, "backup list", "later").await;
    assert_eq!(phases(world).await, ["Damaged", "Ready"]);
    berth(world, "backup verify later").await;

    assert!(try_berth(world, "backup delete later").await.err.contains("its original may still use it"));
    berth(world, "pool update vault --take-over").await;

    // What a cluster that was restored later, and told to take over, leaves in the pool.
    shell(&vault, "mkdir -p eras; echo 99999999999 > eras/$(cat berth-backup-pool)");
    wait_for_output(world, "pool show vault", "a restored copy of this cluster").await;
    berth(world, "pool update vault --take-over").await;
    berth(world, "backup create again --vm web").await;
    assert!(berth(world, "backup schedule list").await.contains("state"));
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_in_a_bucket_with_versions_frees_space_or_says_why_not() {
    let world = &World::up(1).await;
    let dir = world.lab().state_dir();
    shell(dir, "mkdir vault; echo access:secret >s3-keys; od -An -N32 -tx1 /dev/urandom >key");
    let (_server, url) = start_s3(world, dir).await;
    let bucket = url.trim_end_matches("/berth");
    let curl =
        |rest: &str| world.lab().exec_in("c1", &format!("{CURL} {rest}").split(' ').collect::<Vec<_>>()).unwrap();
    let wait_for_versions = async |part: &str, are_wanted: bool| {
        wait_until("the bucket follows", TIMEOUT, async || {
            let listed = curl(&format!("{bucket}?versions="));
            if listed.contains(part) == are_wanted { Ok(()) } else { Err(listed) }
        })
        .await;
    };
    create_pools(world, dir, &url, ["", "--copy-of vault --keep-deleted 1s"]).await;
    world.add_tiny_image().await;
    create_vm(world, "db", "--label app=shop").await;
    for is_locked in [false, true] {
        if is_locked {
            let rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>";
            let lock = format!(
                "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</ObjectLockConfiguration>"
            );
            curl(&format!("-X PUT -H content-type:text/xml -d {lock} {bucket}?object-lock="));
        }
        berth(world, "backup create nightly --vm db").await;
        wait_for_versions("/descriptions/", true).await;
        berth(world, "backup delete nightly").await;
        wait_until_no_job_runs(world).await;
        // One pass notes the deletion, and a later one follows it. New settings start that at once.
        let complete_at = async || berth_json(world, "pool show bucket").await["status"]["copyCompleteAt"].take();
        for limit in ["4GiB", "3GiB", "2GiB"] {
            let before = complete_at().await;
            berth(world, &format!("pool update bucket --bandwidth {limit}")).await;
            wait_until("a pass ends", TIMEOUT, async || {
                if complete_at().await == before { Err(before.to_string()) } else { Ok(()) }
            })
            .await;
        }
        wait_for_versions("berth/series/", is_locked).await;
        assert!(!curl(&format!("{bucket}?list-type=2")).contains("/chunks/"), "a hidden object is back");
    }
    // A new daemon asks the bucket at once.
    world.stop("h1");
    world.start("h1");
    wait_for_output(world, "pool show bucket", "keeps versions of what is deleted").await;
}
