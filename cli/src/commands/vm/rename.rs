//! `berth vm rename`.

use berth_proto::v1;
use berth_view::VmView;

use super::super::{Session, WriteOptions, require_field};
use super::service_client;
use crate::args::vm::Rename;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait;

pub(in crate::commands) async fn run(mut session: Session<'_>, rename: Rename) -> Result<ExitStatus, Failure> {
    let Rename { name, new_name, expected_uid, request_id } = rename;
    let project = session.global.project.clone();
    let check = wait::check_command(&project, &new_name);
    let WriteOptions { write, request_kind } = WriteOptions::new(request_id.as_deref(), expected_uid, None, check);
    let request = v1::RenameVmRequest { write: Some(write), project, name: name.clone(), new_name };
    let answer = session
        .client
        .call(
            &request_kind,
            request,
            |channel, request| async move { service_client(channel).rename_vm(request).await },
        )
        .await?;
    let vm = VmView::from(require_field(answer.vm, "VM")?);
    session.print(&vm, |_| format!("renamed VM {name} to {}\n", vm.metadata.name))?;
    Ok(ExitStatus::Ok)
}
