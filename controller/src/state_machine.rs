//! State machine of the replicated log: applies entries, returns their results, and publishes changes to the readers on this
//! member.

use std::io::{Read, Write};

use berth_control::Publisher;
use berth_kube::Journal;
use berth_raft::{BoxError, Entry, StateMachine};
use berth_state::{Batch, Body, Cluster, Command, apply, record};
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;

use crate::divergence::Halt;

/// One report can concern all VMs of its host.
const MAX_QUICK_COMMANDS: usize = 64;

#[derive(Debug)]
pub(crate) struct ClusterStateMachine {
    cluster: Cluster,
    publisher: Publisher,
    journal: Journal,
    halt: Halt,
    applied_commands: Counter,
}

impl ClusterStateMachine {
    pub(crate) fn new(publisher: Publisher, halt: Halt) -> Self {
        Self {
            cluster: Cluster::default(),
            publisher,
            journal: Journal::default(),
            halt,
            applied_commands: Counter::default(),
        }
    }

    /// Records all changes for the watches of the Kubernetes API.
    pub(crate) fn with_journal(self, journal: Journal) -> Self {
        Self { journal, ..self }
    }

    /// Counts every applied command with this counter.
    pub(crate) fn with_command_counter(self, commands: Counter) -> Self {
        Self { applied_commands: commands, ..self }
    }

    fn apply_decoded(&mut self, entries: &[Entry], batches: impl Iterator<Item = Batch>) -> Vec<Bytes> {
        let mut answers = Vec::with_capacity(entries.len());
        let mut all_changes = Vec::new();
        for (entry, batch) in entries.iter().zip(batches) {
            let (applied, changes) = apply::apply(&mut self.cluster, &batch);
            self.applied_commands.inc_by(batch.commands.len() as u64);
            let answer = record::encode_command_answers(&applied)
                .unwrap_or_else(|reason| panic!("the answer to log entry {} cannot be encoded: {reason}", entry.index));
            answers.push(Bytes::from(answer));
            self.journal.record(&self.cluster, &changes);
            all_changes.extend(changes);
        }
        self.publisher.publish(&self.cluster, &all_changes);
        answers
    }
}

/// Takes batches until one shows that they may not keep the thread of the consensus, and tells whether they may. The rest
/// stays encoded, since a replay can bring hundreds of large entries at once.
fn take_while_quick(batches: &mut impl Iterator<Item = Batch>) -> (Vec<Batch>, bool) {
    let (mut taken, mut command_count) = (Vec::new(), 0);
    for batch in batches {
        let is_quick = batch.commands.iter().flat_map(steps_of).all(|step| {
            command_count += 1;
            command_count <= MAX_QUICK_COMMANDS && is_frequent(&step.body)
        });
        taken.push(batch);
        if !is_quick {
            return (taken, false);
        }
    }
    (taken, true)
}

/// Each write of the Kubernetes API is a transaction.
fn steps_of(command: &Command) -> &[Command] {
    match &command.body {
        Body::Transaction { steps } => steps,
        _ => std::slice::from_ref(command),
    }
}

/// These commands are saved a change of threads. Size says little about others: a few bytes for each host of a lost rack
/// change the status of thousands of VMs.
const fn is_frequent(body: &Body) -> bool {
    matches!(
        body,
        Body::CreateVm { .. } | Body::Assign { .. } | Body::ReportHost { .. } | Body::SetLabels { .. } | Body::Kube(_)
    )
}

impl StateMachine for ClusterStateMachine {
    type Snapshot = Cluster;

    /// An unreadable record halts this member and is never skipped (invariant: Unknown records halt). The log stops when its
    /// state machine panics, but the process keeps running and reports why it does not serve.
    fn apply(&mut self, entries: &[Entry]) -> Vec<Bytes> {
        if let Some(reason) = self.halt.fatal_reason() {
            panic!("BE-5031: this controller stopped serving: {reason}");
        }
        let decode = |entry: &Entry| {
            record::decode_batch(&entry.payload)
                .unwrap_or_else(|reason| panic!("log entry {} cannot be read: {reason}", entry.index))
        };
        let mut batches = entries.iter().map(decode);
        let (first_batches, is_quick) = take_while_quick(&mut batches);
        let work = || self.apply_decoded(entries, first_batches.into_iter().chain(batches));
        if is_quick { work() } else { berth_raft::run_blocking(work) }
    }

    fn snapshot(&self) -> Cluster {
        self.cluster.clone()
    }

    fn write(snapshot: &Cluster, out: &mut dyn Write) -> Result<(), BoxError> {
        Ok(record::write_snapshot(snapshot, out)?)
    }

    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError> {
        self.cluster = record::read_snapshot(from)?;
        self.journal.reset(&self.cluster);
        self.publisher.publish_snapshot(&self.cluster);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
