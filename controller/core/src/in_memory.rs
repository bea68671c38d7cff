//! A controller in memory, for the tests of the APIs.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use berth_model::ceph::{CephOrder, CephReport};
use berth_model::failover::{BmcReading, PowerAction, WitnessCall};
use berth_model::host::Host;
use berth_model::session::UserData;
use berth_model::storage::{
    BackupAnswer, BackupCall, BackupCheck, DiskListing, DiskSearch, Peer, PoolOnHost, PoolProbe, Task, TaskStatus,
};
use berth_model::testing::NOW;
use berth_model::{Millis, Sealed, Term, Timestamp, Uid};
use berth_state::invariants::check_invariants;
use berth_state::{Batch, Change, Cluster, CommandAnswer, apply, record};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::ports::{BmcAccess, CallError, CpuUse, Hosts, Readable};
use crate::{Consensus, ConsensusError, Control, Environment, Leadership, Publisher, Seal};

type Observer = Box<dyn Fn(&Cluster, &[Change]) + Send + Sync>;

/// The log of a cluster with one controller, and the resulting state.
pub struct Log {
    observer: Observer,
    agreed: Mutex<Cluster>,
    publisher: Publisher,
    leadership: watch::Sender<Leadership>,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log").finish_non_exhaustive()
    }
}

impl Log {
    /// Encodes, decodes and applies a batch as members do. Panics if the batch cannot be decoded, which would stop all
    /// members, or if the state violates an invariant.
    pub fn commit(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        let written = record::encode_batch(batch).map_err(|error| ConsensusError::Stopped(error.to_string()))?;
        let read = record::decode_batch(&written).expect("an encoded batch can be decoded");
        assert_eq!(read, *batch, "decoding returns the encoded batch");
        let mut agreed = self.agreed.lock().unwrap_or_else(PoisonError::into_inner);
        let (answers, changes) = apply::apply(&mut agreed, &read);
        let broken = check_invariants(&agreed);
        assert!(broken.is_empty(), "after {batch:?}: {broken:?}");
        (self.observer)(&agreed, &changes);
        self.publisher.publish(&agreed, &changes);
        let written = record::encode_command_answers(&answers).expect("answers can be encoded");
        assert_eq!(record::decode_command_answers(&written).expect("encoded answers can be decoded"), answers);
        Ok(answers)
    }
}

#[async_trait]
impl Consensus for Log {
    async fn propose(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        // Lets another request get in between, as replication does.
        tokio::task::yield_now().await;
        self.commit(batch)
    }

    async fn propose_as_leader(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        self.commit(batch)
    }

    async fn read_barrier(&self) -> Result<(), ConsensusError> {
        Ok(())
    }

    fn controller_addresses(&self) -> Vec<String> {
        vec!["10.0.0.101:7440".into()]
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
}

/// A fixed wall clock and predictable random numbers, so that an input always has the same effect.
#[derive(Debug)]
struct FixedEnvironment {
    random_count: Mutex<u128>,
    /// By tokio's clock, which tests control.
    started: Instant,
}

impl Environment for FixedEnvironment {
    fn now(&self) -> Timestamp {
        NOW
    }

    fn uptime(&self) -> Millis {
        Millis(self.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX))
    }

    fn random(&self) -> u128 {
        let mut drawn = self.random_count.lock().unwrap_or_else(PoisonError::into_inner);
        *drawn += 1;
        0x00ff_0000_0000 + *drawn
    }
}

/// Stores secrets without encryption.
#[derive(Debug)]
struct NoSeal;

impl Seal for NoSeal {
    fn seal(&self, secret: &[u8], context: &[u8]) -> Result<Sealed, String> {
        Ok(Sealed { key_id: "glass".into(), nonce: context.to_vec(), ciphertext: secret.to_vec() })
    }

    fn open(&self, sealed: &Sealed, _context: &[u8]) -> Result<UserData, String> {
        Ok(UserData(sealed.ciphertext.clone()))
    }
}

/// Hosts that never answer a call.
#[derive(Debug)]
pub struct SilentHosts;

#[async_trait]
impl Hosts for SilentHosts {
    async fn run_task(&self, _: &Host, _: &Task) -> Result<TaskStatus, CallError> {
        pending().await
    }

    async fn probe_pools(&self, _: &Host, _: &[PoolProbe]) -> Result<Vec<PoolOnHost>, CallError> {
        pending().await
    }

    async fn check_backups(&self, _: &Host, _: &BackupCheck) -> Result<BTreeMap<Uid, String>, CallError> {
        pending().await
    }

    async fn call_backup_pool(&self, _: &Host, _: &BackupCall) -> Result<BackupAnswer, CallError> {
        pending().await
    }

    async fn run_ceph_order(&self, _: &Host, _: &CephOrder) -> Result<CephReport, CallError> {
        pending().await
    }

    async fn list_disks(&self, _: &Host, _: &DiskSearch) -> Result<DiskListing, CallError> {
        pending().await
    }

    async fn read_cpu_use(&self, _: &Host) -> Result<CpuUse, CallError> {
        pending().await
    }

    async fn witness(&self, _: &Host, _: &[WitnessCall]) -> Result<Vec<u64>, CallError> {
        pending().await
    }

    async fn read_bmc(&self, _: &BmcAccess) -> Result<BmcReading, String> {
        pending().await
    }

    async fn switch_power(&self, _: &BmcAccess, _: PowerAction) -> Result<(), String> {
        pending().await
    }

    async fn directory_report(&self) {
        pending::<()>().await;
    }

    fn permit(&self, _: &Host, _: &Host, _: Readable<'_>) -> Option<Peer> {
        None
    }

    fn close_idle_connections(&self) {}
}

/// A controller that is the leader.
#[derive(Debug)]
pub struct TestController {
    pub control: Control,
    pub log: Arc<Log>,
}

impl TestController {
    /// `observer` gets the state and the changes after each batch, before any reader does.
    pub fn new(cluster: &Cluster, observer: impl Fn(&Cluster, &[Change]) + Send + Sync + 'static) -> Self {
        let (publisher, views) = Publisher::new();
        publisher.publish_snapshot(cluster);
        let leadership = Leadership { term: Term(1), is_leader: true, leader_api: Some("10.0.0.101:7440".into()) };
        let leadership = watch::Sender::new(leadership);
        let log =
            Arc::new(Log { observer: Box::new(observer), agreed: Mutex::new(cluster.clone()), publisher, leadership });
        let (clock, seal) =
            (Arc::new(FixedEnvironment { random_count: Mutex::new(0), started: Instant::now() }), Arc::new(NoSeal));
        Self { control: Control::new(Arc::clone(&log) as _, clock, seal, views), log }
    }
}
