//! `berth vm notes`.

use berth_model::Meta;
use berth_proto::v1;
use berth_view::VmView;

use super::service_client;
use crate::commands::request::{plain_write, send};
use crate::commands::{Session, require_field};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::wait;

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    name: String,
    text: Option<String>,
) -> Result<ExitStatus, Failure> {
    let vm = if let Some(notes) = text {
        let project = session.global.project.clone();
        let (write, kind) = plain_write(None, wait::check_command(&project, &name));
        let answer =
            send!(session, &kind, service_client, set_notes, v1::SetNotesRequest { write, project, name, notes })?;
        VmView::from(require_field(answer.vm, "VM")?)
    } else {
        super::get(&mut session, name).await?
    };
    let notes = vm.metadata.annotations.get(Meta::NOTES_ANNOTATION).map_or("", String::as_str);
    // `Session::print` would complete the commands that the notes mention.
    let lines = || notes.lines().flat_map(|line| [line, "\n"]).collect();
    session.printer.print_data(&crate::render::output(
        session.global.output,
        &serde_json::json!({ "notes": notes }),
        lines,
    )?)?;
    Ok(ExitStatus::Ok)
}
