//! Snapshots as layers, compared with plain copies.

mod history;
mod subject;

use berth_integration::World;

use self::subject::Subject;
use super::guest::Guest;
use super::{assert_refused, berth, create_vm, wait_for_output, wait_until_no_job_runs};

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_read_as_plain_copies() {
    history::run(None, 0).await;
}

mod soak {
    use super::super::{ceph, create_shared_pool};
    use super::history::{Victim, run};
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn layers_survive_daemon_crash_at_every_step() {
        run(Some(Victim::Daemon), 40).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn layers_survive_leader_crash_at_every_step() {
        run(Some(Victim::Leader), 40).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn layers_survive_qemu_crash_at_every_step() {
        run(Some(Victim::Qemu), 40).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sixteenth_snapshot_is_a_copy() {
        let world = &World::up(2).await;
        let subject = Subject::create(world, "local", 1).await;
        for number in 1..=16 {
            subject.scribble(&subject.host().await);
            let output = subject.save("snapshot", &format!("s{number}"), "").await;
            assert_eq!(output.contains("full-copy"), number == 16, "{output}");
        }
        berth(world, "vm migrate db").await;
        berth(world, "vm restart db").await;
        assert!(!berth(world, "vm show db").await.contains("QEMU has no disk"));
        subject.end(&[]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn merge_waits_while_its_pool_is_full() {
        let world = &World::up(1).await;
        let dir = world.host("h1").path("");
        let on_host = |script: &str| {
            world.lab().exec_in("h1", &["sh", "-ec", &format!("cd {}; {script}", dir.display())]).unwrap()
        };
        on_host("truncate -s 700M small.img; mkfs.ext4 -q -m 0 small.img; mkdir small; mount -o loop small.img small");
        berth(world, &format!("pool create small --kind directory --path {}", dir.join("small").display())).await;
        let subject = Subject::create(world, "small", 1).await;
        subject.grow(1, 232 << 20).await;
        // No layer overwrites another, so only the merge itself shows how much space it needs.
        for (number, name) in [(0, "first"), (1, "second"), (2, "")] {
            subject.write("h1", &[(1, number * (80 << 20)..(number + 1) * (80 << 20), [1, 2, 3][number])]);
            if !name.is_empty() {
                subject.save("snapshot", name, "").await;
            }
        }
        for (failures, name) in [(1, "first"), (2, "second")] {
            on_host("sync -f small; fallocate -l $(($(df --output=avail small | tail -n 1) - 40000))K small/ballast");
            let before = berth(world, "job list").await.matches("Failed").count();
            subject.delete(name).await;
            berth_integration::wait_until(
                &format!("merge {failures} has failed"),
                crate::DOMAIN_CHANGE_TIMEOUT,
                async || {
                    let jobs = berth(world, "job list").await;
                    if jobs.matches("Failed").count() > before { Ok(()) } else { Err(jobs) }
                },
            )
            .await;
            on_host("rm small/ballast");
            subject.scribble("h1");
            wait_until_no_job_runs(world).await;
        }
        assert_eq!(on_host("find small -name '*.qcow2' | wc -l").trim(), "1");
        berth(world, "volume move data --class local").await;
        subject.end(&[]).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn guest_continues_from_its_saved_memory() {
        let world = &World::up(2).await;
        world.add_tiny_image().await;
        berth(world, "volume create data --size 16MiB").await;
        berth(world, "vm create db --image tiny --cpus 1 --memory 128MiB --performance standard --volume data").await;
        let db = Guest::log_in(world, "db").await;
        let checksum = db.write_random("data").await;
        db.run("word=before").await;
        berth(world, "snapshot create awake --vm db --with-memory").await;
        for journey in ["vm show db", "vm migrate db"] {
            db.write_random("data").await;
            db.run("word=after").await;
            for line in [journey, "vm stop db --force", "snapshot restore awake --yes", "vm start db"] {
                berth(world, line).await;
            }
            assert_eq!((db.run("echo $word").await.as_str(), &db.checksum("data").await), ("before", &checksum));
        }
        berth(world, "volume resize vm/db 256MiB").await;
        db.run("until [ $(cat /sys/block/vda/size) = 524288 ]; do usleep 50000; done").await;

        // Another VM has had one of the disks, so the memory no longer fits it.
        for line in ["vm stop db --force", "snapshot restore awake --yes", "vm disk detach db data"] {
            berth(world, line).await;
        }
        assert_refused(world, "snapshot restore awake --yes", "BE-2032", "other disks").await;
        let host = crate::storage::berth_json(world, "vm show db").await["status"]["host"].as_str().unwrap().to_owned();
        berth(world, &format!("{} --volume data", create_vm("other", &host))).await;
        for line in ["vm stop other --force", "vm delete other --yes", "vm disk attach db data", "vm start db"] {
            berth(world, line).await;
        }
        wait_for_output(world, "vm show db", "a disk was used").await;
    }

    /// Also with discards, which leave no object behind in Ceph.
    #[tokio::test(flavor = "multi_thread")]
    async fn backups_stay_incremental_over_restart_and_migration() {
        let world = &World::up(2).await;
        let ceph = ceph::create_pool(world).await;
        berth(world, "storageclass create shared --pool shared --default").await;
        create_shared_pool(world, "vault", "backup-directory").await;
        let subject = Subject::create(world, "shared", 1).await;
        for class in ["shared", "local"] {
            berth(world, &format!("volume move data --class {class}")).await;
            subject.save("backup", class, "").await;
            for verb in ["migrate", "stop --force", "start", "restart --force"] {
                let (host, name) = (subject.host().await, format!("{class}-{verb:.4}"));
                if verb != "start" {
                    subject.scribble(&host);
                    subject.write(&host, &[(0, 4 << 20..8 << 20, u8::from(verb == "stop --force"))]);
                }
                berth(world, &format!("vm {verb} db")).await;
                let output = subject.save("backup", &name, "").await;
                assert!(output.contains("incremental") && !output.contains("full-copy"), "{output}");
                subject.compare(&name).await;
            }
        }
        let images = ceph.run("rbd ls --long vms").unwrap();
        assert_eq!(images.matches("@backup-").count(), 2, "{images}");
    }
}
