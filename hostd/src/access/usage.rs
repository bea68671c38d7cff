//! Returns the usage of this host and its VMs to controllers, which check what their clients may see.

use berth_hostsys::usage::MachineUsage;
use berth_model::{Millis, Timestamp};
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::host_usage_service_server::HostUsageService;
use berth_usage::{Figure, Figures, Point, Subject};
use tonic::{Code, Request, Response, Status};

use crate::usage::UsageMonitor;

/// Maximum number of steps in a response.
const MAX_STEPS: u64 = 1000;

pub(super) struct Service {
    pub(super) host: String,
    /// `None` if the host does not measure its usage.
    pub(super) monitor: Option<UsageMonitor>,
}

impl Service {
    fn monitor(&self) -> Result<&UsageMonitor, Status> {
        self.monitor.as_ref().ok_or_else(|| self.unavailable("usage_days is 0 in its hostd.toml"))
    }

    fn unavailable(&self, reason: &str) -> Status {
        let message = format!("host {} has no usage figures: {reason}", self.host);
        to_status(Code::Unavailable, "BE-6005", message, Some("try again; the log of berth-hostd has details"))
    }
}

impl HostUsageService for Service {
    async fn read_usage(
        &self,
        request: Request<v1::ReadUsageRequest>,
    ) -> Result<Response<v1::ReadUsageResponse>, Status> {
        let v1::ReadUsageRequest { vm, from_ms, until_ms, step_ms } = request.into_inner();
        let invalid = |message: String| to_status(Code::InvalidArgument, "BE-1012", message, None);
        if step_ms == 0 || until_ms.saturating_sub(from_ms) / step_ms > MAX_STEPS {
            return Err(invalid(format!("the range has more than {MAX_STEPS} steps")));
        }
        let subject = match vm {
            Some(vm) => Subject::Vm(vm.parse().map_err(|error| invalid(format!("vm: {error}")))?),
            None => Subject::Host,
        };
        let monitor = self.monitor()?;
        let range = (Timestamp::from_millis(from_ms), Timestamp::from_millis(until_ms));
        let history = monitor.read(subject, range, Millis(step_ms)).await;
        let history = history.map_err(|error| self.unavailable(&error.to_string()))?;
        let machine = monitor.current().map_or_default(|current| current.machine);
        Ok(Response::new(v1::ReadUsageResponse {
            points: history.points.iter().map(point_to_wire).collect(),
            detailed_from_ms: history.detailed_from.as_millis(),
            cpus: machine.threads,
            memory_bytes: machine.total_memory.0,
        }))
    }

    async fn read_current_usage(
        &self,
        _: Request<v1::ReadCurrentUsageRequest>,
    ) -> Result<Response<v1::ReadCurrentUsageResponse>, Status> {
        let Some(current) = self.monitor()?.current() else {
            return Ok(Response::new(v1::ReadCurrentUsageResponse::default()));
        };
        let MachineUsage { threads, total_memory, .. } = current.machine;
        let vm = |(vm, usage): (&berth_model::VmUid, &Figures)| v1::CurrentVmUsage {
            vm: vm.to_string(),
            usage: Some(figures_to_wire(usage)),
        };
        Ok(Response::new(v1::ReadCurrentUsageResponse {
            at_ms: Some(current.at.as_millis()),
            host: Some(figures_to_wire(&current.round.host)),
            vms: current.round.vms.iter().map(vm).collect(),
            cpus: threads,
            memory_bytes: total_memory.0,
        }))
    }
}

fn point_to_wire(point: &Point) -> v1::UsagePoint {
    v1::UsagePoint {
        start_ms: point.start.as_millis(),
        covered_ms: point.covered.0,
        average: Some(figures_to_wire(&point.average)),
        peak: Some(figures_to_wire(&point.peak)),
    }
}

fn figures_to_wire(figures: &Figures) -> v1::UsageFigures {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "bytes are positive and below 2^53")]
    let whole = |figure| figures.get(figure).map(|value: f64| value.round() as u64);
    v1::UsageFigures {
        cpus: figures.get(Figure::Cpus),
        cpu_wait: figures.get(Figure::CpuWait),
        memory_used_bytes: whole(Figure::MemoryUsed),
        memory_resident_bytes: whole(Figure::MemoryResident),
        disk_read_bytes: whole(Figure::DiskReadBytes),
        disk_written_bytes: whole(Figure::DiskWrittenBytes),
        disk_reads: figures.get(Figure::DiskReads),
        disk_writes: figures.get(Figure::DiskWrites),
        network_received_bytes: whole(Figure::NetworkReceivedBytes),
        network_sent_bytes: whole(Figure::NetworkSentBytes),
    }
}
