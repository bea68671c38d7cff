//! The load generator: clients that each have their own connection to one member, with one request in flight.
//!
//! It runs as a separate process with one thread, so its overhead is the same for all systems.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_pki::Credentials;
use berth_proto::v1;
use berth_proto::v1::network_service_client::NetworkServiceClient;
use berth_proto::v1::vm_service_client::VmServiceClient;
use berth_rng::Rng;
use bytes::Bytes;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, LocalSet};
use tonic::Status;
use tonic::transport::Channel;

use crate::wire;
use crate::wire::proto::etcdserverpb::kv_client::KvClient;
use crate::wire::proto::etcdserverpb::{PutRequest, RangeRequest};

/// Size of a value, in bytes.
const VALUE_BYTES: usize = 256;

/// Maximum latency in the histogram, in microseconds; longer ones count as this.
const LONGEST_US: u64 = 60_000_000;

/// Number of keys or VMs that are written and read.
pub(crate) const KEYS: u64 = 10_000;

/// Name of the VMs' image.
pub(crate) const IMAGE: &str = "none";

/// Pause after a failed request, so that a member that rejects everything does not cause a high load.
const AFTER_FAILURE: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    /// Write a key with a random value
    Put,
    /// Read a key linearizably
    Get,
    /// Read a key from the member's own state, which may be stale
    StaleGet,
    /// Set a label of a VM with the API berth.v1
    Label,
    /// Create VMs with the API berth.v1, as `label` needs them
    CreateVm,
}

impl Operation {
    /// The value of `--operation` that selects this kind.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::StaleGet => "stale-get",
            Self::Label => "label",
            Self::CreateVm => "create-vm",
        }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// API address of the member, as address:port
    #[arg(long)]
    target: String,
    /// Directory of the client certificate
    #[arg(long)]
    tls: PathBuf,
    /// Kind of request to send
    #[arg(long, value_enum, default_value = "put")]
    operation: Operation,
    /// Number of clients, each with its own connection and one request in flight
    #[arg(long)]
    clients: u64,
    /// Duration of the measurement in seconds, after the warm-up
    #[arg(long, default_value_t = 20.0)]
    seconds: f64,
    /// Duration of the warm-up in seconds
    #[arg(long, default_value_t = 1.0)]
    warmup: f64,
    /// Stop after this number of requests, including the warm-up
    #[arg(long)]
    requests: Option<u64>,
    /// Seed of the random keys and values
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Result of a run, printed as one line of JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// Successful requests after the warm-up.
    pub(crate) requests: u64,
    /// Number of failed requests.
    pub(crate) failures: u64,
    /// Message of one of the failures.
    pub(crate) failure: Option<String>,
    /// Duration of the measurement after the warm-up, in seconds.
    pub(crate) seconds: f64,
    /// Median latency in microseconds.
    pub(crate) p50_us: u64,
    /// 99th percentile of the latency, in microseconds.
    pub(crate) p99_us: u64,
    /// Maximum latency in microseconds.
    pub(crate) max_us: u64,
}

impl Outcome {
    pub(crate) fn per_second(&self) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "a count of requests stays far below 2^52")]
        let requests = self.requests as f64;
        requests / self.seconds
    }
}

/// Results of all clients.
struct Tally {
    latencies: Histogram<u64>,
    started: u64,
    failures: u64,
    failure: Option<String>,
}

/// Runs the load and prints the result.
pub(crate) fn run(args: &Args) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = LocalSet::new().block_on(&runtime, load(args))?;
    print(&serde_json::to_string(&outcome)?);
    Ok(())
}

fn print(line: &str) {
    println!("{line}");
}

async fn load(args: &Args) -> Result<Outcome> {
    let credentials = wire::credentials(&args.tls)?;
    let mut clients = Vec::new();
    for number in 0..args.clients {
        let client = Client::connect(args, &credentials).await;
        clients.push(client.with_context(|| format!("client {number} cannot connect to {}", args.target))?);
    }
    let tally = Rc::new(RefCell::new(Tally {
        latencies: Histogram::new_with_bounds(1, LONGEST_US, 3)?,
        started: 0,
        failures: 0,
        failure: None,
    }));
    let counts_from = Instant::now() + Duration::from_secs_f64(args.warmup);
    let ends = counts_from + Duration::from_secs_f64(args.seconds);
    let mut running = JoinSet::new();
    for (client, number) in clients.into_iter().zip(0..) {
        let source = Source::new(args.seed.wrapping_mul(0x1_0000).wrapping_add(number));
        let one = One { client, source, operation: args.operation, requests: args.requests.unwrap_or(u64::MAX) };
        running.spawn_local(one.run(Rc::clone(&tally), counts_from, ends));
    }
    while let Some(ended) = running.join_next().await {
        ended?;
    }
    let tally = tally.borrow();
    let requests = tally.latencies.len();
    ensure!(
        requests > 0,
        "no request succeeded: {}",
        tally.failure.as_deref().unwrap_or("none was sent after the warm-up")
    );
    Ok(Outcome {
        requests,
        failures: tally.failures,
        failure: tally.failure.clone(),
        seconds: Instant::now().min(ends).duration_since(counts_from).as_secs_f64(),
        p50_us: tally.latencies.value_at_quantile(0.5),
        p99_us: tally.latencies.value_at_quantile(0.99),
        max_us: tally.latencies.max(),
    })
}

