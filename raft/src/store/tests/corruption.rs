//! A thousand random corruptions of closed and killed stores.
//!
//! A seed selects a store, one of its files, and the damage. A child process opens the result, so that aborts, hangs
//! and unbounded allocations are detected as well as panics. Two outcomes are allowed: the vote and all acknowledged
//! entries are unchanged, or the directory is rejected with the name of a file in it and left unchanged. A failing seed
//! is printed; `BERTH_CORRUPTION_SEED=N` runs only that one.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use berth_rng::Rng;
use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;

use super::super::directory::{self, DataDirectory};
use super::super::log::LogStore;
use super::{SMALL_FILE_SIZES, append, entry, open, read};
use crate::error::OpenError;
use crate::snapshot::SnapshotStore;
use crate::types::{LogEntry, LogId, SnapshotMeta, Vote};

/// Default number of corruptions; `BERTH_CORRUPTIONS` overrides it, and `BERTH_CORRUPTIONS_FROM` sets the first seed.
const CORRUPTIONS: u64 = 1000;

/// Number of stores; the even ones were closed, the odd ones killed.
const STORE_COUNT: u64 = 8;

/// Number of corruptions per child process.
const CORRUPTIONS_PER_CHILD: u64 = 125;

/// Memory limit of a child process in KiB: many times what a store of this size needs.
const CHILD_MEMORY_KIB: u64 = 1024 * 1024;

/// Timeout for opening a store, which normally takes milliseconds.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// The acknowledged content, which must be found again.
#[derive(Debug, Clone, PartialEq)]
struct Content {
    vote: Option<Vote>,
    purged: Option<LogId>,
    last: Option<LogId>,
    entries: Vec<LogEntry>,
    snapshot: Option<LogId>,
}

/// Opens a directory like a member, and reads everything.
fn read_store(root: &Path) -> Result<Content, OpenError> {
    let directory = directory::open_with_sizes(root, 1, SMALL_FILE_SIZES)?;
    let snapshots = SnapshotStore::open(&directory.snapshots_dir)?;
    let snapshot = snapshots.current().and_then(|current| current.meta.last_log_id);
    super::check_snapshot(&directory, snapshot)?;
    let DataDirectory { engine, tail, lock, .. } = directory;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (mut store, closer) = LogStore::start(engine, tail, Box::new(lock)).unwrap();
        let vote = store.get_log_reader().await.read_vote().await.unwrap();
        let state = store.get_log_state().await.unwrap();
        let entries = read(&mut store).await;
        drop(store);
        closer.close().await;
        Ok(Content { vote, purged: state.last_purged_log_id, last: state.last_log_id, entries, snapshot })
    })
}

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy(&item.path(), &target);
        } else {
            fs::copy(item.path(), target).unwrap();
        }
    }
}

/// All files below a directory, by relative path.
fn files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    fn collect(root: &Path, at: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) {
        for item in fs::read_dir(at).unwrap() {
            let path = item.unwrap().path();
            if path.is_dir() {
                collect(root, &path, found);
            } else {
                found.insert(path.strip_prefix(root).unwrap().to_owned(), fs::read(&path).unwrap());
            }
        }
    }
    let mut found = BTreeMap::new();
    collect(root, root, &mut found);
    found
}

