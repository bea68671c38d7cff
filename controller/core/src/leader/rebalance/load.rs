//! Asks the hosts once a minute how much CPU they and their VMs use, if the cluster rebalances by measured load.

use std::collections::{BTreeMap, VecDeque};

use berth_model::host::Liveness;
use berth_model::{HostUid, Millis};
use berth_planner::{CpuUse, MeasuredLoad};
use berth_state::Cluster;

use super::Event;
use crate::leader::duty::Step;
use crate::leader::request::HostCall;

pub(super) const SAMPLE_INTERVAL: Millis = Millis::seconds(60);
/// A host is busy when so many samples in a row are above the limit. They cover the time between two searches.
const SAMPLE_COUNT: usize = 5;
/// Enough that a few hosts which do not answer leave room for the others.
const MAX_PARALLEL_CALLS: usize = 32;

#[derive(Default)]
pub(super) struct LoadSampler {
    /// The oldest first, and without gaps.
    samples: BTreeMap<HostUid, VecDeque<CpuUse>>,
    /// Hosts that this round has not asked yet.
    unasked: Vec<HostUid>,
    calls_in_flight: usize,
}

impl LoadSampler {
    pub(super) fn start_round(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        if view.mobility_spec().busy_cpu_percent.is_none() {
            return self.samples.clear();
        }
        let is_alive = |host: &HostUid| view.hosts.get(host).is_some_and(|host| host.liveness == Liveness::Alive);
        self.samples.retain(|host, _| is_alive(host));
        if self.calls_in_flight == 0 {
            self.unasked = view.hosts.keys().copied().filter(is_alive).collect();
            self.ask_more(step);
        }
    }

    pub(super) fn record(&mut self, host: HostUid, sample: Option<CpuUse>, step: &mut Step<'_, Event>) {
        self.calls_in_flight -= 1;
        match sample {
            None => drop(self.samples.remove(&host)),
            Some(mut sample) => {
                // Invariant: Hosts report only about themselves.
                let vms = step.view.vms_on(host).map(|vm| vm.uid());
                sample.by_vm = vms.filter_map(|vm| Some((vm, *sample.by_vm.get(&vm)?))).collect();
                let samples = self.samples.entry(host).or_default();
                if samples.len() == SAMPLE_COUNT {
                    samples.pop_front();
                }
                samples.push_back(sample);
            }
        }
        self.ask_more(step);
    }

    fn ask_more(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        while self.calls_in_flight < MAX_PARALLEL_CALLS
            && let Some(uid) = self.unasked.pop()
        {
            let Some(host) = view.hosts.get(&uid) else { continue };
            let reply = step.reply(move |answer: Result<CpuUse, _>| Event::Sampled(uid, answer.ok()));
            step.call(host, HostCall::ReadCpuUse(reply));
            self.calls_in_flight += 1;
        }
    }

    pub(super) fn measured_load(&self, view: &Cluster) -> MeasuredLoad {
        let Some(busy_percent) = view.mobility_spec().busy_cpu_percent.map(u64::from) else {
            return MeasuredLoad::default();
        };
        let mut load = MeasuredLoad { busy_percent, ..MeasuredLoad::default() };
        for (host, samples) in &self.samples {
            if samples.len() == SAMPLE_COUNT && samples.iter().all(|sample| sample.percent() > busy_percent) {
                load.busy_hosts.insert(*host);
            }
            load.hosts.extend(average(samples).map(|average| (*host, average)));
        }
        load
    }
}

/// For the VMs of the latest sample. One that has just arrived counts fully, and one that has left not at all.
fn average(samples: &VecDeque<CpuUse>) -> Option<CpuUse> {
    let mean = |values: Vec<u64>| values.iter().copied().fold(0, u64::saturating_add) / values.len().max(1) as u64;
    let sum_of_vms = |measured: &CpuUse| measured.by_vm.values().copied().fold(0, u64::saturating_add);
    let latest = samples.back()?;
    let mut average = CpuUse { capacity: latest.capacity, ..CpuUse::default() };
    for vm in latest.by_vm.keys() {
        average.by_vm.insert(*vm, mean(samples.iter().filter_map(|sample| sample.by_vm.get(vm).copied()).collect()));
    }
    let of_host = mean(samples.iter().map(|sample| sample.total.saturating_sub(sum_of_vms(sample))).collect());
    average.total = of_host.saturating_add(sum_of_vms(&average));
    Some(average)
}
