//! Benchmark of the Kubernetes API: three controllers compared with kube-apiserver on etcd, and with etcd alone.
//!
//! The systems take turns within each round, and each ratio is computed within a round, because the machine's speed may change
//! between rounds. Any failed request ends the benchmark, so that no system is fast by refusing.

mod apiserver;
mod client;
mod watchers;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Keys, System};
use crate::report::{Better, Report, Series};
use crate::{raft, usage, wire};
use client::{Client, Protocol};

/// Number of objects that are read and updated: one page of kubectl.
const OBJECTS: usize = 500;
/// Number of concurrent clients that write, each with its own connection.
const WRITERS: usize = 64;
/// Namespace of the objects that are read and updated.
const LISTED: &str = "listed";
/// Namespace of the objects that are created, so that the list keeps its length.
const GROWING: &str = "growing";
/// Pause before each turn, in which the previous system finishes its work in the background.
const PAUSE: Duration = Duration::from_millis(100);
/// Time by which a turn may exceed its duration.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Run one round and create 2,000 VMs instead of 50,000, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Path of the program kube-apiserver [default: compare with etcd only]
    #[arg(long)]
    apiserver: Option<PathBuf>,
    /// Number of rounds, in each of which every system is measured once [default: 5, with --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Duration of each measurement in milliseconds
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=600_000))]
    millis: u64,
    /// Measure only this part [default: both]
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Directory for all data, on the disk to measure
    #[arg(long, default_value = "target/bench")]
    folder: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Latency of reads and rate of writes, against the other systems
    Requests,
    /// Memory of a controller per watcher
    Watchers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Load {
    /// Reads one object linearizably.
    Get,
    /// Reads all objects of a namespace linearizably.
    List,
    /// Reads them from the server's own state, which may be stale, as an informer does at its start.
    StaleList,
    /// Updates an object, and takes the time from the request until a watcher on another connection has the event.
    Watch,
    /// Creates objects with this number of clients.
    Create(usize),
    /// Replaces objects with this number of clients, none of which writes the objects of another.
    Update(usize),
}

const LOADS: [Load; 7] = [
    Load::Get,
    Load::List,
    Load::StaleList,
    Load::Watch,
    Load::Create(1),
    Load::Create(WRITERS),
    Load::Update(WRITERS),
];

impl Load {
    /// Name of its metric, with its unit and direction.
    fn metric(self) -> (String, &'static str, Better) {
        let latency = |name: &str| (format!("{name}_p50"), "ms", Better::Lower);
        match self {
            Self::Get => latency("get"),
            Self::List => latency("list"),
            Self::StaleList => latency("stale_list"),
            Self::Watch => latency("watch"),
            Self::Create(clients) => (format!("creates_clients_{clients}"), "per_s", Better::Higher),
            Self::Update(clients) => (format!("updates_clients_{clients}"), "per_s", Better::Higher),
        }
    }

    fn value(self, turn: &Turn) -> f64 {
        match self {
            Self::Get | Self::List | Self::StaleList | Self::Watch => turn.latencies_ms.median(),
            Self::Create(_) | Self::Update(_) => turn.per_second,
        }
    }
}

/// Result of one system in one round with one load.
struct Turn {
    latencies_ms: Series,
    per_second: f64,
    /// CPU time per request in all processes of the system, in milliseconds.
    cpu_ms: f64,
}

/// A running system with its clients.
struct Subject<'a> {
    name: &'static str,
    /// The process that serves the API, if the members do not. It is dropped before them.
    apiserver: Option<tokio::process::Child>,
    cluster: Cluster<'a>,
    /// The leader and its term when the clients connected.
    leader: (usize, u64),
    clients: Vec<Client>,
    /// Counts the requests, so that each write has new content and each created object a new name.
    serial: Cell<usize>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    // With one thread, no latency includes a handover between threads of the load generator.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop = berth_telemetry::shutdown_signal().context("cannot install signal handlers")?;
        stop.run_until_cancelled(Box::pin(measure(args))).await.context("interrupted")?
    })
}

