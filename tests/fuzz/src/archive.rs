//! Fuzzes the readers of archives and of split disks. The input is given to each of them.

use std::fs::File;
use std::io::{self, Read, Write as _};

use berth_interchange::archive::{index_tar, read_tar, read_zip};
use berth_interchange::vmdk::Descriptor;
use berth_interchange::{Content, Result, qcow2};
use berth_model::Bytes;
use nix::sys::memfd::{MFdFlags, memfd_create};

const MAX_SIZE: Bytes = Bytes::mib(1);

pub(crate) fn take(bytes: &[u8]) {
    let mut file =
        File::from(memfd_create("archive", MFdFlags::empty()).expect("a file in memory needs no permission"));
    file.write_all(bytes).expect("a file in memory is writable");
    let copy = || file.try_clone().expect("few files are open");
    let _ = read_tar(&mut &bytes[..], MAX_SIZE, &mut visitor());
    let _ = read_zip(copy(), MAX_SIZE, &mut visitor());
    let _ = Content::of_file(copy()).and_then(|whole| qcow2::disk(&whole));
    let members = index_tar(&file).unwrap_or_default();
    for descriptor in members.values().flat_map(Descriptor::read) {
        let open = |name: &str| {
            assert_stays_inside(name);
            let mut extent = members.get(name).cloned().unwrap_or_default();
            // So that a small input can have grains.
            extent.append_zeros(MAX_SIZE.0)?;
            Ok(extent)
        };
        if let Ok(disk) = descriptor.join(MAX_SIZE, &open) {
            assert!(disk.size() <= MAX_SIZE.0 && disk.read(0, disk.size()).is_ok());
        }
    }
}

fn visitor() -> impl FnMut(&str, &mut dyn Read) -> Result<()> {
    let mut total = 0;
    move |name, data| {
        assert_stays_inside(name);
        total += io::copy(data, &mut io::sink())?;
        assert!(total <= MAX_SIZE.0);
        Ok(())
    }
}

fn assert_stays_inside(name: &str) {
    assert!(!name.starts_with('/') && name.split('/').all(|part| part != ".."), "{name}");
}
