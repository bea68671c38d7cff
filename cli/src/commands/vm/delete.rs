//! `berth vm delete`.

use berth_proto::v1;
use berth_view::MetaView;

use super::super::confirm::{can_ask, confirm};
use super::super::{Session, WriteOptions, volume};
use super::{get, print_changed, service_client, wait_for_effect, write_options};
use crate::args::Output;
use crate::args::vm::DeleteArgs;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait::Goal;

/// Waits until the host has reported the VM gone.
pub(in crate::commands) async fn run(mut session: Session<'_>, delete: DeleteArgs) -> Result<ExitStatus, Failure> {
    let DeleteArgs { change, yes } = delete;
    session.require_fresh_reads();
    let boot_disk = volume::read::find_boot_disk(&mut session, &change.name).await?;
    // Scripts that were written before there was a question run without a terminal.
    if !yes && can_ask() {
        let vm = get(&mut session, change.name.clone()).await?;
        let disk = match &boot_disk {
            Some(disk) if disk.status.delete_protected => "but keeps its boot disk as a volume",
            Some(_) => "and its disk",
            None => "and its disk, unless that is to be kept",
        };
        let what = format!("this deletes VM {}, which is {}, {disk}", change.name, vm.status.phase);
        confirm(&mut session, &what, yes).await?;
    }
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } = write_options(&change, &project);
    let name = change.name.clone();
    let request = v1::DeleteVmRequest { write: Some(write), project, name: change.name };
    let answer = session
        .client
        .call(
            &request_kind,
            request,
            |channel, request| async move { service_client(channel).delete_vm(request).await },
        )
        .await?;
    // A VM without a host is deleted at once, so the answer contains no VM.
    let left = match answer.vm {
        Some(_) => wait_for_effect(&mut session, answer, |_| Goal::Deleted, change.waiting).await?,
        None => None,
    };
    match left {
        Some(vm) => print_changed(&mut session, &vm)?,
        None if session.global.output == Output::Table => {
            let kept = match boot_disk {
                Some(disk) if disk.status.delete_protected => describe_kept_disk(&mut session, &disk.metadata).await,
                Some(disk) => describe_disk_of_orphan(&mut session, &name, &disk.metadata).await,
                None => String::new(),
            };
            session.printer.print_data(&format!("deleted VM {name}{kept}\n"))?;
        }
        None => {}
    }
    Ok(ExitStatus::Ok)
}

/// The disk gets its name as a volume only when the VM is gone.
async fn describe_kept_disk(session: &mut Session<'_>, disk: &MetaView) -> String {
    let volumes = volume::read::fetch(session, &disk.project, false).await.map_or_default(|list| list.items);
    match volumes.iter().find(|volume| volume.metadata.uid == disk.uid) {
        Some(volume) => format!("; its boot disk is now the volume {}", volume.metadata.name),
        None => "; see 'berth volume list' for its boot disk".into(),
    }
}

/// After a restore of the controllers, a disk that is not protected may stay too.
async fn describe_disk_of_orphan(session: &mut Session<'_>, vm: &str, disk: &MetaView) -> String {
    match volume::read::get(session, format!("{vm}-boot")).await {
        Ok(volume) if volume.metadata.uid == disk.uid => {
            format!("; its boot disk stays as the volume {}, because an orphan may use it", volume.metadata.name)
        }
        Ok(_) | Err(_) => String::new(),
    }
}
