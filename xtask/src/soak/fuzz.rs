//! Fuzzes the decoders with libFuzzer, one target after the other. Each continues with its corpus of the last run.
//!
//! The full corpus is stored in the target directory. A small part that reaches the same code is stored in the
//! repository, where the tests replay it. Inputs that break a decoder are written there at once, so that the tests fail
//! until the decoder is fixed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result};

use crate::checkout;
use crate::lab;
use crate::tools::{self, CARGO_FUZZ};

/// Directory of the workspace that cargo-fuzz builds.
const WORKSPACE: &str = "tests/fuzz/libfuzzer";
/// Maximum size of a target's corpus in the repository, in bytes.
const MOST_KEPT: u64 = 40 << 10;
/// Maximum number of files of a target's corpus in the repository.
const MOST_FILES: usize = 100;
/// Memory limit of a run, in MiB. The targets themselves have a lower limit for a single input.
const MOST_MEMORY: u32 = 1024;
/// Time limit for one input, in seconds; most take 0.1 ms.
const LONGEST: u32 = 10;
/// Maximum length of an input, in bytes.
const LARGEST: u32 = 4096;

/// Names of the fuzz targets; each is a program.
pub(super) fn targets() -> Result<Vec<String>> {
    let dir = checkout::root().join(WORKSPACE).join("src/bin");
    let mut targets = Vec::new();
    for entry in fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
        targets.extend(entry?.path().file_stem().map(|name| name.to_string_lossy().into_owned()));
    }
    targets.sort();
    Ok(targets)
}

/// Builds all targets, with the dependency versions of the released programs.
pub(super) fn build() -> Result<()> {
    let workspace = checkout::root().join(WORKSPACE);
    fs::copy(checkout::root().join("Cargo.lock"), workspace.join("Cargo.lock")).context("cannot copy Cargo.lock")?;
    let mut build = checkout::command(&tools::ensure(CARGO_FUZZ)?.to_string_lossy());
    build.args(["fuzz", "build", "--fuzz-dir", WORKSPACE, "--target-dir"]).arg(folder());
    // No memory sanitizer: there is hardly any unsafe code, and without one the stable compiler is enough. No
    // `cfg(fuzzing)` either: libraries would leave out code, and the tested code must be the released code.
    build.args(["--sanitizer", "none", "--no-cfg-fuzzing", "--codegen-units", "16"]);
    // These flags replace those in .cargo/config.toml.
    checkout::run(build.env("RUSTFLAGS", "--cfg tokio_unstable"))
}

fn folder() -> PathBuf {
    lab::target().join("fuzz")
}

pub(super) fn binary(target: &str) -> PathBuf {
    folder().join(format!("{}-unknown-linux-gnu/release", std::env::consts::ARCH)).join(target)
}

/// The full corpus in the target directory, and its part in the repository.
fn corpora(target: &str) -> [PathBuf; 2] {
    [folder().join("corpus").join(target), PathBuf::from("tests/fuzz/corpus").join(target)]
}

/// Command-line arguments of a run.
pub(super) fn search(target: &str, minutes: u32, seed: u64) -> String {
    let [found, kept] = corpora(target).map(|dir| dir.display().to_string());
    format!(
        "-max_total_time={} -seed={seed} -timeout={LONGEST} -rss_limit_mb={MOST_MEMORY} -max_len={LARGEST} \
         -artifact_prefix={kept}/ -print_final_stats=1 -print_funcs=0 -verbosity=0 {found} {kept}",
        minutes * 60
    )
}

/// The command line that reproduces a failure.
pub(super) fn replay(target: &str) -> String {
    let [_, kept] = corpora(target);
    format!("replay: {} {}/*-*", binary(target).display(), kept.display())
}

/// Creates the directory for the full corpus.
pub(super) fn prepare(target: &str) -> Result<()> {
    let [found, _] = corpora(target);
    fs::create_dir_all(&found).with_context(|| format!("cannot create {}", found.display()))
}

/// Selects the inputs that reach most of a decoder's code, and replaces the corpus in the repository by them.
pub(super) fn keep(target: &str) -> Result<()> {
    let [found, kept] = corpora(target);
    let chosen = folder().join("chosen").join(target);
    let _ = fs::remove_dir_all(&chosen); // there is none before the first search
    fs::create_dir_all(&chosen).with_context(|| format!("cannot create {}", chosen.display()))?;
    let mut merge = checkout::command(&binary(target).to_string_lossy());
    merge.args(["-set_cover_merge=1", "-use_counters=0", "-print_funcs=0", "-verbosity=0"]);
    checkout::run(merge.arg(format!("-rss_limit_mb={MOST_MEMORY}")).args([&chosen, &kept, &found]))?;
    let kept = checkout::root().join(kept);
    for (path, ..) in files(&kept)?.iter().filter(|(path, ..)| !has_broken_something(path)) {
        fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    for path in most_useful(files(&chosen)?) {
        let to = kept.join(path.file_name().expect("the path comes from a directory listing"));
        fs::copy(&path, &to).with_context(|| format!("cannot write {}", to.display()))?;
    }
    Ok(())
}

/// Whether the file is an input that broke a decoder. libFuzzer names these by the kind of failure; they are never removed.
fn has_broken_something(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().contains('-'))
}

/// The files of a directory, with modification time and size.
fn files(dir: &Path) -> Result<Vec<(PathBuf, SystemTime, u64)>> {
    let files = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let file = |entry: std::io::Result<fs::DirEntry>| -> Result<_> {
        let (path, metadata) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        Ok((path, metadata.modified()?, metadata.len()))
    };
    files.map(file).collect()
}

/// The oldest files within the limits: libFuzzer writes the inputs with the most new coverage first.
fn most_useful(mut files: Vec<(PathBuf, SystemTime, u64)>) -> Vec<PathBuf> {
    files.sort_by_key(|(_, written, _)| *written);
    let mut sum = 0;
    let fits = files.into_iter().take(MOST_FILES).take_while(|(_, _, size)| {
        sum += size;
        sum <= MOST_KEPT
    });
    fits.map(|(path, ..)| path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_inputs_are_kept_within_the_limit() {
        let file = |name: &str, second, size| {
            (PathBuf::from(name), SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(second), size)
        };
        let files = vec![file("c", 3, 1), file("a", 1, MOST_KEPT - 9), file("b", 2, 9)];
        assert_eq!(most_useful(files), [PathBuf::from("a"), PathBuf::from("b")]);
        let many = (0..1000).map(|number| file(&number.to_string(), number, 1)).collect();
        assert_eq!(most_useful(many).len(), MOST_FILES);
    }

    #[test]
    fn crash_inputs_are_recognised_by_name() {
        assert!(has_broken_something(Path::new("corpus/agent/crash-0a1b")));
        assert!(!has_broken_something(Path::new("corpus-of/agent/0a1b")));
    }
}
