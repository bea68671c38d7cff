//! Tests the replicated log, with one member and several concurrent proposers.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
use berth_raft::{
    BoxError, ByteStream, Bytes, Connector, Entry, Handle, Member, Options, ReadMode, SnapshotPolicy, StateMachine,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::runtime::Runtime;

use crate::AcknowledgedWrites;
use crate::acknowledged::WriterLine;

/// Number of concurrent proposers, so that entries share barriers.
const LANE_COUNT: usize = 8;

/// Longer than any operation takes on a busy machine.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// A state machine that stores the last number of each lane, and checks that none was skipped.
#[derive(Clone, Default)]
struct LaneStateMachine(Arc<Mutex<LaneState>>);

#[derive(Clone, Default, Debug)]
struct LaneState {
    last_numbers: [u64; LANE_COUNT],
    /// Description of the first entry that was damaged or out of order.
    first_error: Option<String>,
}

impl LaneStateMachine {
    fn state(&self) -> LaneState {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl StateMachine for LaneStateMachine {
    type Snapshot = LaneState;

    fn apply(&mut self, entries: &[Entry]) -> Vec<Bytes> {
        let mut applied = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for Entry { index, payload, .. } in entries {
            let was = parse_payload(payload).filter(|(lane, number)| number - 1 == applied.last_numbers[*lane]);
            match was {
                Some((lane, number)) => applied.last_numbers[lane] = number,
                None => {
                    let what = format!("entry {index} is not the next one of its lane: {:?}", parse_payload(payload));
                    applied.first_error.get_or_insert(what);
                }
            }
        }
        vec![Bytes::new(); entries.len()]
    }

    fn snapshot(&self) -> LaneState {
        self.state()
    }

    fn write(snapshot: &LaneState, out: &mut dyn io::Write) -> Result<(), BoxError> {
        match &snapshot.first_error {
            Some(wrong) => Err(wrong.clone().into()),
            None => Ok(snapshot.last_numbers.iter().try_for_each(|last| out.write_all(&last.to_le_bytes()))?),
        }
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> Result<(), BoxError> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let (numbers, rest) = bytes.as_chunks::<8>();
        let numbers: Vec<u64> = numbers.iter().copied().map(u64::from_le_bytes).collect();
        let last = numbers.try_into().map_err(|_| "the snapshot has the wrong length")?;
        if !rest.is_empty() {
            return Err("unexpected data follows the snapshot".into());
        }
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = LaneState { last_numbers: last, first_error: None };
        Ok(())
    }
}

/// A payload: lane, number, and a body computed from both, so that damage is detected. Most are small, some are longer
/// than one record of the store.
fn payload(lane: u64, number: u64) -> Bytes {
    let length = match (lane * 31 + number) % 100 {
        0 => 50_000,
        1..10 => 5_000,
        rest => rest * 10,
    };
    let mut bytes = Vec::new();
    bytes.extend(lane.to_le_bytes());
    bytes.extend(number.to_le_bytes());
    bytes.extend((0..length).map(|at| (lane ^ number ^ at).to_le_bytes()[0]));
    Bytes::from(bytes)
}

fn parse_payload(bytes: &Bytes) -> Option<(usize, u64)> {
    let (lane, rest) = bytes.split_first_chunk::<8>()?;
    let (number, _) = rest.split_first_chunk::<8>()?;
    let (lane, number) = (u64::from_le_bytes(*lane), u64::from_le_bytes(*number));
    let place = usize::try_from(lane).ok().filter(|place| *place < LANE_COUNT)?;
    (number > 0 && *bytes == payload(lane, number)).then_some((place, number))
}

/// A connector that reaches no other member.
struct UnreachableConnector;

impl Connector for UnreachableConnector {
    fn connect(&self, _: &Member) -> BoxFuture<'static, std::io::Result<Box<dyn ByteStream>>> {
        async { Err(std::io::ErrorKind::ConnectionRefused.into()) }.boxed()
    }
}

async fn open(dir: &Path) -> anyhow::Result<(Handle, LaneStateMachine)> {
    let lanes = LaneStateMachine::default();
    let member = Member { id: 1, name: "m1".into(), ..Member::default() };
    let mut options = Options::new(1, dir, vec![member], Arc::new(UnreachableConnector));
    // Frequent snapshots, so that some power failures happen during a compaction.
    options.snapshot_policy = SnapshotPolicy { entries_between: 500, entries_kept: 100, ..SnapshotPolicy::default() };
    let (handle, _service) = berth_raft::open(options, lanes.clone()).await?;
    handle
        .read_barrier(ReadMode::Index, OPERATION_TIMEOUT)
        .await
        .context("the only member did not become the leader")?;
    Ok((handle, lanes))
}

fn print_line(word: WriterLine) {
    println!("{word}");
}

pub(crate) fn write_until_killed(dir: &Path) -> anyhow::Result<()> {
    Runtime::new().context("cannot start a runtime")?.block_on(async {
        let (handle, lanes) = open(dir).await?;
        print_line(WriterLine::Term(handle.status().term));
        print_line(WriterLine::Ready);
        let last = lanes.state().last_numbers;
        let writing = (0..).zip(last).map(|(lane, mut number)| {
            let handle = handle.clone();
            async move {
                loop {
                    number += 1;
                    handle.propose(payload(lane, number), OPERATION_TIMEOUT).await?;
                    print_line(WriterLine::Acknowledged { lane, number });
                }
            }
        });
        futures::future::try_join_all(writing).await.map(|_: Vec<()>| ())
    })
}

pub(crate) fn verify(dir: &Path, acknowledged: &AcknowledgedWrites) -> anyhow::Result<()> {
    Runtime::new().context("cannot start a runtime")?.block_on(async {
        let (handle, lanes) = open(dir).await?;
        let (applied, term) = (lanes.state(), handle.status().term);
        handle.shutdown().await;
        if let Some(wrong) = applied.first_error {
            anyhow::bail!("{wrong}");
        }
        for (lane, number) in &acknowledged.lanes {
            let found = applied.last_numbers[usize::try_from(*lane).expect("a few lanes")];
            ensure!(found >= *number, "lane {lane}: number {number} was acknowledged, but the store ends at {found}");
        }
        ensure!(
            term > acknowledged.term,
            "the member was the leader in term {}, but restarted with term {term}: its vote is lost",
            acknowledged.term
        );
        Ok(())
    })
}