/// Creates store `number` below `scratch` as `store-N`, and two older states of it as `older-N-M`.
async fn build(scratch: &Path, number: u64) -> Content {
    let mut rng = Rng::new(number.wrapping_mul(1000) + 7);
    let working = scratch.join(format!("working-{number}"));
    let target = scratch.join(format!("store-{number}"));
    let (mut store, closer, snapshots) = open(&working);
    let mut term = 1;
    store.save_vote(&Vote::new_committed(term, 1)).await.unwrap();
    let mut list: Vec<LogEntry> = Vec::new();
    let mut purged = None;
    let mut snapshot = None;
    let rounds = 60 + rng.within(0..60);
    for round in 0..rounds {
        let end = list.last().map(|entry| entry.log_id).or(purged);
        match rng.within(0..20) {
            0 => {
                term += 1;
                store.save_vote(&Vote::new(term, 2)).await.unwrap();
                store.save_vote(&Vote::new_committed(term, 2)).await.unwrap();
            }
            1 if !list.is_empty() => {
                list.truncate(list.len().saturating_sub(rng.index(5)));
                store.truncate_after(list.last().map(|entry| entry.log_id).or(purged)).await.unwrap();
            }
            2 if list.len() > 20 => {
                let upto = list.drain(..list.len() - 10).next_back().unwrap().log_id;
                let meta = SnapshotMeta { last_log_id: Some(upto), ..SnapshotMeta::default() };
                let state: Vec<u8> = (0..3000).map(|at| upto.index.to_le_bytes()[at % 8]).collect();
                snapshots.write(&meta, Box::new(move |out| Ok(out.write_all(&state)?))).unwrap();
                snapshot = Some(upto);
                purged = Some(upto);
                store.purge(upto).await.unwrap();
            }
            _ => {
                let first = end.map_or(0, |end| end.index + 1);
                let count = 1 + rng.within(0..8);
                let added: Vec<_> = (first..first + count)
                    .map(|index| {
                        let length = if rng.within(0..40) == 0 { 60_000 } else { rng.index(900) };
                        let fill = rng.next_u64().to_le_bytes();
                        entry(term, index, (0..length).map(|at| fill[at % 8]).collect::<Vec<u8>>())
                    })
                    .collect();
                append(&mut store, added.clone()).await;
                list.extend(added);
                if rng.within(0..3) == 0 {
                    store.save_committed(list.last().map(|entry| entry.log_id)).await.unwrap();
                }
            }
        }
        if round == rounds / 3 || round == rounds * 2 / 3 {
            copy(&working, &scratch.join(format!("older-{number}-{}", round * 3 / rounds)));
        }
    }
    let end = list.last().map(|entry| entry.log_id).or(purged);
    let vote = store.get_log_reader().await.read_vote().await.unwrap();
    if number.is_multiple_of(2) {
        drop(store);
        closer.close().await;
        copy(&working, &target);
    } else {
        // A killed process leaves the files as they are at this moment.
        copy(&working, &target);
        drop(store);
        closer.close().await;
    }
    fs::remove_dir_all(&working).unwrap();
    Content { vote, purged, last: end, entries: list, snapshot }
}

/// Corrupts a copy of a store according to the seed; returns what was done.
fn corrupt(scratch: &Path, victim: &Path, seed: u64) -> (u64, PathBuf, String) {
    let number = seed % STORE_COUNT;
    let mut rng = Rng::new(seed ^ 0x5eed);
    let root = scratch.join(format!("store-{number}"));
    if victim.exists() {
        fs::remove_dir_all(victim).unwrap();
    }
    copy(&root, victim);
    let files: Vec<(PathBuf, Vec<u8>)> =
        files(&root).into_iter().filter(|(name, _)| name != Path::new("LOCK")).collect();
    loop {
        let (name, old) = &files[rng.index(files.len())];
        // Files are longer than their content: most corruptions should affect the content.
        let used = old.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
        let reach = if rng.within(0..8) == 0 { old.len() } else { (used + 64).min(old.len()) };
        let older = scratch.join(format!("older-{number}-{}", 1 + rng.within(0..2))).join(name);
        let older = fs::read(older).ok();
        let mut new = old.clone();
        let kind = rng.within(0..10);
        if reach == 0 && kind < 8 {
            continue;
        }
        let what = match kind {
            0 | 1 => {
                let (at, bit) = (rng.index(reach), rng.within(0..8));
                new[at] ^= 1 << bit;
                format!("bit {bit} of byte {at} flipped")
            }
            2 => {
                let at = rng.index(reach);
                let end = (at + 1 + rng.index(16)).min(new.len());
                for byte in &mut new[at..end] {
                    *byte = rng.next_u64().to_le_bytes()[0];
                }
                format!("bytes {at}..{end} overwritten at random")
            }
            3 => {
                let at = rng.index(reach);
                let end = (at + 1 + rng.index(8192)).min(new.len());
                new[at..end].fill(0);
                format!("bytes {at}..{end} zeroed")
            }
            4 => {
                let at = rng.index(reach) / 512 * 512;
                let end = (at + 512 * (1 + rng.index(8))).min(new.len());
                new[at..end].fill(0);
                format!("sectors {at}..{end} zeroed")
            }
            5 => {
                let length = rng.index(reach);
                new.truncate(length);
                format!("cut to {length} bytes")
            }
            6 => {
                let from = rng.index(reach) / 512 * 512;
                let to = rng.index(reach) / 512 * 512;
                let length = (512 * (1 + rng.index(8))).min(new.len() - from.max(to));
                new.copy_within(from..from + length, to);
                format!("{length} bytes of {from} copied to {to}")
            }
            7 => {
                let Some(older) = older else { continue };
                let at = rng.index(reach) / 512 * 512;
                let end = (at + 512 * (1 + rng.index(16))).min(new.len()).min(older.len());
                if at >= end {
                    continue;
                }
                new[at..end].copy_from_slice(&older[at..end]);
                format!("older bytes {at}..{end} put back")
            }
            8 => {
                let Some(older) = older else { continue };
                new = older;
                "an older file put back".to_owned()
            }
            _ if rng.within(0..4) == 0 => {
                fs::remove_file(victim.join(name)).unwrap();
                return (number, name.clone(), "removed".to_owned());
            }
            _ => {
                let length = new.len();
                new.extend((0..=rng.within(0..5000)).map(|_| rng.next_u64().to_le_bytes()[0]));
                format!("{} bytes added", new.len() - length)
            }
        };
        if new == *old {
            continue;
        }
        fs::write(victim.join(name), &new).unwrap();
        return (number, name.clone(), what);
    }
}

