//! Opens a member: data directory, log, state machine, Raft core and transport.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::errors::{InitializeError, RaftError};
use openraft::{Config, SnapshotPolicy};

use crate::apply::{Raft, StateMachineDriver};
use crate::error::OpenError;
use crate::handle::Handle;
use crate::local::{LocalMember, LocalMemberParts, StoreLimits};
use crate::machine::{DynStateMachine, StateMachine};
use crate::net::client::PeerClientFactory;
use crate::net::peers::Peers;
use crate::net::service::Service;
use crate::options::{self, MAX_PAYLOAD_BYTES, Options};
use crate::slot::MemberSlot;
use crate::snapshot::{Snapshot, SnapshotStore};
use crate::store::directory::{self, DataDirectory, io_error};
use crate::store::engine::Engine;
use crate::store::log::{LogCloser, LogStore};
use crate::store::tail::Tail;
use crate::types::{MemberInfo, SnapshotMeta};

/// Maximum number of entries in one message to a follower. Their total size is also limited.
const ENTRIES_PER_MESSAGE: u64 = 512;

/// Pauses between attempts to connect to an unreachable member. Short, because clusters have few members on fast
/// networks.
const RECONNECT_BACKOFF: &str = "50ms 100ms 200ms ...500ms";

/// Margin in milliseconds: a leader that cannot reach a majority sends no heartbeats for this much longer than its
/// lease and the election timeout together.
const QUORUM_PROBE_MARGIN_MS: u64 = 100;

/// Opens the data directory of a member, restores its state machine, and joins the cluster.
///
/// If the directory is new, the member joins the cluster that [`Options::initial_members`] describes. The returned service
/// must run so that the other members get responses; a cluster with a single member does not need it.
///
/// # Errors
/// See [`OpenError`]. Nothing in the directory is removed after an error.
pub async fn open<M: StateMachine>(options: Options, state_machine: M) -> Result<(Handle, Service), OpenError> {
    open_with(options, Box::new(state_machine), Box::new(|engine| engine)).await
}

/// Wraps the storage engine of the directory; tests use this to simulate disk failures.
pub(crate) type EngineWrapper = Box<dyn Fn(Arc<dyn Engine>) -> Arc<dyn Engine> + Send + Sync>;

fn open_with(
    options: Options,
    state_machine: Box<dyn DynStateMachine>,
    wrap: EngineWrapper,
) -> BoxFuture<'static, Result<(Handle, Service), OpenError>> {
    let opening = async move {
        let slot = MemberSlot::new();
        open_into_slot(&slot, &options, state_machine, &wrap).await?;
        Ok((Handle::new(Arc::clone(&slot)), Service { slot }))
    };
    opening.boxed()
}

/// Opens or reopens a member, and puts it into the slot that the handle and service use.
pub(crate) async fn open_into_slot(
    slot: &Arc<MemberSlot>,
    options: &Options,
    state_machine: Box<dyn DynStateMachine>,
    wrap: &EngineWrapper,
) -> Result<(), OpenError> {
    check_options(options)?;
    let (id, data_dir, policy) = (options.id, options.data_dir.clone(), options.snapshot_policy.clone());
    let start_failed = |reason: String| OpenError::StartFailed { id, reason };
    let opening = tokio::task::spawn_blocking(move || load(&data_dir, id, policy, state_machine));
    let LoadedDirectory { directory, machine, snapshots, meta } =
        opening.await.map_err(|error| start_failed(error.to_string()))??;
    let is_new = directory.is_new && meta.is_none();
    let machine = StateMachineDriver::new(machine, meta, Arc::clone(&snapshots));
    let DataDirectory { engine, tail, lock, .. } = directory;
    let metrics = Arc::clone(&slot.metrics_recorder);
    let observer = Box::new(move |elapsed| metrics.record_barrier(elapsed));
    let engine = wrap(engine);
    // Repairs what a crash left; this blocks.
    let starting =
        tokio::task::spawn_blocking(move || LogStore::start_observed(engine, tail, Box::new(lock), observer));
    let started = starting.await.map_err(|error| start_failed(error.to_string()))?;
    let (log, closer) = started.map_err(io_error("start the log in", &options.data_dir))?;
    tracing::info!(member = id, log_bytes = log.stats_reader().bytes(), "opened the log");
    start_raft_core(slot, options, LoadedMember { machine, snapshots, log, closer, is_new }).await
}

/// The loaded local state of a member, before it connects to others.
pub(crate) struct LoadedMember {
    pub(crate) machine: StateMachineDriver,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) log: LogStore,
    pub(crate) closer: LogCloser,
    /// Whether the directory has never stored anything.
    pub(crate) is_new: bool,
}

