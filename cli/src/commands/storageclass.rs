//! `berth storageclass`.

use berth_proto::v1;
use berth_view::{ListView, StorageClassView};

use super::pool::service_client;
use super::request::{object_write, plain_write, send};
use super::{Session, require_field};
use crate::args::pool::ClassVerb;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) const CHECK_COMMAND: &str = "berth storageclass list";

pub(super) async fn run(mut session: Session<'_>, verb: ClassVerb) -> Result<ExitStatus, Failure> {
    match verb {
        ClassVerb::Create { name, pool, default, max_size, limits, request_id } => {
            let spec = v1::StorageClassSpec {
                pool,
                is_default: default,
                max_size_bytes: max_size.map(|size| size.0),
                iops_limit: limits.iops,
                bandwidth_limit_bytes: limits.bandwidth.map(|bytes| bytes.0),
            };
            let (write, kind) = plain_write(request_id.as_deref(), CHECK_COMMAND.into());
            let request = v1::CreateStorageClassRequest { write, name, spec: Some(spec) };
            let answer = send!(session, &kind, service_client, create_storage_class, request)?;
            print_changed(&mut session, "created", answer)?;
        }
        ClassVerb::List => {
            let list = fetch(&mut session).await?;
            session.print(&list, |style| render::pool::classes(&list.items, style))?;
        }
        ClassVerb::Update { object, default } => {
            let (write, kind) = object_write(&object, CHECK_COMMAND.into());
            let request = v1::UpdateStorageClassRequest { write, name: object.name, is_default: default };
            let answer = send!(session, &kind, service_client, update_storage_class, request)?;
            print_changed(&mut session, "updated", answer)?;
        }
        ClassVerb::Delete(object) => {
            let (write, kind) = object_write(&object, CHECK_COMMAND.into());
            let request = v1::DeleteStorageClassRequest { write, name: object.name.clone() };
            send!(session, &kind, service_client, delete_storage_class, request)?;
            session.print_text(&format!("deleted storage class {}; its volumes stay where they are\n", object.name))?;
        }
    }
    Ok(ExitStatus::Ok)
}

pub(super) async fn fetch(session: &mut Session<'_>) -> Result<ListView<StorageClassView>, Failure> {
    let request = v1::ListStorageClassesRequest { consistency: session.consistency() };
    let answer = send!(session, &RequestKind::Read, service_client, list_storage_classes, request)?;
    Ok(ListView::new("StorageClass", answer.revision, answer.storage_classes.into_iter().map(Into::into).collect()))
}

fn print_changed(session: &mut Session<'_>, action: &str, answer: v1::StorageClassAnswer) -> Result<(), Failure> {
    let class = StorageClassView::from(require_field(answer.storage_class, "storage class")?);
    let default = if class.spec.default == Some(true) { "; it is the default" } else { "" };
    session.print(&class, |_| {
        format!("{action} storage class {} for pool {}{default}\n", class.metadata.name, class.spec.pool)
    })
}
