use std::fs;
use std::os::unix::fs::symlink;

use super::*;
use berth_diskformat::testing::{create_qcow2, create_raw_disk};

static NOT_CANCELLED: AtomicBool = AtomicBool::new(false);

struct TestDirectory {
    root: tempfile::TempDir,
}

impl TestDirectory {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("images")).unwrap();
        Self { root }
    }

    fn images(&self) -> Images {
        self.images_with_min_age(-1)
    }

    /// With another settling time for timestamps; with a negative one, every result is cached.
    fn images_with_min_age(&self, nanos: i128) -> Images {
        let root = self.root.path();
        Images {
            min_cacheable_age_nanos: nanos,
            ..Images::open(&root.join("images"), &root.join("images.json")).unwrap()
        }
    }

    fn path_of(&self, name: &str) -> PathBuf {
        self.root.path().join("images").join(name)
    }

    /// Stores a file under its digest, as an operator does.
    fn add(&self, make: impl FnOnce(&Path)) -> Sha256Digest {
        let path = self.root.path().join("new");
        make(&path);
        let digest = Sha256Digest(Sha256::digest(fs::read(&path).unwrap()).into());
        fs::rename(path, self.path_of(&digest.to_string())).unwrap();
        digest
    }
}

fn reason(found: &BTreeMap<Sha256Digest, ImageOnHost>, digest: Sha256Digest) -> &str {
    match &found[&digest] {
        ImageOnHost::Refused { reason } => reason,
        ImageOnHost::Verified { .. } => panic!("{digest} was verified"),
    }
}

#[test]
fn images_are_verified_and_other_files_ignored() {
    let fixture = TestDirectory::new();
    let qcow = fixture.add(|path| create_qcow2(path, "1G", &[]));
    let plain = fixture.add(|path| create_raw_disk(path, 64));
    fs::write(fixture.path_of("README"), "ours").unwrap();
    fs::write(fixture.path_of(&"A".repeat(64)), "not the spelling of a digest").unwrap();
    let found = fixture.images().scan(&NOT_CANCELLED).unwrap();
    assert_eq!(found.len(), 2);
    assert_eq!(found[&qcow], ImageOnHost::Verified { virtual_size: Bytes::gib(1) });
    assert_eq!(found[&plain], ImageOnHost::Verified { virtual_size: Bytes(64 * 512) });
    let base = fixture.images().verified_image(plain, &NOT_CANCELLED).unwrap();
    assert_eq!(base.format, ImageFormat::Raw);
    assert!(base.path.is_absolute() && base.path.ends_with(plain.to_string()));
}

#[test]
fn unusable_files_are_rejected_with_a_reason() {
    let fixture = TestDirectory::new();
    let good = fixture.add(|path| create_raw_disk(path, 64));
    let digest = |byte| Sha256Digest([byte; 32]);
    symlink(fixture.path_of(&good.to_string()), fixture.path_of(&digest(1).to_string())).unwrap();
    nix::unistd::mkfifo(&fixture.path_of(&digest(2).to_string()), nix::sys::stat::Mode::S_IRWXU).unwrap();
    fs::create_dir(fixture.path_of(&digest(3).to_string())).unwrap();
    create_raw_disk(&fixture.path_of(&digest(4).to_string()), 8);
    let base = fixture.path_of(&good.to_string()).to_str().unwrap().to_owned();
    let leading = fixture.add(|path| create_qcow2(path, "1M", &["-F", "raw", "-b", &base]));
    let images = fixture.images();
    let found = images.scan(&NOT_CANCELLED).unwrap();
    assert_eq!(found.len(), 6);
    assert!(matches!(found[&good], ImageOnHost::Verified { .. }));
    assert!(reason(&found, digest(1)).contains("symbolic link"));
    assert!(reason(&found, digest(2)).contains("not a regular file"));
    assert!(reason(&found, digest(3)).contains("not a regular file"));
    assert!(reason(&found, digest(4)).contains("its SHA-256 is"));
    assert!(reason(&found, leading).contains("backing file"));
    assert_eq!(images.verified_image(digest(4), &NOT_CANCELLED).unwrap_err().reason(), "ImageRefused");
    assert_eq!(images.verified_image(digest(9), &NOT_CANCELLED).unwrap_err().reason(), "ImageMissing");
}

#[test]
fn cached_result_survives_restart_until_file_changes() {
    let fixture = TestDirectory::new();
    let digest = fixture.add(|path| create_raw_disk(path, 64));
    fixture.images().scan(&NOT_CANCELLED).unwrap();

    // A cancelled scan cannot hash, so a result must come from the cache.
    let stop = AtomicBool::new(true);
    let again = fixture.images();
    assert!(matches!(again.scan(&stop).unwrap()[&digest], ImageOnHost::Verified { .. }));

    let mut bytes = fs::read(fixture.path_of(&digest.to_string())).unwrap();
    bytes[0] ^= 1;
    fs::write(fixture.path_of(&digest.to_string()), bytes).unwrap();
    assert!(matches!(again.scan(&stop), Err(StorageError::Cancelled)));
    let found = again.scan(&NOT_CANCELLED).unwrap();
    assert!(reason(&found, digest).contains("altered"), "{found:?}");
    assert_eq!(again.verified_image(digest, &NOT_CANCELLED).unwrap_err().reason(), "ImageRefused");
}

#[test]
fn removed_image_is_dropped_from_cache() {
    let fixture = TestDirectory::new();
    let digest = fixture.add(|path| create_raw_disk(path, 64));
    let images = fixture.images();
    assert_eq!(images.scan(&NOT_CANCELLED).unwrap().len(), 1);
    fs::remove_file(fixture.path_of(&digest.to_string())).unwrap();
    assert_eq!(images.scan(&NOT_CANCELLED).unwrap().len(), 0);
    assert!(images.lock_cached_results().is_empty());
}

#[test]
fn damaged_cache_is_ignored() {
    let fixture = TestDirectory::new();
    let digest = fixture.add(|path| create_raw_disk(path, 64));
    for damage in ["{", r#"{"version":9,"images":{}}"#, ""] {
        fs::write(fixture.root.path().join("images.json"), damage).unwrap();
        assert!(matches!(fixture.images().scan(&NOT_CANCELLED).unwrap()[&digest], ImageOnHost::Verified { .. }));
    }
}

#[test]
fn recently_changed_file_is_not_cached() {
    let fixture = TestDirectory::new();
    let digest = fixture.add(|path| create_raw_disk(path, 64));
    let images = fixture.images_with_min_age(i128::MAX);
    assert!(matches!(images.scan(&NOT_CANCELLED).unwrap()[&digest], ImageOnHost::Verified { .. }));
    assert!(images.lock_cached_results().is_empty());
}
