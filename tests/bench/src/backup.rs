//! Backups of one qcow2 file into a directory, by the code of the host daemon and by restic.
//!
//! Both compress and encrypt, read from the page cache, and sync what they write. Berth's times include `qemu-nbd`.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use anyhow::{Result, ensure};
use berth_backup::{Access, BackupId, Changes, Control, Key, Location, NbdServer, Parent, Repository, TargetContent};
use berth_model::Uid;

use crate::report::{Better, Report, Series};
use crate::storage::timed;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Use less data and one round, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Directory for the files; needs 10 GiB
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

const MIB: usize = 1 << 20;
/// The change is spread over the disk in pieces of this size, each in another of Berth's chunks.
const CHANGE_BYTES: usize = 256 << 10;
const BITMAP: &str = "changes";
const STEPS: [&str; 3] = ["first_backup", "next_backup", "restore"];

static NEVER_CANCELLED: AtomicBool = AtomicBool::new(false);
static CONTROL: Control<'static> = Control { cancel: &NEVER_CANCELLED, progress: &|_, _| () };

pub(crate) fn run(args: &Args) -> Result<()> {
    timed(Command::new("restic").arg("version"))?;
    let (mut report, mut rounds) = (Report::of("backup", args.json), Vec::new());
    let (count, data_bytes) = if args.quick { (1, 256 * MIB) } else { (3, 1024 * MIB) };
    let dir = std::path::absolute(args.dir.join(format!("bench-backup-{}", std::process::id())))?;
    for _ in 0..count {
        fs::create_dir_all(dir.join("berth"))?;
        let round = measure(&dir, data_bytes);
        fs::remove_dir_all(&dir)?;
        rounds.push(round?);
    }
    for (index, step) in STEPS.into_iter().enumerate() {
        let series = |value: fn((f64, f64)) -> f64| rounds.iter().map(|round| value(round[index])).collect::<Series>();
        report.progress(format_args!(
            "{step}: Berth {:.2} s, restic {:.2} s",
            series(|times| times.0),
            series(|times| times.1)
        ));
        let ratio = series(|(berth, restic)| restic / berth).median();
        report.metric(format!("{step}_speed_vs_restic"), ratio, "ratio", Better::Higher);
    }
    report.print()
}

/// For each step: the seconds of Berth and of restic.
fn measure(dir: &Path, data_bytes: usize) -> Result<[(f64, f64); 3]> {
    let shell = |line: &str| {
        let settings = [("RESTIC_REPOSITORY", "restic"), ("RESTIC_PASSWORD", "bench"), ("RESTIC_CACHE_DIR", "cache")];
        timed(Command::new("sh").args(["-ec", line]).envs(settings).current_dir(dir))
    };
    create_image(&dir.join("raw"), data_bytes)?;
    shell("qemu-img convert -O qcow2 raw disk; rm raw; sync disk; restic init")?;
    let repository = Repository::new(Location::Directory(dir.join("berth")), Uid::from_bits(1))
        .with_key(Some(Key::parse(&[b'a'; 64])?));
    repository.write_marker()?;
    let id = |number| BackupId { series: Uid::from_bits(1), backup: Uid::from_bits(number) };
    let serve = |file: &str, access: Access<'_>| {
        NbdServer::start(&format!("driver=qcow2,file.filename={}", dir.join(file).display()), &dir.join("nbd"), access)
    };
    let back_up = |number, parent: Option<Parent>| {
        let started = Instant::now();
        let server = serve("disk", Access::ReadOnly { bitmap: parent.as_ref().map(|_| BITMAP) })?;
        let summary = repository.backup(id(number), server.export(), parent.as_ref(), None, CONTROL)?;
        server.stop()?;
        ensure!(summary.incremental == parent.is_some(), "the second backup is not incremental");
        Ok(started.elapsed().as_secs_f64())
    };
    let first = (back_up(1, None)?, shell("restic backup disk")?);

    shell(&format!("qemu-img bitmap --add disk {BITMAP}"))?;
    for offset in (0..data_bytes).step_by(100 * CHANGE_BYTES) {
        shell(&format!("qemu-io -c 'write -s /dev/urandom {offset} {CHANGE_BYTES}' disk"))?;
    }
    let next = (
        back_up(2, Some(Parent { backup: id(1).backup, changes: Changes::Bitmap(BITMAP.into()) }))?,
        shell("restic backup disk")?,
    );

    let started = Instant::now();
    shell(&format!("qemu-img create -f qcow2 restored {}", 2 * data_bytes))?;
    let server = serve("restored", Access::ReadWrite)?;
    repository.restore(id(2), None, server.export(), TargetContent::Zeros, CONTROL)?;
    server.stop()?;
    let restore = (started.elapsed().as_secs_f64(), shell("restic restore latest --target out; sync out/disk")?);
    shell("qemu-img compare disk restored; cmp disk out/disk")?;
    Ok([first, next, restore])
}

/// A disk that is half full of this machine's programs. Each block gets a number, so that neither side finds duplicates.
fn create_image(path: &Path, data_bytes: usize) -> Result<()> {
    let (mut file, mut written) = (File::create(path)?, 0);
    while written < data_bytes {
        for entry in fs::read_dir("/usr/bin")? {
            let entry = entry?;
            if written >= data_bytes || !entry.file_type()?.is_file() {
                continue;
            }
            for block in fs::read(entry.path())?.chunks_exact_mut(4096).take((data_bytes - written) / 4096) {
                block[..8].copy_from_slice(&(written as u64).to_le_bytes());
                file.write_all(block)?;
                written += block.len();
            }
        }
    }
    Ok(file.set_len(2 * data_bytes as u64)?)
}