async fn measure(args: &Args) -> Result<()> {
    let dir = std::path::absolute(&args.folder)?.join("kube");
    let remove = || std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()));
    if dir.exists() {
        remove()?;
    }
    let (keys, mut report) = (Keys::make(&dir.join("tls"))?, Report::of("kube", args.json));
    let stolen = usage::stolen()?;
    if args.only != Some(Part::Watchers) {
        compare(args, &dir, &keys, &mut report).await?;
    }
    if args.only != Some(Part::Requests) {
        let vms = if args.quick { 2000 } else { 50_000 };
        watchers::run(&dir.join("watchers"), &keys, vms, &mut report).await?;
    }
    report.progress(format_args!("steal time: {:.1} s", usage::stolen()? - stolen));
    remove()?;
    report.print()
}

async fn compare(args: &Args, dir: &Path, keys: &Keys, report: &mut Report) -> Result<()> {
    report.progress(raft::etcd_version().await?);
    let mut subjects = vec![
        Subject::start("berth", System::Controller, None, dir, keys).await?,
        Subject::start("etcd", System::Etcd, None, dir, keys).await?,
    ];
    if let Some(program) = &args.apiserver {
        report.progress(apiserver::version(program).await?);
        subjects.push(Subject::start("apiserver", System::Etcd, Some(program), dir, keys).await?);
    }
    let duration = Duration::from_millis(args.millis);
    for subject in &subjects {
        for load in LOADS {
            subject.turn(load, duration / 5).await.context("the warm-up failed")?;
        }
    }
    // Indexed by load, system and round.
    let mut values = LOADS.map(|_| vec![Vec::new(); subjects.len()]);
    for round in 1..=usize::from(args.rounds.unwrap_or(if args.quick { 1 } else { 5 })) {
        for (load, values) in LOADS.into_iter().zip(&mut values) {
            for place in (0..subjects.len()).map(|place| (place + round) % subjects.len()) {
                let turn = subjects[place].turn(load, duration).await?;
                report.progress(format_args!(
                    "round {round}, {:<18} {:<9} {:>6.0}/s  p50 {:.2}  p99 {:.2} ms; {:.2} ms of CPU time per request",
                    load.metric().0,
                    subjects[place].name,
                    turn.per_second,
                    turn.latencies_ms.median(),
                    turn.latencies_ms.quantile(0.99),
                    turn.cpu_ms
                ));
                values[place].push(load.value(&turn));
            }
        }
    }
    for (load, values) in LOADS.into_iter().zip(&values) {
        let (metric, unit, better) = load.metric();
        for (place, (Subject { name, .. }, theirs)) in subjects.iter().zip(values).enumerate() {
            let series: Series = theirs.iter().copied().collect();
            report.metric(format!("{metric}_{name}"), series.median(), unit, better);
            if place > 0 {
                let ratio: Series = values[0].iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect();
                report.progress(format_args!("{metric}: berth / {name} {ratio:.2}"));
                report.metric(format!("{metric}_ratio_vs_{name}"), ratio.median(), "ratio", better);
            }
        }
    }
    for subject in subjects {
        subject.finish().await?;
    }
    Ok(())
}

impl<'a> Subject<'a> {
    /// Starts the system, connects the clients to its leader or to kube-apiserver, and creates the objects.
    async fn start(
        name: &'static str,
        system: System,
        apiserver: Option<&Path>,
        dir: &Path,
        keys: &'a Keys,
    ) -> Result<Self> {
        let dir = dir.join(name);
        let mut cluster = Cluster::start(system, &dir, keys).await?;
        let leader = cluster.settled().await?;
        let member = cluster.members[leader.0].api;
        let (apiserver, address, protocol) = match apiserver {
            Some(program) => {
                let (child, address) = apiserver::start(program, member, &dir, keys).await?;
                (Some(child), address, Protocol::Kubernetes)
            }
            None if system == System::Etcd => (None, member, Protocol::Etcd),
            None => (None, member, Protocol::Kubernetes),
        };
        let connect = |_| Client::new(wire::channel(&address.to_string(), &keys.client), protocol);
        let clients: Vec<Client> = (0..WRITERS).map(connect).collect();
        for namespace in [LISTED, GROWING] {
            clients[0].create_namespace(namespace).await?;
        }
        try_join_all(clients.iter().enumerate().map(async |(first, client)| {
            for number in (first..OBJECTS).step_by(WRITERS) {
                client.create(LISTED, number).await?;
            }
            anyhow::Ok(())
        }))
        .await?;
        let listed = clients[0].count(LISTED).await?;
        ensure!(listed == OBJECTS, "{name} lists {listed} objects, but {OBJECTS} were created");
        Ok(Self { name, apiserver, cluster, leader, clients, serial: Cell::new(1) })
    }

