//! Runs the readiness and liveness probes of all VMs, while this controller leads.
//!
//! Only verdicts are committed. The counts are in memory, so a new leader begins again with the initial delay. A probe
//! that does not get as far as the guest has no result: a host that the leader cannot reach must not restart its VMs.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_control::status::vm_status_on;
use berth_control::{Draft, Seal};
use berth_model::kube::{KubeKind, KubeObject, KubeProgress};
use berth_model::vm::{RunHistory, Vm, VmPhase};
use berth_model::{Actor, Meta, Revision, Uid};
use berth_state::Cluster;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior};

use crate::Api;
use crate::reconcile::note_progress;
use crate::show::instance;
use crate::source::{Body, Key, Source, VmSource};
use crate::status::Result;
use crate::subresource::power::end_run;
use crate::translate::probe::{LIVENESS, Probe, READINESS, probe};

/// Periods are whole seconds.
const TICK: Duration = Duration::from_secs(1);
/// Each takes a stream to a host. If more are due, those that have waited longest are first.
const MAX_RUNNING: usize = 256;

/// The UID of an instance, and the field of one of its probes.
type Id = (Uid, &'static str);
/// Each with its field.
type Probes = Vec<(&'static str, Probe)>;

struct Watched {
    key: Key,
    vm: Meta,
    probe: Probe,
    /// None while it runs.
    due: Option<Instant>,
    /// The last result, and how often it has occurred in a row.
    streak: (bool, u32),
}

#[derive(Default)]
struct Prober {
    /// The state that `watched` was made from.
    revision: Revision,
    /// The probes of each VirtualMachine by its UID, with the revision that has them, to decrypt each record only once.
    specs: BTreeMap<Uid, (Revision, Probes)>,
    watched: BTreeMap<Id, Watched>,
}

/// The source and the UID of its instance, if the guest runs.
fn running(view: &Cluster, key: &Key) -> Option<(VmSource, Uid)> {
    let Source::Vm(source) = key.source(view)? else { return None };
    let uid = instance::uid(&source)?;
    (vm_status_on(source.vm.as_ref()?, source.host.as_deref()).phase == VmPhase::Running).then_some((source, uid))
}

fn probes_of(seal: &dyn Seal, stored: &KubeObject) -> Probes {
    let Body { object, later_rules, .. } = Body::open(seal, stored).unwrap_or_default();
    let named = |name| Some((name, probe(&object["spec"]["template"]["spec"], name).ok()??));
    [READINESS, LIVENESS]
        .into_iter()
        .filter(|name| later_rules.allows_probe(name) == Some(true))
        .filter_map(named)
        .collect()
}

impl Prober {
    /// Watches the probes of the guests that run now, and no others.
    async fn follow(&mut self, view: &Cluster, seal: &dyn Seal) {
        if std::mem::replace(&mut self.revision, view.revision) == view.revision {
            return;
        }
        let (mut specs, mut watched) = (std::mem::take(&mut self.specs), std::mem::take(&mut self.watched));
        let records = view.projects.keys().flat_map(|project| view.kube.in_project(KubeKind::VirtualMachine, project));
        for stored in records.collect::<Vec<_>>() {
            let revision = stored.meta.revision;
            let known = specs.remove(&stored.meta.uid).filter(|(known, _)| *known == revision);
            let probes = known.map_or_else(|| probes_of(seal, stored), |(_, probes)| probes);
            for (name, probe) in &probes {
                let key = Key::of_stored(stored);
                let Some((VmSource { vm: Some(vm), .. }, uid)) = running(view, &key) else { break };
                let kept = watched.remove(&(uid, *name)).filter(|kept| kept.probe == *probe);
                let due = Some(Instant::now() + probe.initial_delay);
                let new = || Watched { key, vm: vm.meta.clone(), probe: probe.clone(), due, streak: (false, 0) };
                self.watched.insert((uid, *name), kept.unwrap_or_else(new));
            }
            self.specs.insert(stored.meta.uid, (revision, probes));
            tokio::task::coop::consume_budget().await;
        }
    }

    fn take_due(&mut self, limit: usize) -> Vec<(Id, Meta, Probe)> {
        let now = Instant::now();
        let mut due: Vec<_> =
            self.watched.iter_mut().filter(|(_, one)| one.due.is_some_and(|due| due <= now)).collect();
        due.sort_by_key(|(_, one)| one.due);
        let take = |(id, one): (&Id, &mut Watched)| {
            one.due = None;
            (*id, one.vm.clone(), one.probe.clone())
        };
        due.into_iter().take(limit).map(take).collect()
    }

    /// Returns the verdict, if there have been enough equal results.
    fn note(&mut self, id: Id, result: Option<bool>) -> Option<(Key, bool)> {
        let one = self.watched.get_mut(&id).filter(|one| one.due.is_none())?;
        one.due = Some(Instant::now() + one.probe.period);
        let has_passed = result?;
        one.streak = (has_passed, if one.streak.0 == has_passed { one.streak.1.saturating_add(1) } else { 1 });
        let threshold = if has_passed { one.probe.success_threshold } else { one.probe.failure_threshold };
        (one.streak.1 >= threshold).then(|| (one.key.clone(), has_passed))
    }
}

fn act(draft: &mut Draft, (uid, name): Id, key: &Key, has_passed: bool) -> Result<()> {
    let Some((source, _)) = running(draft.view(), key).filter(|(_, current)| *current == uid) else { return Ok(()) };
    let is_restarting = |vm: &Vm| {
        vm.observed.as_ref().is_some_and(|seen| RunHistory::from_observed(seen).last_started_run < vm.restart_count)
    };
    match &source.stored {
        Some(stored) if name == READINESS => {
            let progress = KubeProgress { ready_instance: has_passed.then_some(uid), ..stored.progress.clone() };
            note_progress(draft, &stored.key(), progress)
        }
        Some(_) if !has_passed && !source.vm.as_deref().is_some_and(is_restarting) => {
            end_run(draft, &Actor::leader(), &source, false)
        }
        _ => Ok(()),
    }
}

impl Api {
    /// Runs until it is aborted.
    pub async fn run_probes(self) {
        let (mut prober, mut checks, mut commits) =
            (Prober::default(), FuturesUnordered::new(), FuturesUnordered::new());
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let api = &self;
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let view = self.control.applied_state();
                    if !self.control.leadership().is_leader || !view.has_migrations() {
                        prober = Prober::default();
                        continue;
                    }
                    prober.follow(&view, self.control.seal()).await;
                    for (id, vm, probe) in prober.take_due(MAX_RUNNING.saturating_sub(checks.len() + commits.len())) {
                        checks.push(async move { (id, api.guests.check(&vm, &probe.check, probe.timeout).await) });
                    }
                }
                Some((id, result)) = checks.next() => {
                    let verdict = prober.note(id, result);
                    commits.extend(verdict.map(|(key, has_passed)| api.commit_verdict(id, key, has_passed)));
                }
                Some(()) = commits.next() => {}
            }
        }
    }

    /// What fails is done after the next probe.
    async fn commit_verdict(&self, id: Id, key: Key, has_passed: bool) {
        // Most verdicts change nothing, and need no proof that the state is the newest.
        let mut draft = self.control.draft(&self.control.applied_state());
        if act(&mut draft, id, &key, has_passed).is_err() || draft.is_empty() {
            return;
        }
        let (vm, verdict) = (format!("{}/{}", key.project, key.name), if has_passed { "passes" } else { "fails" });
        match self.transact(false, |draft| act(draft, id, &key, has_passed)).await {
            Ok(_) => tracing::info!("VM {vm} {verdict} its {}", id.1),
            Err(status) => tracing::debug!("cannot act on the {} of VM {vm}: {}", id.1, status.message),
        }
    }
}
