//! A VM with an overlay on an image and a blank volume, and plain copies of what they must contain.
//!
//! The monitor of its QEMU writes in place of a guest, so every byte is known.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use berth_integration::{World, idle_image, wait_until};
use berth_rng::Rng;

use crate::DOMAIN_CHANGE_TIMEOUT;
use crate::storage::{berth, berth_json, shell, wait_until_no_job_runs};

pub(super) const DISKS: [&str; 2] = ["vm/db", "data"];
const SIZE: usize = 8 << 20;

pub(super) type Content = [Vec<u8>; 2];

pub(super) struct Subject<'a> {
    pub(super) world: &'a World,
    pub(super) content: RefCell<Content>,
    /// Of snapshots and backups, by name.
    pub(super) copies: RefCell<BTreeMap<String, Content>>,
    rng: RefCell<Rng>,
    domain: String,
    /// The names of the disks in QEMU.
    devices: [String; 2],
}

impl<'a> Subject<'a> {
    /// `class` is that of the volume.
    pub(super) async fn create(world: &'a World, class: &str, seed: u64) -> Self {
        let path = world.lab().state_dir().join("image.raw");
        shell(world.lab().state_dir(), &format!("qemu-img convert {} image.raw", idle_image().path.display()));
        let mut image = fs::read(&path).unwrap();
        image.truncate(512);
        image.resize(SIZE / 2, 7);
        fs::write(&path, &image).unwrap();
        berth(world, &format!("image create patterned --file {}", path.display())).await;
        berth(world, &format!("volume create data --size {SIZE} --class {class}")).await;
        berth(world, &format!("vm create db --image patterned --cpus 1 --memory 64MiB --performance standard --disk-size {SIZE} --volume data")).await;
        let uid = async |line| berth_json(world, line).await["metadata"]["uid"].as_str().unwrap().to_owned();
        image.resize(SIZE, 0);
        Self {
            world,
            content: RefCell::new([image, vec![0; SIZE]]),
            copies: RefCell::default(),
            rng: RefCell::new(Rng::new(seed)),
            domain: format!("berth-{}", uid("vm show db").await),
            devices: ["virtio-disk0".into(), format!("ua-vol-{}", uid("volume show data").await)],
        }
    }

    pub(super) async fn host(&self) -> String {
        berth_json(self.world, "vm show db").await["status"]["host"].as_str().unwrap().to_owned()
    }

    /// The state of its domain, such as `running`; empty if there is none.
    pub(super) fn state_on(&self, host: &str) -> String {
        self.world.lab().exec_in(host, &["virsh", "domstate", &self.domain]).unwrap_or_default().trim().to_owned()
    }

    pub(super) fn kill_qemu(&self, host: &str) -> bool {
        let script = format!("kill -9 $(cat /run/libvirt/qemu/{}.pid)", self.domain);
        self.world.lab().exec_in(host, &["sh", "-c", &script]).is_ok()
    }

    /// Changes random parts of both disks, but not the boot sector.
    pub(super) fn scribble(&self, host: &str) {
        let mut rng = self.rng.borrow_mut();
        let mut draw = |disk: usize| {
            let sectors = self.content.borrow()[disk].len() / 512;
            let first = 1 + rng.index(sectors - 1);
            let count = 1 + rng.index((sectors - first).min(2000));
            (
                disk,
                first * 512..(first + count) * 512,
                if rng.chance(25) { 0 } else { rng.within(1..256).try_into().unwrap() },
            )
        };
        self.write(host, &[draw(0), draw(0), draw(1), draw(1)]);
    }

    /// Fills ranges of disks with a byte. Zeros are discarded.
    pub(super) fn write(&self, host: &str, writes: &[(usize, std::ops::Range<usize>, u8)]) {
        let mut commands = Vec::new();
        for (disk, range, byte) in writes {
            let pattern = if *byte == 0 { "-z -u".into() } else { format!("-P {byte}") };
            for request in [format!("write {pattern} {} {}", range.start, range.len()), "flush".into()] {
                let device = format!("/machine/peripheral/{}/virtio-backend", self.devices[*disk]);
                commands
                    .push(format!("qemu-monitor-command {} --hmp 'qemu-io -d {device} \"{request}\"'", self.domain));
            }
            println!("disk {disk} gets {byte} at {range:?}");
            self.content.borrow_mut()[*disk][range.clone()].fill(*byte);
        }
        assert_eq!(self.world.host(host).virsh(&[&commands.join("; ")]).trim(), "");
    }

    pub(super) async fn grow(&self, disk: usize, more: usize) {
        let host = self.host().await;
        let size = self.content.borrow()[disk].len() + more;
        berth(self.world, &format!("volume resize {} {size}", DISKS[disk])).await;
        self.content.borrow_mut()[disk].resize(size, 0);
        wait_until("the guest has the larger disk", DOMAIN_CHANGE_TIMEOUT, async || {
            let info = self.world.host(&host).virsh(&["domstats", "--block", &self.domain]);
            if info.contains(&format!("capacity={size}\n")) { Ok(()) } else { Err(info) }
        })
        .await;
    }

    /// Runs a command that creates a snapshot or a backup with this name, and returns its output.
    pub(super) async fn save(&self, kind: &str, name: &str, options: &str) -> String {
        let output = berth(self.world, &format!("{kind} create {name} --vm db --freeze 0{options}")).await;
        self.copies.borrow_mut().insert(name.into(), self.content.borrow().clone());
        output
    }

    pub(super) async fn compare(&self, name: &str) {
        let dir = self.world.lab().state_dir();
        for (disk, label) in DISKS.iter().enumerate() {
            berth(self.world, &format!("snapshot export {name} {}/export --volume {label} --force", dir.display()))
                .await;
            shell(dir, "qemu-img convert -f qcow2 export raw");
            let (found, expected) = (fs::read(dir.join("raw")).unwrap(), &self.copies.borrow()[name][disk]);
            let difference = || found.iter().zip(expected).enumerate().find(|(_, (found, expected))| found != expected);
            assert!(
                found == *expected,
                "{label} of {name} has {} bytes, and differs at {:?}",
                found.len(),
                difference()
            );
        }
    }

    /// Its data must have been right until now.
    pub(super) async fn delete(&self, name: &str) {
        self.compare(name).await;
        self.copies.borrow_mut().remove(name);
        berth(self.world, &format!("snapshot delete {name} --yes")).await;
    }

    /// Compares and deletes everything, and checks that these directories and the built-in pools keep no data.
    pub(super) async fn end(&self, pools: &[PathBuf]) {
        self.save("snapshot", "last", "").await;
        let names: Vec<_> = self.copies.borrow().keys().cloned().collect();
        for name in names {
            self.delete(&name).await;
        }
        let local = self.world.hosts().into_iter().map(|host| self.world.host(&host).path("volumes"));
        let pools: Vec<_> = local.chain(pools.iter().cloned()).collect();
        let find =
            |test: &str| -> String { pools.iter().map(|pool| shell(pool, &format!("find $PWD {test}"))).collect() };
        wait_until_no_job_runs(self.world).await;
        assert_eq!(find("-name '*.qcow2'").lines().count(), DISKS.len(), "{}", find(""));
        self.save("snapshot", "merged", "").await;
        berth(self.world, "vm delete db --yes").await;
        berth(self.world, "volume delete data").await;
        wait_until_no_job_runs(self.world).await;
        self.delete("merged").await;
        wait_until_no_job_runs(self.world).await;
        assert_eq!(find("-regex '.*\\.\\(qcow2\\|layers\\|layered\\|memory\\|json\\|scratch\\|owner\\)'"), "");
    }
}
