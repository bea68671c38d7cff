//! Requests about Ceph.

use std::mem::take;

use berth_model::Bytes;
use berth_proto::v1;

use super::command::Command;

pub(super) fn init(request: &mut v1::InitCephRequest) -> Option<Command> {
    let v1::CephSpec { mut pool, mut failure_domain, mut network, mut replication_network, disk_memory_bytes } =
        request.spec.take().unwrap_or_default();
    let command = take(&mut request.hosts).into_iter().fold(Command::new("ceph init"), Command::word);
    let command =
        command.text("pool", &mut pool).text("failure-domain", &mut failure_domain).text("network", &mut network);
    Some(
        command.text("replication-network", &mut replication_network).each("disk-memory", disk_memory_bytes.map(Bytes)),
    )
}

pub(super) fn add_monitor(request: &mut v1::AddCephMonitorRequest) -> Option<Command> {
    Some(Command::new("ceph add-monitor").word(take(&mut request.host)))
}

pub(super) fn add_disk(request: &mut v1::AddCephDiskRequest) -> Option<Command> {
    Some(
        Command::new("ceph add-disk")
            .word(take(&mut request.host))
            .word(take(&mut request.device))
            .text("erase", &mut request.erase),
    )
}

pub(super) fn remove_disk(request: &mut v1::RemoveCephDiskRequest) -> Option<Command> {
    Some(Command::new("ceph remove-disk").word(take(&mut request.host)).word(take(&mut request.disk)))
}
