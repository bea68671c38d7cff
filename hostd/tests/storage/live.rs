//! Disks of a running QEMU that has a user of its own. Its monitor writes in place of a guest.

use berth_libvirt::{BaseImage, DiskFormat, QemuUser};
use berth_model::storage::*;

use crate::fixture::*;
use crate::libvirt::{TestLibvirt, TestVm};
use crate::trust::TestAuthority;

pub(crate) fn prepare_vm(libvirt: &'static TestLibvirt, name: &str, host: &Host, disk: &DiskLocation) -> TestVm {
    let mut vm = libvirt.prepare_vm(name);
    vm.files.disk = host.path(disk);
    vm.files.base_image =
        disk.file.image.map(|image| BaseImage { path: host.image_path(image), format: DiskFormat::Raw });
    (vm.files.qemu_user, vm.files.vnc_socket) = (Some(QemuUser::for_vm(vm.uid(), 0)), None);
    vm
}

pub(crate) fn write(vm: &TestVm, arguments: &str) {
    let command = format!("qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend \"write {arguments}\"");
    assert_eq!(
        shell(&format!("virsh -c qemu:///system qemu-monitor-command berth-{} --hmp '{command}'", vm.uid())).trim(),
        ""
    );
}

#[tokio::test]
async fn running_guest_is_copied_and_moved() {
    let (libvirt, _libvirtd) = TestLibvirt::with_libvirtd();
    let host = Host::new(&TestAuthority::new(), "h1", &libvirt.uri);
    let (image, xfs, small) = (Some(host.import().await), host.mount("xfs", "400M"), host.mount("ext4", "100M"));
    let volume = host.fill(new_disk(&xfs.pool, image)).await;
    let vm = prepare_vm(libvirt, "live", &host, &volume);
    vm.start();
    let uid = Some(vm.uid());
    for (byte, target, method) in [
        (1, new_disk(&xfs.pool, image), CopyMethod::Reflink),
        (2, new_disk(&small.pool, image), CopyMethod::FullCopy),
        (3, new_disk(&small.pool, None), CopyMethod::FullCopy),
    ] {
        write(&vm, &format!("-P {byte} 2M 1M"));
        assert_eq!(host.copy(uid, POINT_IN_TIME, copy(&volume, &target)).await, Ok(method));
        write(&vm, "-P 9 2M 1M");
        host.io(&target, &["read -P 7 1M 1M", &format!("read -P {byte} 2M 1M")]);
    }

    // QEMU's lock alone keeps others away.
    let mut second = prepare_vm(libvirt, "second", &host, &volume);
    second.files.qemu_user = vm.files.qemu_user;
    let error = second.backend.start(&second.spec, &second.files, &libvirt.capabilities).unwrap_err();
    assert!(error.to_string().contains("lock"), "{error}");
    for work in [Work::Delete(volume.clone()), Work::Export(volume.clone())] {
        let result = host.run(work).await;
        assert!(format!("{result:?}").contains("is in use"), "{result:?}");
    }

    // A target that runs full harms only the move.
    shell(&format!("virsh -c qemu:///system blockresize berth-{} vda 128M", vm.uid()));
    write(&vm, "-P 4 4M 100M");
    let (too_small, target) = (new_disk(&small.pool, image), new_disk(&local(), image));
    let error = host.copy(uid, CopyMode::Move, copy(&volume, &too_small)).await.unwrap_err();
    assert!(error.contains("is full") && !host.path(&too_small).exists(), "{error}");
    host.copy(uid, CopyMode::Move, copy(&volume, &target)).await.unwrap();
    assert_eq!(host.run(Work::Delete(volume)).await, JobResult::Done);
    write(&vm, "-P 5 3M 1M");
    assert!(!vm.backend.live_domain(vm.uid()).unwrap().unwrap().is_paused);
    drop(vm);
    host.io(&target, &["read -P 7 1M 1M", "read -P 9 2M 1M", "read -P 5 3M 1M", "read -P 4 4M 100M"]);
}

#[tokio::test]
async fn backups_are_incremental_until_qemu_crashes() {
    let (libvirt, _libvirtd) = TestLibvirt::with_libvirtd();
    let host = Host::new(&TestAuthority::new(), "h1", &libvirt.uri);
    let (pool, volume) = (host.backup_pool().await, host.fill(new_disk(&local(), Some(host.import().await))).await);
    let (vm, mut parent) = (prepare_vm(libvirt, "backup", &host, &volume), None);
    let mut back_up = async |method, content| {
        let (backup, restored) = (new_disk(&pool, None), new_disk(&local(), None));
        let task = CopyTask { parent: parent.replace(backup.file.id), ..copy(&volume, &backup) };
        assert_eq!(host.copy(Some(vm.uid()), POINT_IN_TIME, task).await, Ok(method), "{content}");
        host.copy(None, POINT_IN_TIME, copy(&backup, &restored)).await.unwrap();
        host.io(&restored, &["read -P 7 1M 1M", content]);
    };
    vm.start();
    write(&vm, "-P 1 8M 1M");
    back_up(CopyMethod::FullCopy, "read -P 1 8M 1M").await;
    write(&vm, "-P 2 8M 1M");
    back_up(CopyMethod::Incremental, "read -P 2 8M 1M").await;
    write(&vm, "-P 3 8M 1M");
    vm.backend.force_off(vm.uid()).unwrap();
    back_up(CopyMethod::Incremental, "read -P 3 8M 1M").await;
    vm.start();
    write(&vm, "-P 4 8M 1M");
    back_up(CopyMethod::Incremental, "read -P 4 8M 1M").await;
    write(&vm, "-P 5 8M 1M");
    shell(&format!("kill -9 {}", vm.backend.inspect(vm.uid()).unwrap().qemu_pid));
    back_up(CopyMethod::FullCopy, "read -P 5 8M 1M").await;
}