/// Starts the Raft core with the loaded state.
pub(crate) async fn start_raft_core(
    slot: &Arc<MemberSlot>,
    options: &Options,
    loaded: LoadedMember,
) -> Result<(), OpenError> {
    let config = config(options)?;
    let Options { id, data_dir, initial_members, connector, timing, snapshot_policy: _, max_payload_bytes, .. } =
        options.clone();
    let store_limits =
        StoreLimits { data_dir, max_store_bytes: options.max_store_bytes, min_free_bytes: options.min_free_bytes };
    let LoadedMember { machine, snapshots, log, closer, is_new } = loaded;
    let start_failed = |reason: String| OpenError::StartFailed { id, reason };
    let (applied, state_machine_failure, log_stats) =
        (machine.watch_applied_index(), machine.failure(), log.stats_reader());
    let peers = Arc::new(Peers::new(connector));
    let factory = PeerClientFactory { peers: Arc::clone(&peers) };
    let raft = Raft::new(id, Arc::new(config), factory, log, machine)
        .await
        .map_err(|fatal| start_failed(fatal.to_string()))?;
    // Waits until the Raft core runs. Before that, its metrics do not show the loaded log, and the first leader that
    // contacts this member would conclude that the member has lost its data.
    raft.with_raft_state(|_| ()).await.map_err(|fatal| start_failed(fatal.to_string()))?;
    peers.set_membership_source(raft.server_metrics());
    if is_new && !initial_members.is_empty() {
        let members: BTreeMap<u64, MemberInfo> =
            initial_members.iter().map(|member| (member.id, member.into())).collect();
        match raft.initialize(members).await {
            // Another member may have started first and already sent the initial membership.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(start_failed(error.to_string())),
        }
    } else if raft.voter_ids().eq([id]) {
        // A single member can start its election immediately.
        raft.trigger().elect(false).await.map_err(|fatal| start_failed(fatal.to_string()))?;
    }
    let election = timing.election_timeout_range.1;
    slot.set_member(Arc::new(LocalMember::new(LocalMemberParts {
        id,
        raft,
        snapshots,
        peers,
        max_payload_bytes,
        max_election_timeout: election,
        closer,
        applied,
        metrics_recorder: Arc::clone(&slot.metrics_recorder),
        state_machine_failure,
        log_stats,
        store_limits,
    })));
    Ok(())
}

/// What was loaded from the disk.
struct LoadedDirectory {
    directory: DataDirectory,
    machine: Box<dyn DynStateMachine>,
    snapshots: Arc<SnapshotStore>,
    meta: Option<SnapshotMeta>,
}

fn load(
    data_dir: &Path,
    id: u64,
    policy: options::SnapshotPolicy,
    mut machine: Box<dyn DynStateMachine>,
) -> Result<LoadedDirectory, OpenError> {
    let directory = directory::open(data_dir, id)?;
    let DataDirectory { tail, snapshots_dir: snapshots, log_dir: log, .. } = &directory;
    let (snapshots, meta) = restore(tail, snapshots, policy, log, machine.as_mut())?;
    Ok(LoadedDirectory { directory, machine, snapshots: Arc::new(snapshots), meta })
}

/// Loads the newest snapshot into the state machine, and checks that the log continues it without a gap.
pub(crate) fn restore(
    tail: &Tail,
    snapshots: &Path,
    policy: options::SnapshotPolicy,
    log: &Path,
    machine: &mut dyn DynStateMachine,
) -> Result<(SnapshotStore, Option<SnapshotMeta>), OpenError> {
    let store = SnapshotStore::open_with_policy(snapshots, policy)?;
    let current = store.current();
    let last = current.as_ref().and_then(|current| current.meta.last_log_id);
    directory::check_no_missing_entries(tail, snapshots, log, last)?;
    let meta = match current {
        Some(Snapshot { meta, snapshot: file }) => {
            file.restore(|from| machine.restore(from))
                .map_err(|source| OpenError::RestoreFailed { file: file.path().to_owned(), source })?;
            Some(meta)
        }
        None => None,
    };
    Ok((store, meta))
}

pub(crate) fn check_options(options: &Options) -> Result<(), OpenError> {
    let Options { id, initial_members, max_payload_bytes, .. } = options;
    let wrong = |reason: String| Err(OpenError::InvalidOptions { id: *id, reason });
    if !initial_members.is_empty() && initial_members.iter().all(|member| member.id != *id) {
        return wrong(
            "the list of initial members does not include this member; all members need the same complete list"
                .to_owned(),
        );
    }
    let ids: BTreeSet<_> = initial_members.iter().map(|member| member.id).collect();
    let names: BTreeSet<_> = initial_members.iter().map(|member| &member.name).collect();
    if ids.len() < initial_members.len() || names.len() < initial_members.len() {
        return wrong("two initial members have the same ID or name".to_owned());
    }
    if *max_payload_bytes > MAX_PAYLOAD_BYTES {
        return wrong(format!(
            "the maximum payload of {max_payload_bytes} bytes is above the limit of {MAX_PAYLOAD_BYTES} bytes"
        ));
    }
    Ok(())
}

fn config(options: &Options) -> Result<Config, OpenError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let Options { id, timing, snapshot_policy: snapshots, .. } = options;
    let config = Config {
        cluster_name: "berth".to_owned(),
        heartbeat_interval: millis(timing.heartbeat_interval),
        election_timeout_min: millis(timing.election_timeout_range.0),
        election_timeout_max: millis(timing.election_timeout_range.1),
        install_snapshot_timeout: millis(timing.snapshot_stall_timeout),
        max_payload_entries: ENTRIES_PER_MESSAGE,
        // The maintenance task decides when to create a snapshot: the number of entries alone does not show what a
        // snapshot costs.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: snapshots.entries_kept,
        backoff: Some(RECONNECT_BACKOFF.to_owned()),
        // A leader that can send but receives no responses stops sending, so that the others can elect a leader
        // that they can respond to.
        quorum_loss_probe_interval: Some(
            millis(timing.election_timeout_range.1).saturating_mul(2).saturating_add(QUORUM_PROBE_MARGIN_MS),
        ),
        // A candidate that cannot win does not cause an election.
        enable_pre_vote: Some(true),
        // The state machine is in memory, so a restarted leader must be elected again before it leads.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate().map_err(|error| OpenError::InvalidOptions { id: *id, reason: error.to_string() })
}

#[cfg(test)]
mod tests;