    fn cpu_seconds(&self) -> Result<f64> {
        let members = self.cluster.members.iter().map(crate::cluster::Member::pid);
        let apiserver = self.apiserver.iter().map(|child| child.id().context("kube-apiserver is not running"));
        members.chain(apiserver).map(|pid| Ok(usage::of_process(pid?)?.cpu_s)).sum()
    }

    async fn turn(&self, load: Load, duration: Duration) -> Result<Turn> {
        sleep(PAUSE).await;
        let clients = match load {
            Load::Get | Load::List | Load::StaleList | Load::Watch => 1,
            Load::Create(clients) | Load::Update(clients) => clients,
        };
        let (cpu_before, started) = (self.cpu_seconds()?, Instant::now());
        let all = try_join_all((0..clients).map(|client| self.send_until(load, client, started + duration)));
        let failed = || format!("{} of {} failed", load.metric().0, self.name);
        let latencies = timeout(duration + PATIENCE, all).await.with_context(failed)?.with_context(failed)?.concat();
        let (seconds, requests) = (started.elapsed().as_secs_f64(), f64::from(u32::try_from(latencies.len())?));
        Ok(Turn {
            latencies_ms: latencies.into_iter().collect(),
            per_second: requests / seconds,
            cpu_ms: (self.cpu_seconds()? - cpu_before) * 1e3 / requests,
        })
    }

    /// Sends one request after the other, at least one, and returns their latencies in milliseconds.
    async fn send_until(&self, load: Load, place: usize, end: Instant) -> Result<Vec<f64>> {
        let client = &self.clients[place];
        let mut events = if load == Load::Watch { Some(self.clients[1].watch(LISTED).await?) } else { None };
        let mut latencies = Vec::new();
        while latencies.is_empty() || Instant::now() < end {
            let serial = self.serial.replace(self.serial.get() + 1);
            let started = Instant::now();
            let request = async {
                match load {
                    Load::Get => client.get(LISTED, serial % OBJECTS).await,
                    Load::List | Load::StaleList => client.list(LISTED, load == Load::StaleList).await,
                    Load::Create(_) => client.create(GROWING, serial).await,
                    Load::Watch | Load::Update(_) => {
                        client.update(LISTED, place + WRITERS * (serial % (OBJECTS / WRITERS)), serial).await
                    }
                }
            };
            let elapsed = match &mut events {
                Some(events) => {
                    let delivery = async { anyhow::Ok((events.next().await?, started.elapsed())) };
                    let ((), (event, elapsed)) = tokio::try_join!(request, delivery)?;
                    ensure!(client::has_content(&event, serial), "the event is not that of the last update");
                    elapsed
                }
                None => request.await.map(|()| started.elapsed())?,
            };
            latencies.push(elapsed.as_secs_f64() * 1e3);
        }
        Ok(latencies)
    }

    /// Checks that the measurement is valid, and stops the system.
    async fn finish(mut self) -> Result<()> {
        let name = self.name;
        ensure!(self.cluster.settled().await? == self.leader, "invalid measurement: the leader of {name} changed");
        let has_synced = self.cluster.usage().await?.iter().all(|used| used.syncs > 0);
        ensure!(has_synced, "invalid measurement: a member of {name} never synced its log to disk");
        if let Some(child) = &mut self.apiserver {
            child.kill().await?;
        }
        self.cluster.discard().await
    }
}
