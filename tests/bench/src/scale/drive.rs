//! The load generator: one thread that sends concurrent requests on several connections and measures their duration.

use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use berth_proto::v1;
use berth_proto::v1::vm_service_client::VmServiceClient;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::Keys;
use crate::fleet;
use crate::report::Series;
use crate::scale::vms;
use crate::wire;

type Client = VmServiceClient<Channel>;

const CONNECTIONS: usize = 8;
/// Maximum number of concurrent requests on all connections.
const IN_FLIGHT: usize = 128;
/// Number of VMs per page of a list.
const PAGE: u32 = 500;
/// Time limit until all VMs run.
const RUNNING: Duration = Duration::from_mins(30);
/// Maximum number of retries of a request that fails because the cluster is not ready.
const TRIES: u32 = 50;
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// Connections to one member.
pub(crate) struct Drive {
    clients: Vec<Client>,
}

/// Result of creating VMs.
#[derive(Debug, Default)]
pub(crate) struct Created {
    pub(crate) retries: u64,
}

/// Statistics of the placed VMs.
#[derive(Debug, Default)]
pub(crate) struct Placed {
    pub(crate) vms: u64,
    pub(crate) density: u64,
    pub(crate) standard: u64,
    pub(crate) high: u64,
    pub(crate) with_rules: u64,
    /// Booked memory, in bytes.
    pub(crate) booked: u64,
    on_host: HashMap<String, u64>,
}

impl Placed {
    fn count(&mut self, vm: &v1::Vm) {
        self.vms += 1;
        let spec = vm.spec.clone().unwrap_or_default();
        *match spec.performance() {
            v1::Performance::Density => &mut self.density,
            v1::Performance::Standard => &mut self.standard,
            v1::Performance::High | v1::Performance::Unspecified => &mut self.high,
        } += 1;
        self.with_rules += u64::from(spec.rules.is_some_and(|rules| rules != v1::Rules::default()));
        if let Some(assignment) = &vm.assignment {
            let bytes = |part: &v1::NodePages| {
                part.count
                    * match part.page() {
                        v1::PageSize::PageSize2m => 2 << 20,
                        v1::PageSize::PageSize1g => 1 << 30,
                        v1::PageSize::PageSize4k | v1::PageSize::Unspecified => 4 << 10,
                    }
            };
            self.booked += assignment.memory.iter().map(bytes).sum::<u64>() + assignment.overhead_bytes;
            *self.on_host.entry(assignment.host.clone()).or_default() += 1;
        }
    }

    /// Number of VMs on the host with the most VMs.
    pub(crate) fn fullest(&self) -> u64 {
        self.on_host.values().copied().max().unwrap_or_default()
    }
}

impl Drive {
    /// Creates connections to the member at this address.
    pub(crate) fn new(api: &str, keys: &Keys) -> Self {
        Self { clients: (0..CONNECTIONS).map(|_| VmServiceClient::new(wire::channel(api, &keys.client))).collect() }
    }

    fn client(&self, number: u64) -> Client {
        self.clients[usize::try_from(number).unwrap_or(0) % self.clients.len()].clone()
    }

    /// Creates the VMs with these numbers as fast as they are accepted.
    pub(crate) async fn create(&mut self, numbers: Range<u64>) -> Result<Created> {
        self.create_all(numbers, vms::vm).await
    }

    /// Creates VMs of this kind as fast as they are accepted.
    pub(crate) async fn create_all(
        &mut self,
        numbers: Range<u64>,
        vm: impl Fn(u64) -> v1::CreateVmRequest,
    ) -> Result<Created> {
        let mut created = Created::default();
        let mut answers =
            stream::iter(numbers).map(|number| create(self.client(number), vm(number))).buffer_unordered(IN_FLIGHT);
        while let Some((_, retries)) = answers.try_next().await? {
            created.retries += u64::from(retries);
        }
        Ok(created)
    }

    /// Waits until this number of VMs exists and all of them run. Each page is read until all VMs on it run, and then not again.
    pub(crate) async fn until_running(&mut self, vms: u64) -> Result<Placed> {
        let deadline = Instant::now() + RUNNING;
        let (mut placed, mut token) = (Placed::default(), String::new());
        loop {
            let page = self.page(v1::Consistency::Stale, token.clone()).await?;
            let phase = |vm: &v1::Vm| vm.status.as_ref().map_or(v1::VmPhase::Unspecified, v1::VmStatus::phase);
            let shown: Vec<_> = page.vms().collect::<Result<_, _>>()?;
            if let Some(waits) = shown.iter().find(|vm| phase(vm) != v1::VmPhase::Running) {
                if Instant::now() > deadline {
                    let name = waits.meta.as_ref().map_or_default(|meta| meta.name.clone());
                    let status = waits.status.clone().unwrap_or_default();
                    bail!("{name} is {}: {}", status.phase().as_str_name(), status.message);
                }
                sleep(Duration::from_millis(200)).await;
                continue;
            }
            for vm in &shown {
                placed.count(vm);
            }
            token = page.next_page_token;
            if token.is_empty() {
                anyhow::ensure!(placed.vms == vms, "found {} VMs, but {vms} were created", placed.vms);
                return Ok(placed);
            }
        }
    }

