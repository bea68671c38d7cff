//! `berth vm move`.

use berth_proto::v1;
use berth_view::MetaView;

use super::clone::PLACEMENT_TIMEOUT;
use super::{get, service_client, status_line};
use crate::args::vm::Move;
use crate::commands::request::{command_in, object_write, send};
use crate::commands::{Session, job, require_field};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::wait::{self, Goal, Target};

/// The job ends the old placement, so the next one is on the new host.
pub(in crate::commands) async fn run(mut session: Session<'_>, args: Move) -> Result<ExitStatus, Failure> {
    let Move { object, host, waiting } = args;
    let project = session.global.project.clone();
    let (write, kind) = object_write(&object, command_in(&project, "job list"));
    let request = v1::MoveVmRequest { write, project, name: object.name.clone(), host: host.unwrap_or_default() };
    let job = job::from_answer(send!(session, &kind, service_client, move_vm, request)?)?;
    let job = job::wait::finish(&mut session, job, waiting).await?;
    let mut text = render::job::summary(&job);
    if !waiting.no_wait {
        let MetaView { project, name, uid, revision, .. } = get(&mut session, object.name).await?.metadata;
        let (target, timeout) =
            (Target { project, name, uid, revision }, waiting.wait_timeout.unwrap_or(PLACEMENT_TIMEOUT));
        let vm = wait::wait(&mut session.client, session.printer, &target, Goal::Placed, timeout).await?;
        text.push_str(&status_line(&require_field(vm, "VM")?));
    }
    session.print(&job, |_| text)?;
    Ok(ExitStatus::Ok)
}