enum Client {
    Kv(KvClient<Channel>),
    Vm(VmServiceClient<Channel>),
}

impl Client {
    /// Connects a client by sending a cheap request.
    async fn connect(args: &Args, credentials: &Credentials) -> Result<Self, Status> {
        let channel = wire::channel(&args.target, credentials);
        match args.operation {
            Operation::Put | Operation::Get | Operation::StaleGet => {
                let mut client = KvClient::new(channel);
                let key = Bytes::from_static(b"connect");
                client.range(RangeRequest { key, serializable: true, ..RangeRequest::default() }).await?;
                Ok(Self::Kv(client))
            }
            Operation::Label | Operation::CreateVm => {
                let mut client = VmServiceClient::new(channel);
                let consistency = v1::Consistency::Stale.into();
                client
                    .list_vms(v1::ListVmsRequest { consistency, page_size: 1, ..v1::ListVmsRequest::default() })
                    .await?;
                Ok(Self::Vm(client))
            }
        }
    }

    /// Sends a request; `number` counts the requests of all clients.
    async fn send(&mut self, operation: Operation, source: &mut Source, number: u64) -> Result<(), Status> {
        match self {
            Self::Kv(client) if operation == Operation::Put => {
                client.put(PutRequest { key: source.key(), value: source.value() }).await.map(drop)
            }
            Self::Kv(client) => {
                let serializable = operation == Operation::StaleGet;
                client
                    .range(RangeRequest { key: source.key(), serializable, ..RangeRequest::default() })
                    .await
                    .map(drop)
            }
            Self::Vm(client) if operation == Operation::Label => client.update_labels(label(source)).await.map(drop),
            Self::Vm(client) => client.create_vm(vm(number)).await.map(drop),
        }
    }
}

/// Metadata of a change with a new request ID, which every client of `berth.v1` should send.
pub(crate) fn write() -> v1::Write {
    v1::Write { request_id: uuid::Uuid::now_v7().to_string(), ..v1::Write::default() }
}

/// Creates a network with addresses for all VMs; the automatic one has only four thousand.
pub(crate) async fn make_network(channel: Channel) -> Result<()> {
    let request = v1::CreateNetworkRequest {
        write: Some(write()),
        name: "default".to_owned(),
        spec: Some(v1::NetworkSpec { v4: "172.16.0.0/12".to_owned(), ..v1::NetworkSpec::default() }),
        ..v1::CreateNetworkRequest::default()
    };
    NetworkServiceClient::new(channel).create_network(request).await?;
    Ok(())
}

fn vm_name(number: u64) -> String {
    format!("vm-{number:05}")
}

/// A request that sets a label of a random VM to a new value.
fn label(source: &mut Source) -> v1::UpdateLabelsRequest {
    let value = format!("{:016x}{:016x}", source.next(), source.next());
    v1::UpdateLabelsRequest {
        write: Some(write()),
        name: vm_name(source.next() % KEYS),
        set: [("bench".to_owned(), value)].into(),
        ..v1::UpdateLabelsRequest::default()
    }
}

/// A halted VM, which needs no placement.
pub(crate) fn vm(number: u64) -> v1::CreateVmRequest {
    v1::CreateVmRequest {
        write: Some(write()),
        name: vm_name(number),
        spec: Some(v1::VmSpec {
            cpus: Some(1),
            memory_bytes: Some(128 << 20),
            image: IMAGE.to_owned(),
            run_strategy: v1::RunStrategy::Halted.into(),
            ..v1::VmSpec::default()
        }),
        ..v1::CreateVmRequest::default()
    }
}

struct One {
    client: Client,
    source: Source,
    operation: Operation,
    requests: u64,
}

impl One {
    async fn run(mut self, tally: Rc<RefCell<Tally>>, counts_from: Instant, ends: Instant) {
        loop {
            let number = {
                let mut tally = tally.borrow_mut();
                if tally.started >= self.requests {
                    return;
                }
                tally.started += 1;
                tally.started - 1
            };
            let started = Instant::now();
            let answer = self.client.send(self.operation, &mut self.source, number).await;
            let ended = Instant::now();
            if ended > ends {
                return;
            }
            let failed = {
                let mut tally = tally.borrow_mut();
                match answer {
                    Ok(()) if started >= counts_from => {
                        let micros = u64::try_from((ended - started).as_micros()).unwrap_or(u64::MAX);
                        tally.latencies.saturating_record(micros.max(1));
                        false
                    }
                    Ok(()) => false,
                    Err(status) => {
                        tally.failures += 1;
                        tally.failure.get_or_insert_with(|| format!("{}: {}", status.code(), status.message()));
                        true
                    }
                }
            };
            if failed {
                tokio::time::sleep(AFTER_FAILURE).await;
            }
        }
    }
}

/// Generates random keys and values. All values are different and incompressible.
struct Source(Rng);

impl Source {
    fn new(seed: u64) -> Self {
        Self(Rng::new(seed))
    }

    fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    fn key(&mut self) -> Bytes {
        format!("bench/{:08}", self.next() % KEYS).into()
    }

    fn value(&mut self) -> Bytes {
        let mut value = Vec::with_capacity(VALUE_BYTES);
        while value.len() < VALUE_BYTES {
            value.extend_from_slice(&self.next().to_le_bytes());
        }
        value.into()
    }
}
