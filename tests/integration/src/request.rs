//! Builds requests, and sends them as a client should.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use berth_proto::v1;
use tonic::Status;

use crate::{Api, ApiRequest};

/// Bytes of a mebibyte.
pub const MIB: u64 = 1 << 20;

/// Metadata of a change, with a new request ID.
pub fn write_metadata() -> Option<v1::Write> {
    Some(v1::Write { request_id: new_id(), ..v1::Write::default() })
}

/// A new request ID.
pub fn new_id() -> String {
    uuid::Uuid::now_v7().to_string()
}

/// Creates an image by its digest. No host needs the file.
pub fn create_image(name: &str, sha256: &str, virtual_size: u64) -> v1::CreateImageRequest {
    v1::CreateImageRequest {
        write: write_metadata(),
        name: name.to_owned(),
        spec: Some(v1::ImageSpec { sha256: sha256.to_owned(), virtual_size_bytes: virtual_size }),
        ..v1::CreateImageRequest::default()
    }
}

/// Creates a VM with one vCPU and 128 MiB from the image `tiny`.
pub fn create_vm(name: &str) -> v1::CreateVmRequest {
    create_sized_vm(name, 1, 128)
}

/// Creates a VM with this many vCPUs and mebibytes from the image `tiny`.
pub fn create_sized_vm(name: &str, cpus: u32, mebibytes: u64) -> v1::CreateVmRequest {
    v1::CreateVmRequest {
        write: write_metadata(),
        name: name.to_owned(),
        spec: Some(v1::VmSpec {
            cpus: Some(cpus),
            memory_bytes: Some(mebibytes * MIB),
            image: "tiny".to_owned(),
            ..v1::VmSpec::default()
        }),
        ..v1::CreateVmRequest::default()
    }
}

pub fn delete_vm(name: &str) -> v1::DeleteVmRequest {
    v1::DeleteVmRequest { write: write_metadata(), name: name.to_owned(), ..v1::DeleteVmRequest::default() }
}

/// Creates an empty volume of this many mebibytes.
pub fn create_volume(name: &str, mebibytes: u64) -> v1::CreateVolumeRequest {
    v1::CreateVolumeRequest {
        write: write_metadata(),
        name: name.to_owned(),
        spec: Some(v1::VolumeSpec { size_bytes: mebibytes * MIB, ..v1::VolumeSpec::default() }),
        ..v1::CreateVolumeRequest::default()
    }
}

/// A volume as a disk of a VM, on the virtio bus.
pub fn disk(volume: &str) -> v1::Disk {
    v1::Disk { name: volume.to_owned(), ..v1::Disk::default() }
}

/// Attaches a volume to a VM.
pub fn attach_volume(vm: &str, volume: &str) -> v1::AttachDiskRequest {
    let (name, disk) = (vm.to_owned(), Some(disk(volume)));
    v1::AttachDiskRequest { write: write_metadata(), name, disk, ..v1::AttachDiskRequest::default() }
}

/// Detaches a volume from a VM.
pub fn detach_volume(vm: &str, volume: &str) -> v1::DetachDiskRequest {
    let (name, volume) = (vm.to_owned(), volume.to_owned());
    v1::DetachDiskRequest { write: write_metadata(), name, volume, ..v1::DetachDiskRequest::default() }
}

/// Changes the labels of a VM.
pub fn update_labels(name: &str, set: BTreeMap<String, String>, remove: Vec<String>) -> v1::UpdateLabelsRequest {
    v1::UpdateLabelsRequest {
        write: write_metadata(),
        name: name.to_owned(),
        set,
        remove,
        ..v1::UpdateLabelsRequest::default()
    }
}

pub fn start_vm(name: &str) -> v1::StartVmRequest {
    v1::StartVmRequest { write: write_metadata(), name: name.to_owned(), ..v1::StartVmRequest::default() }
}

pub fn stop_vm(name: &str) -> v1::StopVmRequest {
    v1::StopVmRequest { write: write_metadata(), name: name.to_owned(), ..v1::StopVmRequest::default() }
}

/// Sends the same request to these members in turn until one of them answers with a result or a permanent error. A
/// client may do so because the change has a request ID.
///
/// # Panics
/// When no member answers in time.
pub async fn retry_on_members<C: ApiRequest>(apis: &[Api], timeout: Duration, request: C) -> Result<C::Answer, Status> {
    let started = Instant::now();
    let mut turns = apis.iter().cycle();
    loop {
        let api = turns.next().expect("at least one member is asked");
        let answer = api.send(request.clone()).await;
        match &answer {
            Err(status) if is_retryable(status) => {
                assert!(
                    started.elapsed() < timeout,
                    "no member executed the change within {} s: {status}",
                    timeout.as_secs_f32()
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            _ => return answer,
        }
    }
}

/// Whether the same request may succeed later or on another member.
fn is_retryable(status: &Status) -> bool {
    let carried = berth_proto::status::from_status(status);
    match carried.code.as_deref() {
        Some(code) => matches!(code, "BE-5001" | "BE-5002" | "BE-5003" | "BE-5004"),
        // The connection failed, not Berth.
        None => true,
    }
}
