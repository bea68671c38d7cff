//! QEMU reads backups over NBD.

use std::os::unix::net::UnixListener;

use berth_backup::ServedBackup;

use super::*;

/// The exit code of `qemu-img compare`: 1 for other data, and 4 for an error of a read.
fn compare(repository: &Repository, disk: &Disk) -> Option<i32> {
    let (dir, backup) = (tempfile::tempdir().unwrap(), ServedBackup::open(repository.clone(), id("a")).unwrap());
    let listener = UnixListener::bind(dir.path().join("socket")).unwrap();
    std::thread::spawn(move || backup.serve(&listener.accept().unwrap().0));
    let url = format!("nbd+unix:///?socket={}/socket", dir.path().display());
    Command::new("qemu-img").args(["compare", "-F", "raw", &disk.path(), &url]).output().unwrap().status.code()
}

#[test]
fn served_backup_reads_as_its_disk_or_not_at_all() {
    let ((dir, repository), disk) = (directory(), Disk::new("9728k", &["-P 1 512 3M", "-P 2 5M 4k", "-P 3 9M 512k"]));
    disk.backup(&repository, "a", None);
    assert_eq!(compare(&repository, &disk), Some(0));
    assert_eq!(repository.measure(&[id("a")]).unwrap().0, [11 << 19]);
    fs::write(&chunk_files(&dir)[0], "rot").unwrap();
    assert_eq!(compare(&repository, &disk), Some(4));
}

#[test]
fn only_empty_parts_are_marked() {
    let ((_dir, repository), disk) = (directory(), Disk::new("3G", &["-P 1 1M 2M", "-P 1 5M 1M"]));
    disk.backup(&repository, "a", None);
    let overlay = Disk::new("3G", &["-P 1 0 8M", "-P 1 3071M 1M"]);
    let server = overlay.serve(Access::ReadWrite).unwrap();
    ServedBackup::open(repository, id("a")).unwrap().mark_empty_parts(server.export()).unwrap();
    server.stop().unwrap();
    run_qemu_img(&["compare", &disk.path(), &overlay.path()]);
}
