//! While this controller leads: checks the pools of hosts, sends them the tasks of jobs, distributes images, and
//! after a restore looks for disks that have moved.
//!
//! Nothing here must be remembered. A new leader finds all work in the state, and hosts recognise tasks that they have.

mod damage;
mod hosts;
mod images;
mod jobs;
mod probes;
mod search;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_control::{Control, Environment as _};
use berth_model::Uid;
use berth_state::Cluster;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use damage::update_marks;
pub(crate) use hosts::StorageHosts;
pub(crate) use images::fetch as fetch_image;

use crate::environment::SystemEnvironment;

/// Pause after each look at the state, so that a busy cluster's changes are seen in batches.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Is added for each host, because a look at a large cluster costs more.
const BATCH_DELAY_PER_HOST: Duration = Duration::from_micros(200);
/// Pause after a call that failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often to check whether this controller leads. Tasks are sent only after a linearizable read, so this need not
/// be exact.
const LEADERSHIP_INTERVAL: Duration = Duration::from_millis(200);

/// Runs until it is aborted.
pub(crate) async fn run(control: Control, hosts: StorageHosts) {
    let until_leading = async |is_leading: bool| {
        while (control.leadership().is_leader && control.applied_state().has_storage_jobs()) != is_leading {
            tokio::time::sleep(LEADERSHIP_INTERVAL).await;
        }
    };
    loop {
        until_leading(true).await;
        let _workers = [
            tokio::spawn(probes::run(control.clone(), hosts.clone())),
            tokio::spawn(jobs::run(control.clone(), hosts.clone())),
            tokio::spawn(search::run(control.clone(), hosts.clone())),
            tokio::spawn(images::distribute(control.clone(), hosts.clone())),
            tokio::spawn(images::clean_up(control.clone(), hosts.clone())),
        ]
        .map(AbortOnDropHandle::new);
        until_leading(false).await;
    }
}

/// One tokio task for each key. All are aborted when this is dropped.
struct Workers<K>(BTreeMap<K, AbortOnDropHandle<()>>);

impl<K: Ord + Copy> Workers<K> {
    /// Starts the work for every key that has none running.
    fn ensure<F>(&mut self, keys: impl IntoIterator<Item = K>, work: impl Fn(K) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.0.retain(|_, worker| !worker.is_finished());
        for key in keys {
            self.0.entry(key).or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(work(key))));
        }
    }
}

/// Waits for a change of the state, but not longer than a second.
async fn next_change(states: &mut watch::Receiver<Arc<Cluster>>) {
    let hosts = u32::try_from(states.borrow().hosts.len()).unwrap_or(u32::MAX);
    tokio::time::sleep(BATCH_DELAY + BATCH_DELAY_PER_HOST * hosts).await;
    drop(tokio::time::timeout(Duration::from_secs(1), states.changed()).await);
}

fn fresh_uid() -> Uid {
    Uid::from_bits(SystemEnvironment.random())
}
