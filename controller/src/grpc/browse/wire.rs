//! Conversions of the messages of `BrowseService`.

use berth_control::browse::{
    Attention, Bookings, Finding, HostOrder, HostQuery, HostRow, HostSummary, Outage, PhaseCounts, SearchText, Summary,
    VmOrder, VmQuery, Window,
};
use berth_control::selector::Selector;
use berth_control::{Error, admit};
use berth_model::vm::VmPhase;
use berth_proto::convert::text_or_empty;
use berth_proto::v1;
use tonic::Status;

use crate::grpc::history::kind_to_wire;
use crate::grpc::placement::to_u32;
use crate::grpc::{error, page};

/// About a screen of rows.
const DEFAULT_ROWS: u32 = 50;
/// A VM takes about a kilobyte, and at most 256 KiB of annotations.
const MAX_VM_ROWS: u32 = 200;
/// All hosts of the largest cluster, for a map of it; a row takes 80 bytes.
const MAX_HOST_ROWS: u32 = 2000;

const fn window(is_descending: bool, offset: u32, limit: u32, max: u32) -> Window {
    let limit = match limit {
        0 => DEFAULT_ROWS,
        _ if limit > max => max,
        _ => limit,
    };
    Window { is_descending, offset: offset as usize, limit: limit as usize }
}

fn unknown(field: &str, value: i32) -> Status {
    error::status(Error::invalid("BE-1007", format!("{field}: this controller does not know the value {value}")))
}

pub(super) fn vm_query(request: &v1::SearchVmsRequest) -> Result<VmQuery, Status> {
    let v1::SearchVmsRequest {
        consistency: _,
        project,
        text,
        label_selector,
        phases,
        host,
        image,
        network,
        needs_attention,
        order,
        descending,
        offset,
        limit,
    } = request;
    let name = |what, text: &str| (!text.is_empty()).then(|| admit::parse_name(what, text)).transpose();
    let selector = (!label_selector.is_empty()).then(|| Selector::parse(label_selector)).transpose();
    let mut phases = phases.iter().map(|phase| phase_from_wire(*phase)).collect::<Result<Vec<_>, _>>()?;
    phases.sort_unstable();
    phases.dedup();
    Ok(VmQuery {
        project: page::parse_project(project)?,
        text: SearchText::parse(text).map_err(error::status)?,
        selector: selector.map_err(error::status)?,
        phases,
        host: name("host name", host).map_err(error::status)?,
        image: (!image.is_empty()).then(|| admit::parse_image_name(image)).transpose().map_err(error::status)?,
        network: name("network name", network).map_err(error::status)?,
        needs_attention: *needs_attention,
        order: match v1::VmOrder::try_from(*order).map_err(|_| unknown("order", *order))? {
            v1::VmOrder::Unspecified => VmOrder::Name,
            v1::VmOrder::Project => VmOrder::Project,
            v1::VmOrder::Phase => VmOrder::Phase,
            v1::VmOrder::Host => VmOrder::Host,
            v1::VmOrder::Cpus => VmOrder::Cpus,
            v1::VmOrder::Memory => VmOrder::Memory,
            v1::VmOrder::Created => VmOrder::Created,
        },
        window: window(*descending, *offset, *limit, MAX_VM_ROWS),
    })
}

fn phase_from_wire(phase: i32) -> Result<VmPhase, Status> {
    Ok(match v1::VmPhase::try_from(phase) {
        Ok(v1::VmPhase::Pending) => VmPhase::Pending,
        Ok(v1::VmPhase::Assigned) => VmPhase::Assigned,
        Ok(v1::VmPhase::Starting) => VmPhase::Starting,
        Ok(v1::VmPhase::Running) => VmPhase::Running,
        Ok(v1::VmPhase::Paused) => VmPhase::Paused,
        Ok(v1::VmPhase::Stopping) => VmPhase::Stopping,
        Ok(v1::VmPhase::Stopped) => VmPhase::Stopped,
        Ok(v1::VmPhase::Failing) => VmPhase::Failing,
        Ok(v1::VmPhase::Deleting) => VmPhase::Deleting,
        Ok(v1::VmPhase::Unknown) => VmPhase::Unknown,
        Ok(v1::VmPhase::Unspecified) | Err(_) => return Err(unknown("phases", phase)),
    })
}

