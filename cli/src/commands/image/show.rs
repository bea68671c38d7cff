//! `berth image show`.

use super::super::Session;
use super::get;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn run(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    let image = get(&mut session, &name).await?;
    session.print(&image, |style| render::image::show(&image, style))?;
    Ok(ExitStatus::Ok)
}