    pub(super) async fn page(
        &mut self,
        consistency: v1::Consistency,
        page_token: String,
    ) -> Result<v1::ListVmsResponse> {
        let consistency = consistency.into();
        let request = v1::ListVmsRequest { consistency, page_size: PAGE, page_token, ..v1::ListVmsRequest::default() };
        Ok(self.clients[0].list_vms(request).await?.into_inner())
    }

    /// Reads this number of pages sequentially. Returns the durations in milliseconds and the size of the largest page in bytes.
    pub(crate) async fn list(&mut self, pages: u64) -> Result<(Series, usize)> {
        let (mut elapsed, mut token, mut bytes) = (Vec::new(), String::new(), 0);
        while (elapsed.len() as u64) < pages {
            let started = Instant::now();
            let page = self.page(v1::Consistency::Linearizable, token).await?;
            let vms = page.vms().try_fold(0, |count, vm| vm.map(|_| count + 1))?;
            // Ignore the last page of a list, which is shorter.
            if vms == PAGE {
                elapsed.push(started.elapsed().as_secs_f64() * 1e3);
            }
            anyhow::ensure!(!elapsed.is_empty(), "there are fewer than {PAGE} VMs, too few for one page");
            bytes = bytes.max(page.encoded_len());
            token = page.next_page_token;
        }
        Ok((elapsed.into_iter().collect(), bytes))
    }

    /// Reads this number of single VMs sequentially, and returns the durations in milliseconds.
    pub(crate) async fn get(&mut self, reads: u64, vms: u64) -> Result<Series> {
        let mut elapsed = Vec::new();
        for read in 0..reads {
            // Spread over all VMs, in an order that does not favour caches.
            let name = vms::name(read.wrapping_mul(0x9e37_79b9_7f4a_7c15) % vms);
            let request = v1::GetVmRequest { name, ..v1::GetVmRequest::default() };
            let started = Instant::now();
            self.clients[0].get_vm(request).await?;
            elapsed.push(started.elapsed().as_secs_f64() * 1e3);
        }
        Ok(elapsed.into_iter().collect())
    }

    /// Creates the VMs with these numbers at a fixed rate, without waiting for earlier ones. Returns when each was accepted,
    /// by the clock of [`fleet::now`].
    pub(crate) async fn paced(&mut self, numbers: Range<u64>, a_second: u64) -> Result<HashMap<String, Duration>> {
        let mut ticks = interval(Duration::from_secs(1) / u32::try_from(a_second)?);
        let mut requests = JoinSet::new();
        for number in numbers {
            ticks.tick().await;
            let request = create(self.client(number), vms::vm(number));
            requests.spawn(async move {
                let (vm, _) = request.await?;
                anyhow::Ok((vm, fleet::now()?))
            });
        }
        let mut accepted = HashMap::new();
        while let Some(answer) = requests.join_next().await {
            let (vm, at) = answer??;
            accepted.insert(vm, at);
        }
        Ok(accepted)
    }
}

/// Creates a VM, and returns its UID and the number of retries.
async fn create(mut client: Client, request: v1::CreateVmRequest) -> Result<(String, u32)> {
    let mut retries = 0;
    loop {
        match client.create_vm(request.clone()).await {
            Ok(answer) => {
                let vm = answer.into_inner().vm.and_then(|vm| vm.meta).context("the answer contains no VM")?;
                return Ok((vm.uid, retries));
            }
            // The retry has the same request ID, so the request is executed only once.
            Err(status) if is_passing(&status) && retries < TRIES => {
                retries += 1;
                sleep(TRY_AGAIN).await;
            }
            Err(status) => bail!("cannot create {}: {}: {}", request.name, status.code(), status.message()),
        }
    }
}

fn is_passing(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded | Code::Unknown)
}

/// Interval of requests for a VM after the leader was killed, and of checks whether one is placed.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// Time limits of one attempt and of all attempts.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// Returns the seconds from the kill until a VM requested after it was accepted, and until it was placed. The names of the
/// VMs start at the number `first`.
pub(crate) async fn next_placement(survivors: &[Client], killed: Instant, first: u64) -> Result<(f64, f64)> {
    let placed = async {
        let mut ticks = interval(ASK_EVERY);
        let mut requests = JoinSet::new();
        let mut turns = survivors.iter().cycle();
        let number = 'accepted: {
            for number in first.. {
                let mut client = turns.next().expect("two members survive").clone();
                requests.spawn(async move {
                    let answer = timeout(PATIENCE.0, client.create_vm(vms::vm(number))).await;
                    matches!(answer, Ok(Ok(_))).then_some(number)
                });
                tokio::select! {
                    _ = ticks.tick() => {}
                    Some(Ok(Some(number))) = requests.join_next() => break 'accepted number,
                }
            }
            unreachable!("the range of numbers is unlimited")
        };
        let accepted = killed.elapsed();
        loop {
            for client in survivors {
                let consistency = v1::Consistency::Stale.into();
                let name = vms::name(number);
                let request = v1::GetVmRequest { consistency, name, ..v1::GetVmRequest::default() };
                let answer = timeout(PATIENCE.0, client.clone().get_vm(request)).await;
                if let Ok(Ok(answer)) = answer
                    && answer.into_inner().vm.is_some_and(|vm| vm.assignment.is_some())
                {
                    return (accepted.as_secs_f64(), killed.elapsed().as_secs_f64());
                }
            }
            sleep(ASK_EVERY).await;
        }
    };
    timeout(PATIENCE.1, placed).await.context("no VM was placed within a minute after the kill")
}
