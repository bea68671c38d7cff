//! Members for simulations: with disks in memory, seeded random numbers, and no threads of their own.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::apply::StateMachineDriver;
use crate::error::OpenError;
use crate::handle::Handle;
use crate::machine::{DynStateMachine, StateMachine};
use crate::net::service::Service;
use crate::open::{LoadedMember, check_options, restore, start_raft_core};
use crate::options::Options;
use crate::slot::MemberSlot;
use crate::snapshot::{SnapshotIdentity, SnapshotStore};
use crate::store::directory::io_error;
use crate::store::log::LogStore;

pub use crate::net::roundtrip::{MessageKind, roundtrip};
pub use crate::store::memory::{Ballot, DiskBug, SimulatedDisk, StoredEntry};

/// Turns this thread into a simulation: all random numbers of the Raft code are drawn from `seed`, and blocking work
/// runs on this thread.
pub fn enable_simulation(seed: u64) {
    crate::runtime::enable_simulation(seed);
}

/// Like [`open`](crate::open()), with the log and vote on `disk`. Snapshots are stored in [`Options::data_dir`], which
/// should be in memory.
///
/// # Errors
/// See [`OpenError`].
pub async fn open_with<M: StateMachine>(
    options: Options,
    state_machine: M,
    disk: &SimulatedDisk,
) -> Result<(Handle, Service), OpenError> {
    open_simulated(options, Box::new(state_machine), disk.clone()).await
}

fn open_simulated(
    options: Options,
    mut machine: Box<dyn DynStateMachine>,
    disk: SimulatedDisk,
) -> BoxFuture<'static, Result<(Handle, Service), OpenError>> {
    let opening = async move {
        check_options(&options)?;
        let directory = options.data_dir.join("snapshots");
        fs::create_dir_all(&directory).map_err(io_error("create the directory", &directory))?;
        let log = Path::new("the simulated disk");
        let tail = disk.load().map_err(io_error("read", log))?;
        let (snapshots, meta) = restore(&tail, &directory, options.snapshot_policy.clone(), log, machine.as_mut())?;
        let snapshots: Arc<SnapshotStore> = Arc::new(snapshots);
        let is_new = disk.is_empty() && meta.is_none();
        let machine = StateMachineDriver::new(machine, meta, Arc::clone(&snapshots));
        let pace = disk.clone();
        let (log, closer) = LogStore::start_simulated(Arc::new(disk), tail, move || pace.random_latency());
        let slot = MemberSlot::new();
        start_raft_core(&slot, &options, LoadedMember { machine, snapshots, log, closer, is_new }).await?;
        Ok((Handle::new(Arc::clone(&slot)), Service { slot }))
    };
    opening.boxed()
}

/// Receives the bytes of a snapshot file as if another member had sent them, and returns the index of the last log
/// entry that it covers. The file is written to `directory`, which should be in memory.
///
/// # Errors
/// If the bytes are not a snapshot file, or are damaged.
pub fn receive_snapshot(directory: &Path, bytes: &[u8]) -> io::Result<Option<u64>> {
    let store = Arc::new(SnapshotStore::open(directory).map_err(io::Error::other)?);
    let length = u64::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut incoming = store.start_receiving(SnapshotIdentity { last_log_id: None, length, digest: 0 })?;
    incoming.push(0, bytes, berth_frame::crc32(bytes))?;
    let snapshot = incoming.finish()?;
    snapshot.snapshot.discard_incoming();
    Ok(snapshot.meta.last_log_id.map(|last| last.index))
}
