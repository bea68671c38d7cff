use std::fs;

use super::*;
use crate::layout;

const SIZE: Bytes = Bytes::mib(4);

fn name(text: &str) -> Uid {
    text.parse().unwrap()
}

/// The disk `disk` with the snapshot `first`, from a job of revision 1.
fn tree_in(dir: &Path) -> TreeFiles {
    let files = TreeFiles::new(dir, name("disk"));
    layout::write_thin(&files.path_of(Layer::BASE), None, SIZE).unwrap();
    files.begin().unwrap();
    files.take_snapshot(Revision(1), name("disk"), name("first"), SIZE).unwrap();
    files
}

#[test]
fn host_that_wakes_late_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let files = tree_in(dir.path());
    let (version, outdated) = files.store().read_version().unwrap().unwrap();
    files.close(Revision(2)).unwrap();
    assert!(!files.store().write_version(version + 1, &outdated).unwrap());
    assert!(files.take_snapshot(Revision(1), name("disk"), name("late"), SIZE).is_err());
    files.take_snapshot(Revision(3), name("disk"), name("second"), SIZE).unwrap();
    let current = files.read().unwrap().unwrap();
    assert!(!files.store().write_version(version + 1, &outdated).unwrap());
    files.store().remove_outdated_files(version + 1, &outdated).unwrap();
    assert_eq!(files.read().unwrap().unwrap(), current);
    assert_eq!(current.layers().into_iter().filter(|layer| files.path_of(*layer).exists()).count(), 3);
}

#[test]
fn base_is_no_disk_without_its_layers() {
    let dir = tempfile::tempdir().unwrap();
    let files = tree_in(dir.path());
    fs::remove_dir_all(files.directory_path()).unwrap();
    files.begin().unwrap();
    assert!(files.read().unwrap().unwrap().layer_of(name("disk")).is_err());
    assert!(!files.remove(name("first")).unwrap() && files.path_of(Layer::BASE).exists());
}

#[test]
fn receiver_takes_only_the_files_of_its_list() {
    let dir = tempfile::tempdir().unwrap();
    let pieces = tree_in(dir.path()).pieces(name("disk"), Selection { with_top: true, with_snapshots: true }).unwrap();
    let mut receiver = TreeReceiver::new(TreeFiles::new(dir.path(), name("copy")));
    pieces
        .send(|piece| {
            assert!(receiver.content(None).is_err());
            receiver.accept(&piece)
        })
        .unwrap();
    for part in ["../disk.qcow2", "0.qcow2", "99.list", "list"] {
        assert!(receiver.accept(&Piece { part: part.into(), offset: 0, data: Vec::new(), size: 0 }).is_err(), "{part}");
    }
    assert_eq!(receiver.content(None).unwrap().size, SIZE);
}