static PANICS: AtomicUsize = AtomicUsize::new(0);

/// The result of one corruption: a text that starts with `ok` or `bad`.
fn test_corruption(scratch: &Path, victim: &Path, seed: u64, contents: &[Content]) -> String {
    let (number, file, what) = corrupt(scratch, victim, seed);
    let state = if number.is_multiple_of(2) { "closed" } else { "killed" };
    let before = files(victim);
    let panics = PANICS.load(Ordering::SeqCst);
    let found = std::panic::catch_unwind(|| read_store(victim));
    let result = match found {
        Err(_) => "bad panicked".to_owned(),
        Ok(_) if PANICS.load(Ordering::SeqCst) != panics => "bad panicked inside".to_owned(),
        Ok(Ok(content)) if content == contents[usize::try_from(number).unwrap()] => "ok identical".to_owned(),
        Ok(Ok(content)) => {
            let expected = &contents[usize::try_from(number).unwrap()];
            let same = content.entries.iter().zip(&expected.entries).take_while(|(found, old)| found == old).count();
            format!(
                "bad silent loss: vote {:?} was {:?}; last {:?} was {:?}; purged {:?} was {:?}; {} entries of which {same} right, of {}",
                content.vote,
                expected.vote,
                content.last.map(|id| id.index),
                expected.last.map(|id| id.index),
                content.purged.map(|id| id.index),
                expected.purged.map(|id| id.index),
                content.entries.len(),
                expected.entries.len()
            )
        }
        Ok(Err(error)) => {
            let text = error.to_string();
            if !text.contains(&*victim.to_string_lossy()) {
                format!("bad refused without a file: {text}")
            } else if files(victim) != before {
                format!("bad refused and changed: {text}")
            } else {
                format!("ok refused: {text}")
            }
        }
    };
    format!("{result} | {state} store {number}, {}: {what}", file.display())
}

/// Not a real test: the child process of the test below, which opens the corrupted stores.
#[test]
#[ignore = "the child process of another test"]
fn corruption_child_process() {
    let job = std::env::var("BERTH_CORRUPTION_JOB").expect("the parent test sets it");
    let (scratch, range) = job.rsplit_once('@').unwrap();
    let (first, end) = range.split_once('-').unwrap();
    let scratch = Path::new(scratch);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    std::panic::set_hook(Box::new(|info| {
        PANICS.fetch_add(1, Ordering::SeqCst);
        eprintln!("{info}");
    }));
    // Each process creates the stores itself; the same numbers produce the same stores.
    let own = tempfile::tempdir_in(scratch).unwrap();
    let contents: Vec<Content> = (0..STORE_COUNT).map(|number| runtime.block_on(build(own.path(), number))).collect();
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        println!("corruption {seed} begins");
        println!("corruption {seed} {}", test_corruption(own.path(), &own.path().join("victim"), seed, &contents));
    }
}

