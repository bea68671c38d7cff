//! LVM, a SCSI LUN and NFS need kernel modules, so this test boots the image `metal` and runs again inside it.

use std::fs;
use std::path::Path;

use berth_model::storage::*;

use crate::fixture::*;
use crate::libvirt::TestLibvirt;
use crate::live::{prepare_vm, write};
use crate::nfs_clients::check_backups_of_two_clients;
use crate::offline::check_snapshots;
use crate::trust::TestAuthority;

/// The machine runs no udev.
const SET_UP: &str = "
    modprobe --all dm-thin-pool virtio_scsi sd_mod nfsd nfsv4
    timeout 60 sh -c 'until [ -b /dev/sda ]; do sleep 0.1; done'
    echo 'activation { udev_sync=0 udev_rules=0 monitoring=0 } global { thin_check_executable=\"\" }' > /etc/lvm/lvm.conf
    vgcreate group /dev/vdb
    lvcreate --type thin-pool --size 200M --name thin group
    mkdir -p /dev/disk/by-id /srv/export /mnt/nfs /mnt/other /var/lib/swtpm-localca
    ln -sf /dev/sda /dev/disk/by-id/lun
    ln -sf /dev/vda /dev/disk/by-id/root
    mount -t tmpfs tmpfs /srv/export
    mount -t nfsd nfsd /proc/fs/nfsd
    exportfs -o rw,no_root_squash,fsid=0 127.0.0.1:/srv/export
    rpc.mountd -N 3 > /dev/null 2>&1
    rpc.nfsd -N 3 --grace-time 10 --lease-time 10
    mount -t nfs4 127.0.0.1:/ /mnt/nfs
    mount -t nfs4 -o nosharecache 127.0.0.1:/ /mnt/other";

const BOOT: &str = "
    truncate -s 300M lvm
    yes | head -c 32M > lun
    timeout 900 qemu-system-x86_64 -nodefaults -display none -no-reboot -accel tcg -cpu max,la57=off -machine q35 -smp 2 -m 2G \
        -drive if=none,id=root,snapshot=on,file=$image -device virtio-blk-pci,drive=root,bootindex=0 \
        -drive if=none,id=lvm,format=raw,file=lvm -device virtio-blk-pci,drive=lvm \
        -device virtio-scsi-pci,addr=10 -drive if=none,id=lun,format=raw,file=lun -device scsi-hd,drive=lun \
        -virtfs local,path=given,mount_tag=given,security_model=none,readonly=on -serial file:console -serial file:output
    cat output";

fn run_in_machine() {
    let image = std::env::var("BERTH_IMAGE_METAL").unwrap_or_else(|_| shell("../x image metal --json"));
    let image: serde_json::Value = serde_json::from_str(&image).unwrap();
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let given = dir.path().join("given");
    fs::create_dir(&given).unwrap();
    fs::copy(std::env::current_exe().unwrap(), given.join("test")).unwrap();
    fs::write(given.join("run"), "#!/bin/sh\nexec /given/test metal:: --nocapture\n").unwrap();
    let output = shell(&format!("cd '{}'; chmod +x given/run; image={}{BOOT}", dir.path().display(), image["path"]));
    assert!(output.contains("1 passed") && output.contains("run ended with 0"), "{output}");
}

#[tokio::test]
async fn lvm_lun_and_nfs_hold_disks() {
    if !Path::new("/given/run").exists() {
        return run_in_machine();
    }
    shell(SET_UP);
    check_backups_of_two_clients(["/mnt/nfs", "/mnt/other"].map(Path::new));
    let (libvirt, _libvirtd) = TestLibvirt::with_libvirtd();
    let host = Host::new(&TestAuthority::new(), "h1", &libvirt.uri);
    let image = host.import().await;
    let thin = host.add_pool(PoolKind::LvmThin { volume_group: "group".into(), thin_pool: "thin".into() });
    check_snapshots(&host, &thin, image, CopyMethod::Reflink).await;
    let nfs = host.add_pool(PoolKind::SharedDirectory { path: "/mnt/nfs".into() });
    check_snapshots(&host, &nfs, image, CopyMethod::FullCopy).await;

    let luns = host.add_pool(PoolKind::Block { devices: vec!["lun".into(), "root".into()] });
    let state = host.pools().open(&luns).unwrap().state().unwrap();
    assert!(
        matches!(&state, PoolOnHost::Ready { devices, .. } if devices.len() == 1 && devices[0].0 == "lun"),
        "{state:?}"
    );
    host.io(&host.fill(new_disk(&luns, Some(image))).await, &["read -P 7 1M 1M", "read -P 0 2M 30M"]);

    let (volume, moved, snapshot) =
        (host.fill(new_disk(&nfs, Some(image))).await, new_disk(&thin, None), new_disk(&thin, None));
    let mut vm = prepare_vm(libvirt, "metal", &host, &volume);
    vm.start();
    write(&vm, "-P 1 2M 1M");
    host.copy(Some(vm.uid()), CopyMode::Move, copy(&volume, &moved)).await.unwrap();
    write(&vm, "-P 2 3M 1M");
    assert_eq!(host.copy(Some(vm.uid()), POINT_IN_TIME, copy(&moved, &snapshot)).await, Ok(CopyMethod::Reflink));
    host.io(&snapshot, &["read -P 7 1M 1M", "read -P 1 2M 1M", "read -P 2 3M 1M"]);
    vm.backend.force_off(vm.uid()).unwrap();
    (vm.files.disk, vm.files.disk_kind, vm.files.base_image) =
        (host.path(&moved), berth_libvirt::DiskKind::RawDevice, None);
    vm.start();
}