pub(super) fn host_query(request: v1::SearchHostsRequest) -> Result<HostQuery, Status> {
    let v1::SearchHostsRequest { consistency: _, text, zone, rack, needs_attention, order, descending, offset, limit } =
        request;
    Ok(HostQuery {
        text: SearchText::parse(&text).map_err(error::status)?,
        zone,
        rack,
        needs_attention,
        order: match v1::HostOrder::try_from(order).map_err(|_| unknown("order", order))? {
            v1::HostOrder::Unspecified => HostOrder::Name,
            v1::HostOrder::Location => HostOrder::Location,
            v1::HostOrder::Vms => HostOrder::Vms,
            v1::HostOrder::Cpu => HostOrder::Cpu,
            v1::HostOrder::Memory => HostOrder::Memory,
            v1::HostOrder::State => HostOrder::State,
        },
        window: window(descending, offset, limit, MAX_HOST_ROWS),
    })
}

pub(super) fn phases(counts: &PhaseCounts) -> Vec<v1::PhaseCount> {
    let to_wire = |(phase, count): &(VmPhase, usize)| v1::PhaseCount {
        phase: v1::VmPhase::from(*phase).into(),
        count: to_u32(*count),
    };
    counts.iter().map(to_wire).collect()
}

const fn bookings(Bookings { cpu_total, cpu_booked, memory_total, memory_booked }: Bookings) -> v1::Bookings {
    v1::Bookings { cpu_total, cpu_booked, memory_bytes_total: memory_total.0, memory_bytes_booked: memory_booked.0 }
}

pub(super) fn host_row(row: HostRow) -> v1::HostRow {
    v1::HostRow {
        name: row.host.meta.name.to_string(),
        zone: text_or_empty(row.host.spec.zone.as_ref()),
        rack: text_or_empty(row.host.spec.rack.as_ref()),
        liveness: v1::Liveness::from(row.host.liveness).into(),
        cordoned: row.host.spec.cordoned,
        draining: row.is_draining,
        vms: to_u32(row.vms),
        bookings: Some(bookings(row.bookings)),
        problem: row.problem.unwrap_or_default(),
    }
}

fn finding(Finding { project, name, message }: Finding) -> v1::Finding {
    v1::Finding { project: text_or_empty(project), name: name.to_string(), message }
}

pub(super) fn summary(summary: Summary, revision: u64) -> v1::GetSummaryResponse {
    let Summary { phases: counts, hosts, attention, running_jobs, active_migrations, active_drains } = summary;
    let hosts = hosts.map(|HostSummary { total, alive, cordoned, bookings: sums }| v1::HostSummary {
        total: to_u32(total),
        alive: to_u32(alive),
        cordoned: to_u32(cordoned),
        bookings: Some(bookings(sums)),
    });
    let attention =
        attention.into_iter().map(|Attention { kind, reason, is_critical, title, count, first }| v1::Attention {
            kind: kind_to_wire(kind).into(),
            reason: reason.into(),
            critical: is_critical,
            title,
            count: to_u32(count),
            first: first.into_iter().map(finding).collect(),
        });
    v1::GetSummaryResponse {
        vms: to_u32(counts.iter().map(|(_, count)| count).sum()),
        phases: phases(&counts),
        hosts,
        attention: attention.collect(),
        running_jobs: to_u32(running_jobs),
        active_migrations: to_u32(active_migrations),
        active_drains: to_u32(active_drains),
        revision,
    }
}

pub(super) fn outage(outage: Outage, revision: u64) -> v1::GetOutageResponse {
    let Outage { hosts, vms, protected, stranded, first, controllers, keeps_majority } = outage;
    v1::GetOutageResponse {
        hosts: to_u32(hosts),
        vms: to_u32(vms),
        protected: to_u32(protected),
        stranded: to_u32(stranded),
        first: first.into_iter().map(finding).collect(),
        controllers,
        keeps_majority,
        revision,
    }
}
