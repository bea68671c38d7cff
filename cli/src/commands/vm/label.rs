//! `berth vm label`.

use berth_proto::v1;
use berth_view::VmView;

use super::super::labels::split_changes;
use super::super::{Session, WriteOptions, require_field};
use super::service_client;
use crate::args::vm::Label;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;
use crate::wait;

/// Does not wait, because labels take effect immediately.
pub(in crate::commands) async fn run(mut session: Session<'_>, label: Label) -> Result<ExitStatus, Failure> {
    let vm = change_labels(&mut session, label).await?;
    session.print(&vm, |_| render::vm::labels_line(&vm))?;
    Ok(ExitStatus::Ok)
}

pub(super) async fn change_labels(session: &mut Session<'_>, label: Label) -> Result<VmView, Failure> {
    let project = session.global.project.clone();
    let Label { name, changes, expected_uid, expected_revision, request_id } = label;
    let (set, remove) = split_changes(changes)?;
    let WriteOptions { write, request_kind } =
        WriteOptions::new(request_id.as_deref(), expected_uid, expected_revision, wait::check_command(&project, &name));
    let request = v1::UpdateLabelsRequest { write: Some(write), project, name, set, remove };
    let answer =
        session
            .client
            .call(&request_kind, request, |channel, request| async move {
                service_client(channel).update_labels(request).await
            })
            .await?;
    session.print_warnings(&answer.warnings);
    Ok(VmView::from(require_field(answer.vm, "VM")?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Args;
    use crate::args::common::LabelChange;
    use crate::args::{Command, vm::Verb};
    use clap::Parser as _;

    fn parse_changes(words: &[&str]) -> Result<Vec<LabelChange>, String> {
        let words = ["berth", "vm", "label", "web-1"].iter().chain(words);
        match Args::try_parse_from(words).map_err(|error| error.to_string())?.command {
            Command::Vm(Verb::Label(label)) => Ok(label.changes),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn label_changes_are_parsed() {
        let (set, remove) = split_changes(parse_changes(&["app=web", "tier-", "empty=", "odd=a=b-"]).unwrap()).unwrap();
        let expected = [("app", "web"), ("empty", ""), ("odd", "a=b-")];
        assert_eq!(set, expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        assert_eq!(remove, ["tier"]);
    }

    #[test]
    fn invalid_and_duplicate_labels_are_rejected() {
        for wrong in ["app", "=web"] {
            let message = parse_changes(&[wrong]).unwrap_err();
            assert!(message.contains("is neither KEY=VALUE nor KEY-"), "{message}");
        }
        assert!(parse_changes(&[]).is_err(), "nothing to do");
        for twice in [["a=1", "a=2"], ["a=1", "a-"], ["a-", "a-"]] {
            let failure = split_changes(parse_changes(&twice).unwrap()).unwrap_err();
            assert_eq!(
                (failure.status(), failure.to_string()),
                (ExitStatus::Usage, "the label \"a\" is given twice".into())
            );
        }
    }
}
