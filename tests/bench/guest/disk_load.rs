//! The program that `./x bench disk` runs in a guest: random reads and writes of 4 KiB that bypass the guest's page cache.
//!
//! It is a single file without dependencies and linked statically, because the guest has no libraries. It prints one line:
//! `disk-load: reads 12345.6 writes 6543.2`, each in operations per second.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::{Duration, Instant};

const BLOCK: usize = 4096;
/// Value of `O_DIRECT` on x86-64.
const DIRECT: i32 = 0o40000;
/// Number of concurrent operations: enough to use several queues.
const THREADS: u64 = 8;

/// The tested area of the disk, behind its partitions.
#[derive(Clone, Copy)]
struct Area {
    start: u64,
    length: u64,
}

fn main() -> io::Result<()> {
    let mut words = std::env::args().skip(1);
    let disk = words.next().ok_or(io::ErrorKind::InvalidInput)?;
    let mut number = || words.next().and_then(|word| word.parse::<u64>().ok()).ok_or(io::ErrorKind::InvalidInput);
    let area = Area { start: number()? << 20, length: number()? << 20 };
    let seconds = Duration::from_secs(number()?);
    let file = OpenOptions::new().read(true).write(true).custom_flags(DIRECT).open(disk)?;
    fill(&file, area)?;
    let reads = rate(&file, area, seconds, |file, buffer, at| file.read_exact_at(buffer, at))?;
    let writes = rate(&file, area, seconds, |file, buffer, at| file.write_all_at(buffer, at))?;
    println!("disk-load: reads {reads:.1} writes {writes:.1}");
    Ok(())
}

/// Writes the whole area once, so that later writes need not allocate space. Does nothing if it was already filled.
fn fill(file: &File, area: Area) -> io::Result<()> {
    const PIECE: u64 = 1 << 20;
    let mut space = vec![0x5a_u8; PIECE as usize + BLOCK];
    let piece = aligned(&mut space, PIECE as usize);
    let last = area.start + area.length - PIECE;
    file.read_exact_at(piece, last)?;
    if piece.iter().all(|byte| *byte == 0x5a) {
        return Ok(());
    }
    piece.fill(0x5a);
    (0..area.length / PIECE).try_for_each(|number| file.write_all_at(piece, area.start + number * PIECE))?;
    file.sync_all()
}

/// Measures the number of operations per second.
fn rate(
    file: &File,
    area: Area,
    duration: Duration,
    operation: impl Fn(&File, &mut [u8], u64) -> io::Result<()> + Sync,
) -> io::Result<f64> {
    let started = Instant::now();
    let counts = std::thread::scope(|scope| {
        let work = |thread: u64| {
            let operation = &operation;
            scope.spawn(move || {
                let mut space = vec![0x5a_u8; 2 * BLOCK];
                let block = aligned(&mut space, BLOCK);
                let mut random = thread.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                let mut count = 0_u32;
                while started.elapsed() < duration {
                    // Xorshift is sufficient: the offsets must only be distributed.
                    random ^= random << 13;
                    random ^= random >> 7;
                    random ^= random << 17;
                    // Skips the last MiB, which marks the area as filled.
                    let blocks = (area.length - (1 << 20)) / BLOCK as u64;
                    operation(file, block, area.start + random % blocks * BLOCK as u64)?;
                    count += 1;
                }
                Ok(count)
            })
        };
        let all: Vec<_> = (0..THREADS).map(work).collect();
        all.into_iter().map(|one| one.join().expect("no thread panics")).collect::<io::Result<Vec<u32>>>()
    })?;
    Ok(counts.into_iter().map(f64::from).sum::<f64>() / started.elapsed().as_secs_f64())
}

/// Returns an aligned part of the buffer, as direct I/O requires.
fn aligned(space: &mut [u8], length: usize) -> &mut [u8] {
    let start = space.as_ptr().align_offset(BLOCK);
    &mut space[start..start + length]
}
