//! A shell on the console of the guest `tiny`.

use std::sync::atomic::{AtomicU32, Ordering};

use berth_integration::World;
use tokio::io::AsyncWriteExt as _;

use super::berth_json;
use crate::{BOOT_TIMEOUT, wait_until_booted};

pub(crate) struct Guest<'a> {
    world: &'a World,
    name: &'a str,
}

impl<'a> Guest<'a> {
    pub(crate) async fn log_in(world: &'a World, name: &'a str) -> Self {
        wait_until_booted(world, name).await;
        let guest = Self { world, name };
        guest.type_until("root", "~# ").await;
        // Messages of the kernel would mix with the output.
        guest.run("dmesg -n 1").await;
        guest
    }

    /// Runs commands that must succeed, and returns their output.
    pub(crate) async fn run(&self, commands: &str) -> String {
        static NEXT_NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        // The quotes keep the echo of the input from matching.
        let line = format!("echo begin''{number}:; {commands}; echo \"status $? end\"{number}:");
        let output = self.type_until(&line, &format!("end{number}:")).await;
        let result =
            output.split_once(&format!("begin{number}:")).and_then(|(_, rest)| rest.split_once("status 0 end"));
        result.unwrap_or_else(|| panic!("{commands}: {output}")).0.trim().to_owned()
    }

    /// The device of an attached volume; waits until the guest has found it.
    pub(crate) async fn device(&self, volume: &str) -> String {
        let volume = berth_json(self.world, &format!("volume show {volume}")).await;
        let uid = volume["metadata"]["uid"].as_str().unwrap();
        let path = self.run(&format!("until grep -ls {uid} /sys/block/vd*/serial; do usleep 50000; done")).await;
        format!("/dev/{}", path.split('/').nth(3).unwrap())
    }

    /// Writes 2 MiB of random data to the start of a volume, and returns their checksum.
    pub(crate) async fn write_random(&self, volume: &str) -> String {
        let device = self.device(volume).await;
        let write = format!("dd if=/tmp/data of={device} bs=1M conv=fsync 2>/dev/null");
        self.run(&format!("dd if=/dev/urandom of=/tmp/data bs=1M count=2 2>/dev/null; {write} && md5sum </tmp/data"))
            .await
    }

    /// Overwrites the start of a volume with this many copies of the last random data.
    pub(crate) async fn write_copies(&self, volume: &str, count: u32) {
        let write = format!("dd if=/tmp/data of={} bs=2M seek=$n conv=fsync 2>/dev/null", self.device(volume).await);
        self.run(&format!("n=0; while [ $n -lt {count} ] && {write}; do n=$((n+1)); done; [ $n = {count} ]")).await;
    }

    /// The checksum of the first 2 MiB of a volume, read from the disk.
    pub(crate) async fn checksum(&self, volume: &str) -> String {
        let device = self.device(volume).await;
        self.run(&format!("echo 3 >/proc/sys/vm/drop_caches; dd if={device} bs=1M count=2 2>/dev/null | md5sum")).await
    }

    async fn type_until(&self, line: &str, text: &str) -> String {
        let timeout = format!("{}s", BOOT_TIMEOUT.as_secs());
        let arguments = ["vm", "console", self.name, "--input", "-", "--until", text, "--timeout", &timeout];
        let mut console = self.world.cli().start(&arguments);
        console.stdin.take().unwrap().write_all(format!("{line}\n").as_bytes()).await.unwrap();
        let output = console.wait_with_output().await.unwrap();
        let text = String::from_utf8_lossy(&output.stdout).replace('\r', "");
        assert!(output.status.success(), "{line}: {text}");
        text
    }
}
