//! The cases that need libguestfs or minutes: `./x soak backups`.

use std::time::Instant;

use super::super::shell;
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn filling_survives_every_crash() {
    let world = &World::up_with_liveness_percent(2, 25).await;
    world.add_tiny_image().await;
    let brake = Brake::new(world);
    brake.during(Box::pin(fill_with_crashes(world, &brake))).await;
}

async fn fill_with_crashes(world: &World, brake: &Brake<'_>) {
    let vault = create_shared_pool(world, "vault", "backup-directory").await;
    let shared = create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, "volume create data --size 100GiB --class shared").await;
    let started = Instant::now();
    berth(world, &format!("vm create db {SMALL_VM} --volume data --class shared")).await;
    let (db, usual) = (Guest::log_in(world, "db").await, started.elapsed());
    let mut expected = db.write_random("data").await;
    for line in ["backup create nightly --vm db", "vm delete db", "volume delete data"] {
        berth(world, line).await;
    }
    let started = Instant::now();
    berth(world, "backup restore nightly --instant").await;
    wait_for_output(world, "vm list", "Running").await;
    Guest::log_in(world, "db").await;
    println!(
        "figure: from the command to a login: {usual:.1?} for a new VM, {:.1?} from its backup",
        started.elapsed()
    );

    let mut check_and_write = async |has_booted: bool| {
        if has_booted {
            wait_for_output(world, "vm list", "Running").await;
            Guest::log_in(world, "db").await;
        }
        assert_eq!(db.checksum("data").await, expected);
        db.run(&format!("dd if=/dev/urandom of={} seek=9 count=1 conv=fsync 2>/dev/null", db.device("data").await))
            .await;
        expected = db.checksum("data").await;
    };
    let vm = berth_json(world, "vm show db").await;
    let first = vm["status"]["host"].as_str().unwrap();
    let on_host = |host, script: &str| world.lab().exec_in(host, &["sh", "-ec", script]).unwrap();
    let readers = "ss -xlp | sed -n 's/.*tunnelmigrate.*pid=\\([0-9]*\\).*/\\1/p'";
    brake.go_to(first, "stream: starting").await;
    let before = on_host(first, readers);
    brake.restart_daemon(first);
    brake.go_to(first, "stream: starting").await;
    assert_eq!((before.lines().count(), &on_host(first, readers)), (2, &before), "the readers outlive the daemon");
    on_host(first, &format!("kill -9 $({readers})"));
    brake.restart_daemon(first);
    brake.go_to(first, "stream: starting").await;
    check_and_write(false).await;

    let second = if first == "h1" { "h2" } else { "h1" };
    world.lab().power_off(first).unwrap();
    wait_for_output(world, "host list", "Lost").await;
    berth(world, &format!("host confirm-dead {first} --yes-i-am-sure {first}")).await;
    check_and_write(true).await;

    for point in ["stream: copied", "stream: recorded"] {
        brake.go_to(second, point).await;
        on_host(second, "kill -9 $(cat /run/libvirt/qemu/berth-*.pid)");
        berth(world, "vm restart db --force").await;
        check_and_write(true).await;
    }
    brake.restart_daemon(second);
    wait_until_no_job_runs(world).await;
    fs::remove_dir_all(vault.join("series")).unwrap();
    berth(world, "snapshot create whole --vm db").await;
    berth(world, "vm restart db --force").await;
    check_and_write(true).await;
    assert_eq!((file_names(&shared, ".unfilled").len(), on_host(second, readers).trim()), (0, ""));
    assert!(shell(&shared, "du -sm . | cut -f 1").trim().parse::<u32>().unwrap() < 200);
}

/// Each file system gets the same tree. XFS is in LVM.
const CREATE_DISK: &str = r#"
mkdir -p tree/Docs; head -c 3M /dev/urandom >tree/Docs/big; : >tree/Docs/empty; echo odd >'tree/Docs/a"b|$(c)ü'
tar -C tree -cf tree.tar .
LIBGUESTFS_BACKEND_SETTINGS=force_tcg guestfish <<END
disk-create disk.qcow2 qcow2 600M
add disk.qcow2
run
part-init /dev/sda gpt
part-add /dev/sda p 2048 100000
part-add /dev/sda p 102400 200000
part-add /dev/sda p 204800 -2048
pvcreate /dev/sda3
vgcreate vg /dev/sda3
lvcreate home vg 400
$(for pair in 'ntfs /dev/sda2' 'xfs /dev/vg/home' 'ext4 /dev/sda1'; do
    printf 'umount-all\nmkfs %s\nmount %s /\ntar-in tree.tar /\n' "$pair" "${pair#* }"
done)
ln-s /Docs /etc
mkfifo 0600 /pipe
END
"#;

#[tokio::test(flavor = "multi_thread")]
async fn files_come_from_ext4_xfs_and_ntfs() {
    let world = &World::up(1).await;
    let dir = world.lab().state_dir();
    shell(dir, CREATE_DISK);
    create_shared_pool(world, "vault", "backup-directory").await;
    create_shared_pool(world, "shared", "shared-directory").await;
    berth(world, &format!("image create files --file {}/disk.qcow2", dir.display())).await;
    berth(world, "volume create data --image files --class shared").await;
    berth(world, "backup create nightly --volume data").await;

    let started = Instant::now();
    let listed = berth(world, "backup files nightly").await;
    println!("figure: the disks were open after {:.0?}", started.elapsed());
    assert!(["sda1", "ext4", "sda2", "ntfs", "vg-home", "xfs"].iter().all(|word| listed.contains(word)), "{listed}");
    let download = |path: &str| format!("backup download nightly {path} {}/out --force", dir.display());
    for directory in ["/sda1/Docs", "/sda2/docs", "/vg-home/Docs", "/etc"] {
        let files = berth_json(world, &format!("backup files nightly {directory}")).await["items"].take();
        assert_eq!((files.as_array().unwrap().len(), &files[1]["sizeBytes"]), (3, &(3 << 20).into()), "{files}");
        for name in files.as_array().unwrap().iter().map(|file| file["name"].as_str().unwrap()) {
            berth(world, &download(&format!("{directory}/{name}"))).await;
            shell(dir, &format!("cmp out 'tree/Docs/{name}'"));
        }
        berth(world, &download(directory)).await;
        shell(dir, "rm -rf unpacked; mkdir unpacked; tar -C unpacked -xf out; diff -r unpacked tree/Docs");
    }
    for (path, reason) in [
        ("/Docs", "several file systems"),
        ("/sda1/../../proc/cmdline", "cannot find"),
        ("/sda1/pipe", "neither a file nor a directory"),
        ("/", "name a file system"),
    ] {
        assert_refused(world, &download(path), "BE-6040", reason).await;
    }
}
