//! Replays the corpus and random variations of it in every test run.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use berth_fuzz::take;
use berth_rng::Rng;

/// Number of random variations for each target.
const VARIED: usize = 1000;

/// Returns an input from the corpus with a few random changes, possibly with a part of another one.
fn vary(rng: &mut Rng, kept: &[(PathBuf, Vec<u8>)]) -> Vec<u8> {
    let mut bytes = rng.pick(kept).1.clone();
    for _ in 0..=rng.index(4) {
        let at = rng.index(bytes.len());
        match rng.index(5) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, *rng.pick(&[0, 1, 0x7f, 0x80, 0xff])),
            2 => {
                let other = &rng.pick(kept).1;
                let from = rng.index(other.len());
                bytes.splice(at.., other[from..].iter().copied());
            }
            3 if at < bytes.len() => bytes[at] ^= 1 << rng.index(8),
            _ if at < bytes.len() => _ = bytes.remove(at),
            _ => {}
        }
    }
    bytes
}

fn replay(target: &str) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    let files = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let mut kept: Vec<_> = files.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    kept.sort();
    assert!(!kept.is_empty(), "{} is empty", dir.display());
    for (path, bytes) in &kept {
        assert!(catch_unwind(|| take(target, bytes)).is_ok(), "{} fails", path.display());
    }
    // If the program is aborted by a stack overflow or by the memory limit, this file contains the input.
    let last = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("fuzz-{target}"));
    let mut rng = Rng::new(1);
    for _ in 0..VARIED {
        let bytes = vary(&mut rng, &kept);
        fs::write(&last, &bytes).unwrap();
        let taken = catch_unwind(AssertUnwindSafe(|| take(target, &bytes)));
        assert!(taken.is_ok(), "{} fails; when it is fixed, add this file to {}", last.display(), dir.display());
    }
    fs::remove_file(last).unwrap();
}

mod nothing_that_was_kept_nor_the_like_of_it_breaks {
    use super::replay;

    macro_rules! targets {
        ($($name:ident),* $(,)?) => {
            $(#[test] fn $name() { replay(stringify!($name)); })*

            #[test]
            fn every_target_is_listed() {
                assert_eq!(berth_fuzz::TARGETS.map(|target| target.name), [$(stringify!($name)),*]);
            }
        };
    }

    targets!(admin, agent, archive, description, guest, image, join, kube, manifest, packet, raft, records, source);
}
