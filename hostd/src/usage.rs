//! Measures every 10 seconds what this host and its VMs use, and stores it.
//!
//! Rates are computed from the same counters as the metrics. If a counter went back, because a VM was restarted, the rate is
//! unknown: there are gaps in the history, but no invented values.

mod measurement;
mod sampler;
mod timeline;

use std::sync::Arc;
use std::time::Duration;

use berth_hostsys::memory::release_free_memory;
use berth_hostsys::usage::MachineUsage;
use berth_model::{Millis, Timestamp};
use berth_usage::{History, Options, Recorder, Round, Subject, UsageError, add_rounds};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::driver::Handle;
use crate::metrics::VmStatsSource;
use sampler::Sampler;
use timeline::Timeline;

/// How often the host and its VMs are measured.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// How long reading the history may take, and storing the last measurements when the daemon stops.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// The figures of the latest measurement of the host and its VMs.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct CurrentUsage {
    /// End of the measurement.
    pub(crate) at: Timestamp,
    pub(crate) round: Round,
    pub(crate) machine: MachineUsage,
}

/// Current and stored usage. Cheap to clone.
#[derive(Clone, Debug)]
pub struct UsageMonitor {
    current: watch::Receiver<Option<Arc<CurrentUsage>>>,
    timeline: watch::Receiver<Timeline>,
    /// `None` if the history is switched off.
    recorder: Option<Recorder>,
}

impl UsageMonitor {
    /// Starts to measure until `stop`. The task ends when everything is stored.
    pub(crate) fn start(
        config: &Config,
        backend: Arc<dyn VmStatsSource>,
        driver: Handle,
        stop: &CancellationToken,
    ) -> (Self, JoinHandle<()>) {
        let (sender, current) = watch::channel(None);
        let (timeline_sender, timeline) = watch::channel(Timeline::default());
        let options = Options {
            directory: config.data_dir.join("usage"),
            full_days: config.usage_detailed_days.into(),
            summary_days: config.usage_days.into(),
            release_memory: release_free_memory,
        };
        let recorder = (config.usage_days > 0).then(|| Recorder::start(options)).transpose();
        let recorder = recorder.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot start the thread that stores usage figures");
            None
        });
        let sampler = Sampler::new(config.sysfs_root.clone(), backend, driver, config.usage_vms_per_turn.into());
        let measure = measure_until_stopped(sampler, sender, timeline_sender, recorder.clone(), stop.clone());
        let task = berth_telemetry::tasks::spawn_until(stop, "usage", measure);
        (Self { current, timeline, recorder }, task)
    }

    pub(crate) fn current(&self) -> Option<Arc<CurrentUsage>> {
        self.current.borrow().clone()
    }

    /// The stored usage of a subject.
    pub(crate) async fn read(
        &self,
        subject: Subject,
        range: (Timestamp, Timestamp),
        step: Millis,
    ) -> Result<History, UsageError> {
        let Some(recorder) = &self.recorder else { return Err(UsageError::Busy) };
        // What is stored in between is contained twice, which changes no average and no peak.
        let unsaved = self.timeline.borrow().unsaved.clone();
        let (sender, answer) = oneshot::channel();
        recorder.read(subject, range, step, move |read| drop(sender.send(read)));
        let Ok(Ok(read)) = timeout(STORE_TIMEOUT, answer).await else { return Err(UsageError::Busy) };
        let History { points, detailed_from } = read?;
        Ok(History { points: add_rounds(&points, &unsaved, subject, range, step), detailed_from })
    }
}

async fn measure_until_stopped(
    mut sampler: Sampler,
    current: watch::Sender<Option<Arc<CurrentUsage>>>,
    timeline: watch::Sender<Timeline>,
    recorder: Option<Recorder>,
    stop: CancellationToken,
) {
    let store = |rounds| {
        if let Some(recorder) = &recorder {
            recorder.append(rounds);
        }
    };
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let Ok((measured, returned)) = spawn_blocking(move || (sampler.measure(), sampler)).await else { break };
        sampler = returned;
        let Some(measured) = measured else { continue };
        let (at, machine) = (measured.at.wall, measured.machine);
        timeline.send_modify(|timeline| {
            if let Some(round) = timeline.add(measured) {
                current.send_replace(Some(Arc::new(CurrentUsage { at, round, machine })));
            }
            timeline.take_complete_record().into_iter().for_each(store);
        });
    }
    timeline.send_modify(|timeline| std::iter::from_fn(|| timeline.take_record()).for_each(store));
    if let Some(recorder) = recorder {
        let _ = spawn_blocking(move || recorder.close(STORE_TIMEOUT)).await;
    }
}
