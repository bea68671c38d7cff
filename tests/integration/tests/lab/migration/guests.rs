//! Two guests write to their disks and talk over one TCP connection while they migrate: one with local disks, one with
//! shared ones.

use berth_integration::World;

use super::{SMALL_VM, host_of, migrate, other_host, start_world, wait_until_host_is_empty};
use crate::storage::guest::Guest;
use crate::storage::{berth, berth_json, create_shared_pool, file_names, try_berth};

/// A guest writes the number N as a line into sector N after this one.
const FIRST_SECTOR: u32 = 4096;
/// Prints the number of lines if they count from 0, and fails otherwise.
const COUNT_WITHOUT_GAPS: &str = "awk '$1 != NR - 1 { exit 1 } END { print NR }'";

#[tokio::test(flavor = "multi_thread")]
async fn guests_keep_data_and_connection_there_and_back() {
    travel(1).await;
}

mod soak {
    #[tokio::test(flavor = "multi_thread")]
    async fn guests_migrate_there_and_back_ten_times() {
        super::travel(10).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn busy_guest_stays_or_is_paused_as_its_owner_says() {
        super::migrate_busy_guest().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn busy_disk_outlasts_pauses() {
        super::pause_writing_guest(500).await;
    }
}

async fn migrate_busy_guest() {
    let world = &start_world().await;
    world.add_tiny_image().await;
    berth(world, &format!("vm create busy {SMALL_VM} --auto-converge=false")).await;
    let guest = Guest::log_in(world, "busy").await;
    let overwrite = "dd if=/tmp/data of=/tmp/copy bs=1M conv=notrunc 2>/dev/null";
    guest.run(&format!("dd if=/dev/urandom of=/tmp/data bs=1M count=12; (while :; do {overwrite}; done) & :")).await;
    berth(world, "migration settings --bandwidth 16MiB").await;

    let refused = try_berth(world, "vm migrate busy").await;
    assert!(refused.exit == Some(1) && refused.err.contains("MiB of memory per second"), "{refused:#?}");
    println!(
        "figure: stall recognised after {} ms",
        berth_json(world, "migration show busy").await["status"]["durationMs"]
    );
    berth(world, "vm update busy --on-stall pause").await;
    migrate(world, "busy").await;
    guest.run("cmp /tmp/data /tmp/copy").await;
}

/// QEMU may lose an interrupt at each pause (decision 52).
async fn pause_writing_guest(pauses: u32) {
    let world = &World::up(1).await;
    world.add_tiny_image().await;
    berth(world, "volume create data --size 16MiB").await;
    berth(world, &format!("vm create writer {SMALL_VM}")).await;
    let guest = Guest::log_in(world, "writer").await;
    berth(world, "vm disk attach writer data").await;
    let write = format!("dd if=/dev/zero of={} bs=64k count=200 oflag=direct 2>/dev/null", guest.device("data").await);
    guest.run(&format!("(until [ -e stop ]; do {write}; done; touch stopped) & :")).await;
    for _ in 0..pauses {
        berth(world, "vm pause writer").await;
        berth(world, "vm resume writer").await;
    }
    guest.run("touch stop; until [ -e stopped ]; do usleep 50000; done").await;
    let log = std::fs::read_to_string(world.lab().log_path("h1").unwrap()).unwrap();
    println!("figure: repeated interrupts after {pauses} pauses: {}", log.matches("repeated the interrupts").count());
}

async fn travel(round_trips: u32) {
    let world = &start_world().await;
    world.add_tiny_image().await;
    let pool = create_shared_pool(world, "shared", "shared-directory").await;
    // The policy lets the replies of the client pass only while its host knows the connection.
    berth(world, "network create lan --subnet 10.20.0.0/24").await;
    berth(world, "network policy create echo --network lan --selector app=echo --ingress port:7").await;
    for class in ["local", "shared"] {
        berth(world, &format!("volume create {class}-data --size 16MiB --class {class}")).await;
        berth(world, &format!("vm create {class} {SMALL_VM} --class {class} --network lan --label app=echo")).await;
    }
    let guests = [("local", Guest::log_in(world, "local").await), ("shared", Guest::log_in(world, "shared").await)];
    let mut checksums = Vec::new();
    for (name, guest) in &guests {
        berth(world, &format!("vm disk attach {name} {name}-data")).await;
        let volume = format!("{name}-data");
        checksums.push(guest.write_random(&volume).await);
        let device = guest.device(&volume).await;
        let write = format!("echo $n | dd of={device} seek=$((n+{FIRST_SECTOR})) conv=sync,fsync 2>/dev/null");
        guest.run(&format!("echo {name} >/data/note; sync; {} & :", repeat_until_stopped(&write, "written"))).await;
    }
    let (client, server) = (&guests[0].1, &guests[1].1);
    server.run("nc -l -p 7 -e cat & until netstat -ltn | grep -q ':7 '; do usleep 50000; done").await;
    let address = world.api("c1").vm("shared").await.unwrap().nics.remove(0).address.unwrap().v4;
    let send = repeat_until_stopped("echo $n", "sent");
    client
        .run(&format!("({send}; sleep 999) | nc {address} 7 >echoed & until [ -s echoed ]; do usleep 50000; done"))
        .await;

    // The writes of this guest go on only if its next host notices that.
    lose_interrupt(world, "shared").await;
    for _ in 0..2 * round_trips {
        for (name, _) in &guests {
            let copied = migrate(world, name).await["progress"]["diskTotalBytes"].as_u64().unwrap();
            assert!(*name == "local" || copied == 0, "{copied} bytes of shared disks were copied");
        }
    }
    let drained = host_of(world, "local").await;
    berth(world, &format!("host drain {drained}")).await;
    wait_until_host_is_empty(world, &drained).await;

    for ((name, guest), checksum) in guests.iter().zip(checksums) {
        assert_eq!(host_of(world, name).await, other_host(&drained));
        let written = guest.run("touch stop; until [ -s written ]; do usleep 50000; done; cat written").await;
        let volume = format!("{name}-data");
        assert_eq!(guest.checksum(&volume).await, checksum);
        let read = format!("dd if={} skip={FIRST_SECTOR} count=9999 2>/dev/null", guest.device(&volume).await);
        assert_eq!(guest.run(&format!("{read} | tr -d '\\0' | {COUNT_WITHOUT_GAPS}")).await, written);
        assert_eq!(guest.run("cat /data/note").await, *name);
        println!("figure: records that {name} wrote: {written}");
    }
    let all_echoed = "until [ -s sent ] && [ $(wc -l <echoed) = $(cat sent) ]; do usleep 50000; done";
    println!("figure: lines echoed: {}", client.run(&format!("{all_echoed}; {COUNT_WITHOUT_GAPS} echoed")).await);
    assert_eq!(file_names(&pool, ".qcow2").len(), 2);
    let migrations = berth_json(world, "migration list").await;
    assert!(migrations["items"].as_array().unwrap().iter().all(|ended| ended["status"]["state"] == "Done"));
}

async fn lose_interrupt(world: &World, vm: &str) {
    let uid = crate::uid(&world.api("c1").vm(vm).await.unwrap());
    let script = format!("{}lose_interrupt berth-{uid} ua-vol-", include_str!("../../server/lose-interrupt.sh"));
    world.lab().exec_in(&host_of(world, vm).await, &["bash", "-euc", &script]).unwrap();
}

/// A subshell that runs a command with `$n` from 0 until the file `stop` exists, and then writes their number to a file.
fn repeat_until_stopped(command: &str, count_file: &str) -> String {
    format!("(n=0; until [ -e stop ]; do {command} && n=$((n+1)); usleep 200000; done; echo $n >{count_file})")
}
