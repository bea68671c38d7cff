//! `berth vm disk`.

use berth_model::volume::DiskBus;
use berth_proto::v1;
use berth_view::VmView;

use super::super::{Session, WriteOptions, migration, require_field};
use super::{service_client, wait_for_effect};
use crate::args::common::WaitArgs;
use crate::args::volume::{Attach, Detach, DiskVerb};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait::{self, Goal};

pub(in crate::commands) async fn run(mut session: Session<'_>, verb: DiskVerb) -> Result<ExitStatus, Failure> {
    let project = session.global.project.clone();
    let (answer, waiting, volume) = match verb {
        DiskVerb::Attach(Attach { vm: name, volume, bus, serial, read_only, request_id, waiting }) => {
            if serial.is_some() {
                migration::require_support(&mut session).await?;
            }
            let WriteOptions { write, request_kind } =
                WriteOptions::new(request_id.as_deref(), None, None, wait::check_command(&project, &name));
            let (bus, serial) = (v1::DiskBus::from(DiskBus::from(bus)).into(), serial.unwrap_or_default());
            let disk = Some(v1::Disk { name: volume.clone(), bus, read_only, serial, ..v1::Disk::default() });
            let request = v1::AttachDiskRequest { write: Some(write), project, name, disk };
            let call = session.client.call(&request_kind, request, |channel, request| async move {
                service_client(channel).attach_disk(request).await
            });
            (call.await?, waiting, volume)
        }
        DiskVerb::Detach(Detach { vm: name, volume, request_id, waiting }) => {
            let WriteOptions { write, request_kind } =
                WriteOptions::new(request_id.as_deref(), None, None, wait::check_command(&project, &name));
            let request = v1::DetachDiskRequest { write: Some(write), project, name, volume: volume.clone() };
            let call = session.client.call(&request_kind, request, |channel, request| async move {
                service_client(channel).detach_disk(request).await
            });
            (call.await?, waiting, volume)
        }
    };
    let has_disk = |vm: &VmView| vm.spec.disks.iter().any(|disk| disk.name == volume);
    Box::pin(wait_for_devices(session, answer, waiting, has_disk, &format!("volume {volume}"))).await
}

/// Waits until the VM has exactly the requested devices, and prints whether `what` is one of them.
pub(super) async fn wait_for_devices(
    mut session: Session<'_>,
    answer: v1::VmAnswer,
    waiting: WaitArgs,
    has_disk: impl Fn(&VmView) -> bool,
    what: &str,
) -> Result<ExitStatus, Failure> {
    let count = require_field(answer.vm.as_ref(), "VM")?.plug_count;
    let vm = wait_for_effect(&mut session, answer, |_| Goal::DevicesUpdated(count), waiting).await?;
    if let Some(vm) = vm {
        session.print(&vm, |_| {
            let state = match (has_disk(&vm), vm.status.phase == "Running", waiting.no_wait) {
                (true, true, false) => "has",
                (true, ..) => "will have",
                (false, _, false) => "no longer has",
                (false, ..) => "will lose",
            };
            format!("{} {state} {what}\n", vm.metadata.name)
        })?;
    }
    Ok(ExitStatus::Ok)
}