/// Runs seeds in child processes; returns the result of each.
fn run(scratch: &Path, mut next: u64, end: u64) -> Vec<(u64, String)> {
    let mut results = Vec::new();
    while next < end {
        let upto = end.min(next + CORRUPTIONS_PER_CHILD);
        let program = std::env::current_exe().unwrap();
        let mut child = Command::new("sh")
            .arg("-c")
            .arg(format!("ulimit -v {CHILD_MEMORY_KIB}; exec \"$0\" \"$@\""))
            .arg(program)
            .args(["--exact", "store::tests::corruption::corruption_child_process", "--ignored", "--nocapture"])
            .env("BERTH_CORRUPTION_JOB", format!("{}@{next}-{upto}", scratch.display()))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let (line_sender, lines) = mpsc::channel();
        let output = BufReader::new(child.stdout.take().unwrap());
        let reader = std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if line_sender.send(line).is_err() {
                    break;
                }
            }
        });
        let mut current = None;
        let ending = loop {
            match lines.recv_timeout(OPEN_TIMEOUT) {
                Ok(line) => {
                    // The test harness may have printed the beginning of this line.
                    let Some((_, line)) = line.split_once("corruption ") else { continue };
                    let Some((seed, result)) = line.split_once(' ') else { continue };
                    let Ok(seed) = seed.parse() else { continue };
                    if result == "begins" {
                        current = Some(seed);
                    } else {
                        current = None;
                        next = seed + 1;
                        results.push((seed, result.to_owned()));
                    }
                }
                Err(mpsc::RecvTimeoutError::Timeout) => break "bad hung",
                Err(mpsc::RecvTimeoutError::Disconnected) => break "bad killed its process",
            }
        };
        // The process may already have exited.
        let _ = child.kill();
        let status = child.wait().unwrap();
        reader.join().unwrap();
        if let Some(seed) = current {
            results.push((seed, format!("{ending} ({status})")));
            next = seed + 1;
        } else {
            assert!(next == upto, "the process ended before seed {next}: {status}");
        }
    }
    results
}

#[test]
fn corrupted_stores_are_intact_or_rejected() {
    let scratch = tempfile::tempdir().unwrap();
    let from_env = |key| std::env::var(key).ok().map(|number| number.parse::<u64>().unwrap());
    let only = from_env("BERTH_CORRUPTION_SEED");
    let (from, count) =
        (from_env("BERTH_CORRUPTIONS_FROM").unwrap_or(0), from_env("BERTH_CORRUPTIONS").unwrap_or(CORRUPTIONS));
    let (first, end) = only.map_or((from, from + count), |seed| (seed, seed + 1));
    let path = scratch.path();
    let results = std::thread::scope(|scope| {
        let middle = first.midpoint(end);
        let halves = [(first, middle), (middle, end)].map(|(from, to)| scope.spawn(move || run(path, from, to)));
        halves.into_iter().flat_map(|half| half.join().unwrap()).collect::<Vec<_>>()
    });
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for (seed, result) in &results {
        let kind = result.split([':', '|', '(']).next().unwrap().trim().to_owned();
        let state = if (seed % STORE_COUNT).is_multiple_of(2) { "closed" } else { "killed" };
        *counts.entry(format!("{state} {kind}")).or_default() += 1;
        if only.is_some() || std::env::var_os("BERTH_CORRUPTION_LIST").is_some() {
            println!("seed {seed}: {result}");
        }
    }
    println!("{counts:#?}");
    let bad: Vec<_> = results.iter().filter(|(_, result)| result.starts_with("bad")).collect();
    assert!(bad.is_empty(), "{} of {}: {:#?}", bad.len(), results.len(), bad.iter().take(20).collect::<Vec<_>>());
    assert_eq!(u64::try_from(results.len()).unwrap(), end - first);
    if only.is_none() {
        assert!(counts.len() == 4, "each outcome occurs for both closed and killed stores");
    }
}
