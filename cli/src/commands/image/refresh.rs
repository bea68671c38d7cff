//! `berth image refresh`.

use berth_proto::v1;

use super::{get, service_client};
use crate::args::image::Refresh;
use crate::commands::request::{plain_write, send};
use crate::commands::{Session, job};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(mut session: Session<'_>, args: Refresh) -> Result<ExitStatus, Failure> {
    let Refresh { name, checksum, request_id, waiting } = args;
    let before = get(&mut session, &name).await?;
    let (write, kind) = plain_write(request_id.as_deref(), format!("berth image show {name}"));
    let checksum = checksum.map_or_default(|checksum| checksum.to_string());
    let request = v1::ImportImageRequest { write, name: name.clone(), checksum, refresh: true, ..Default::default() };
    let job = job::from_answer(send!(session, &kind, service_client, import_image, request)?)?;
    let job = job::wait::finish(&mut session, job, waiting).await?;
    let image = get(&mut session, &name).await?;
    session.print(&image, |_| {
        if !job.has_succeeded() {
            render::job::summary(&job)
        } else if image.spec == before.spec {
            format!("image {name} is up to date\n")
        } else {
            format!("refreshed image {name}: sha256 {}, size {}\n", image.spec.sha256, image.spec.virtual_size)
        }
    })?;
    Ok(ExitStatus::Ok)
}
