//! Keeps this host connected to the servers that probes name. That may take minutes, so it happens beside the probes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use berth_hoststorage::pool::server::{Connection, connect, find_connection};
use berth_model::Uid;
use berth_model::storage::{PoolOnHost, PoolProbe};

use super::lock;
use super::outcome::{Result, failure};

const RETRY_DELAY: Duration = Duration::from_secs(10);
/// While the pool works.
const SLOW_RETRY_DELAY: Duration = Duration::from_secs(30);

/// By pool.
#[derive(Default)]
pub(super) struct Servers(Arc<Mutex<HashMap<Uid, Attempts>>>);

#[derive(Default)]
struct Attempts {
    is_running: bool,
    ended_at: Option<Instant>,
    failure: Option<String>,
}

impl Servers {
    /// Fails unless the pool can be probed. Returns why a part of the connection is missing.
    pub(super) fn ensure_connected(&self, probe: &PoolProbe) -> Result<Option<String>> {
        let (pool, Some(server)) = (probe.pool.clone(), probe.server.clone()) else { return Ok(None) };
        let (connection, mut all) = (find_connection(&pool.kind, &server), lock(&self.0));
        let attempts = all.entry(pool.uid).or_default();
        let delay = match connection {
            Connection::Complete => {
                attempts.failure = None;
                return Ok(None);
            }
            Connection::Partial => SLOW_RETRY_DELAY,
            Connection::Missing => RETRY_DELAY,
        };
        if !attempts.is_running && attempts.ended_at.is_none_or(|ended| ended.elapsed() > delay) {
            attempts.is_running = true;
            let all = Arc::clone(&self.0);
            std::thread::spawn(move || {
                let failure = connect(&pool.kind, &server).err().map(|error| error.to_string());
                lock(&all).insert(pool.uid, Attempts { is_running: false, ended_at: Some(Instant::now()), failure });
            });
        }
        match (connection, &attempts.failure) {
            (Connection::Missing, Some(cause)) => Err(failure!("{cause}")),
            (Connection::Missing, None) => {
                Err(failure!("{}: the host is connecting to its server", PoolOnHost::PREPARING))
            }
            (_, cause) => Ok(cause.clone()),
        }
    }
}
