//! Copies a stream of QEMU between its unix socket and the connection to the other host.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use berth_libvirt::killpoint::reached;
use berth_model::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep_until};

use super::lock;
use super::wire::Link;

/// A unix socket holds a little less, so one read empties it.
const BUFFER_BYTES: usize = 256 << 10;
/// A sender may catch up on this much time, because timers are late.
const BURST: Duration = Duration::from_millis(20);

/// Limits the rate of all streams of one migration together. QEMU's own limit is for each disk, and lapses at the end.
#[derive(Debug)]
pub(super) struct RateLimit {
    /// Bytes per second; 0: no limit.
    rate: Bytes,
    /// When all that was sent so far would have been sent at this rate.
    paid_until: Mutex<Instant>,
}

impl RateLimit {
    pub(super) fn new(rate: Bytes) -> Self {
        Self { rate, paid_until: Mutex::new(Instant::now()) }
    }

    pub(super) async fn wait_for(&self, bytes: usize) {
        let Some(nanoseconds) = (bytes as u64 * 1_000_000_000).checked_div(self.rate.0) else { return };
        let due = {
            let mut paid_until = lock(&self.paid_until);
            *paid_until = Instant::now().max(*paid_until) + Duration::from_nanos(nanoseconds);
            *paid_until - BURST
        };
        sleep_until(due).await;
    }
}

/// Copies in both directions until both have ended, or one fails. `limit` applies to what QEMU sends.
pub(super) async fn run(mut qemu: UnixStream, link: impl Link, limit: Option<&RateLimit>) -> io::Result<()> {
    let (from_qemu, to_qemu) = qemu.split();
    let (from_host, to_host) = tokio::io::split(link);
    tokio::try_join!(copy(from_qemu, to_host, limit), copy(from_host, to_qemu, None)).map(drop)
}

/// The same for the stream of a disk on the target, if the VM has thin volumes.
pub(super) async fn run_into_thin(
    mut qemu: UnixStream,
    link: impl Link,
    targets: &super::thin_target::ThinTargets,
) -> io::Result<()> {
    let (from_qemu, to_qemu) = qemu.split();
    let (from_host, to_host) = tokio::io::split(link);
    tokio::try_join!(copy(from_qemu, to_host, None), targets.relay(from_host, to_qemu)).map(drop)
}

async fn copy(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    limit: Option<&RateLimit>,
) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = reader.read(&mut buffer).await?;
        if length == 0 {
            return writer.shutdown().await;
        }
        if let Some(limit) = limit {
            reached("migration: copying");
            limit.wait_for(length).await;
        }
        writer.write_all(&buffer[..length]).await?;
        writer.flush().await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn streams_share_one_limit() {
        let (limit, data, started) = (RateLimit::new(Bytes::mib(1)), vec![1; 2 << 20], Instant::now());
        let (mut first, mut second) = (Vec::new(), Vec::new());
        tokio::try_join!(copy(&data[..], &mut first, Some(&limit)), copy(&data[..], &mut second, Some(&limit)))
            .unwrap();
        assert!(first == data && second == data);
        // In virtual time.
        assert!((3800..4100).contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
    }
}
