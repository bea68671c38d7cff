//! The tasks that make the kernel keep what is booked (decision 34): dedicated threads, CPU weights, and memory.
//!
//! They run beside the agent, because none of them may delay a step of a VM, and all of them work without controllers. What
//! they should achieve is decided in `berth-host`. Each reports a condition of the host.

pub mod isolation;
mod memory;
mod priorities;

use std::sync::Arc;

use berth_telemetry::tasks::Tasks;
use tokio::sync::Notify;

use crate::backend::HostBackend;
use crate::config::Config;
use crate::driver::Handle;
use crate::metrics::DaemonMetrics;

/// `domain_events` is notified when something has happened to a domain.
pub(crate) fn spawn(
    tasks: &mut Tasks,
    config: &Config,
    backend: &Arc<HostBackend>,
    handle: &Handle,
    metrics: DaemonMetrics,
    domain_events: Arc<Notify>,
) {
    tasks.spawn("isolation", isolation::run(config.clone(), handle.clone()));
    tasks.spawn("priorities", priorities::run(Arc::clone(backend), handle.clone(), domain_events));
    tasks.spawn_endless("memory", memory::run(config.clone(), Arc::clone(backend), handle.clone(), metrics));
}

/// Lets a task do blocking work with its state. A panic ends the daemon, as in the task itself.
async fn run_blocking<S: Send + 'static, T: Send + 'static>(
    mut state: S,
    work: impl FnOnce(&mut S) -> T + Send + 'static,
) -> (S, T) {
    let task = tokio::task::spawn_blocking(move || {
        let result = work(&mut state);
        (state, result)
    });
    match task.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => std::future::pending().await,
    }
}
