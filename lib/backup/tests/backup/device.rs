//! A sparse file stands for a thin device: both allocate the zeros that are written to them.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;

use berth_backup::{ConnectionKeeper, copy_to_device};

use super::*;

fn allocated(path: &Path) -> Bytes {
    Bytes(path.metadata().unwrap().blocks() * 512)
}

fn empty_device(dir: &TempDir) -> PathBuf {
    let path = dir.path().join("device");
    fs::File::create(&path).unwrap().set_len(64 << 20).unwrap();
    path
}

#[test]
fn device_gets_data_and_changes_but_no_zeros() {
    let disk = Disk::new("64M", &["-P 1 0 1M", "-P 0 8M 8M", "-z 16M 16M", "-P 2 40M 4k"]);
    let device = empty_device(&disk.0);
    let copy = |bitmap| {
        let server = disk.serve(Access::ReadOnly { bitmap }).unwrap();
        copy_to_device(server.export(), bitmap, &device, CONTROL)?;
        server.stop().unwrap();
        run_qemu_img(&["compare", &disk.path(), device.to_str().unwrap()]);
        assert!(allocated(&device) < Bytes::mib(2), "{}", allocated(&device));
        Ok(())
    };
    copy(None).unwrap();
    assert_fails(copy(Some("changes")), "does not offer the bitmap");
    run_qemu_img(&["bitmap", "--add", &disk.path(), "changes"]);
    disk.write(&["-z 0 512k", "-P 3 50M 4k", "-z 52M 12M"]);
    copy(Some("changes")).unwrap();
}

#[test]
fn restore_writes_no_zeros_to_an_empty_device() {
    let ((dir, repository), disk) = (directory(), Disk::new("32M", &["-P 1 0 4k", "-P 2 20M 1M"]));
    disk.backup(&repository, "a", None);
    let device = empty_device(&dir);
    // Like a thin device, it reports data everywhere. Any write beyond the backup's data would show.
    fs::write(&device, vec![9; 64 << 20]).unwrap();
    let options = format!("driver=raw,file.filename={}", device.display());
    let server = NbdServer::start(&options, &dir.path().join("socket"), Access::ReadWrite).unwrap();
    repository.restore(id("a"), None, server.export(), TargetContent::Zeros, CONTROL).unwrap();
    server.stop().unwrap();
    let written = fs::read(&device).unwrap().into_iter().filter(|byte| *byte != 9).count();
    assert_eq!(written, (64 << 10) + (1 << 20));
}

#[derive(Debug)]
struct Keeper(std::sync::mpsc::Sender<UnixStream>);

impl ConnectionKeeper for Keeper {
    fn keep(&self, connection: &UnixStream) -> Result<(), String> {
        self.0.send(connection.try_clone().unwrap()).map_err(|error| error.to_string())
    }
}

#[test]
fn kept_connection_outlives_its_client() {
    let disk = Disk::new("64M", &["-P 1 0 1M", "-P 2 40M 4k"]);
    let (device, server) = (empty_device(&disk.0), disk.serve(Access::ReadOnly { bitmap: None }).unwrap());
    let (sender, connections) = std::sync::mpsc::channel();
    let (socket, keeper) = (server.export().socket.clone(), Box::new(Keeper(sender)));
    let export = berth_backup::Export { socket, name: String::new(), keeper: Some(keeper) };
    copy_to_device(&export, None, &device, CONTROL).unwrap();

    // After a request to disconnect, the server would not answer this read of 512 bytes.
    let mut connection = connections.recv().unwrap();
    connection.write_all(&[&0x2560_9513_u32.to_be_bytes()[..], &[0; 20], &512_u32.to_be_bytes()].concat()).unwrap();
    connection.read_exact(&mut [0; 512]).unwrap();
    server.stop().unwrap();
    run_qemu_img(&["compare", &disk.path(), device.to_str().unwrap()]);
}
