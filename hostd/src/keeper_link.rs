//! Connects the agent to the keeper: passes on its latest order and proof, and returns the keeper's status.

use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_host::agent::{Input, KeeperEvent};
use berth_keeper::protocol::{FromKeeper, ToKeeper, encode_line};
use berth_model::failover::KeeperStatus;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::driver::Handle;

const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// A keeper that is away for longer counts as missing. By then, the watchdog of the default lease has reset the host if it
/// was armed, and the leader must still take the keeper for armed when that happens.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(25);

/// Runs until the driver has ended.
pub(crate) async fn run(socket: PathBuf, handle: Handle) {
    let (mut messages, mut away_since, mut is_reported) = (handle.keeper_messages(), Instant::now(), false);
    while messages.has_changed().is_ok() {
        if let Ok(Ok(stream)) = timeout(RECONNECT_DELAY, UnixStream::connect(&socket)).await {
            if let Err(error) = exchange(stream, &mut messages, &handle).await {
                tracing::warn!(%error, "lost the connection to the keeper");
            }
            handle.send(Input::Keeper(KeeperEvent::Disconnected)).await;
            (away_since, is_reported) = (Instant::now(), false);
        } else if !is_reported && (!socket.exists() || away_since.elapsed() > KEEPER_TIMEOUT) {
            handle.send(Input::Keeper(KeeperEvent::Status { order_number: 0, status: KeeperStatus::Missing })).await;
            is_reported = true;
        }
        sleep(RECONNECT_DELAY).await;
    }
}

async fn exchange(stream: UnixStream, messages: &mut watch::Receiver<ToKeeper>, handle: &Handle) -> anyhow::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut lines = BufReader::new(reader).lines();
    messages.mark_changed();
    loop {
        tokio::select! {
            changed = messages.changed() => {
                changed?;
                let line = encode_line(&*messages.borrow_and_update());
                writer.write_all(&line).await?;
            }
            line = lines.next_line() => {
                let line = line?.ok_or_else(|| anyhow::anyhow!("it has ended"))?;
                let FromKeeper { order_number, status } = serde_json::from_str(&line)?;
                handle.send(Input::Keeper(KeeperEvent::Status { order_number, status })).await;
            }
        }
    }
}

/// The UUID that the firmware gives the machine, unless it is one of the two that mean "none".
pub(crate) fn read_machine_uuid(sysfs_root: &Path) -> Option<uuid::Uuid> {
    let text = std::fs::read_to_string(sysfs_root.join("sys/class/dmi/id/product_uuid")).ok()?;
    text.trim().parse().ok().filter(|uuid: &uuid::Uuid| !uuid.is_nil() && !uuid.is_max())
}
