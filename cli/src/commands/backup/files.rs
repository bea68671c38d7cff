//! `berth backup files` and `download`.

use std::path::Path;

use berth_proto::v1;
use berth_view::restore::ListingView;

use super::next_message;
use crate::args::backup::Download;
use crate::client::RequestKind;
use crate::commands::Session;
use crate::commands::request::send;
use crate::commands::snapshot::export::{self, Part};
use crate::commands::snapshot::service_client;
use crate::failure::Failure;
use crate::render;

pub(super) async fn list(mut session: Session<'_>, name: &str, path: &Path) -> Result<(), Failure> {
    let listing = ListingView::from(fetch(&mut session, name, path).await?);
    if listing.omitted > 0 {
        session.printer.print_warning(&format!("{} more entries are not shown; a download has all", listing.omitted));
    }
    session.print(&listing, |style| render::restore::listing(&listing, style))
}

pub(super) async fn download(
    mut session: Session<'_>,
    Download { name, path, file, force }: Download,
) -> Result<(), Failure> {
    export::check_target(&file, force)?;
    // This also fails with a controller that would ignore the path, and send a disk.
    let found = fetch(&mut session, &name, &path).await?;
    let view = export::save(&mut session, &name, Part::Path(&found.path), &file, force).await?;
    let kind = if found.directory { "tar archive, " } else { "" };
    session.print(&view, |_| format!("wrote {}: {kind}{}\n", view.file, render::data_size(view.bytes)))
}

async fn fetch(session: &mut Session<'_>, name: &str, path: &Path) -> Result<v1::BackupListing, Failure> {
    let (consistency, project) = (session.consistency(), session.global.project.clone());
    let path = path.as_os_str().as_encoded_bytes().to_vec();
    let request = v1::ListBackupFilesRequest { consistency, project, name: name.into(), path };
    let mut stream = send!(session, &RequestKind::Read, service_client, list_backup_files, request)?;
    let mut has_noted = false;
    while let Some(listing) = next_message(session, &mut stream).await? {
        if !listing.path.is_empty() {
            return Ok(listing);
        }
        if !std::mem::replace(&mut has_noted, true) {
            session.printer.print_note("a host is reading the disks of the backup");
        }
    }
    Err(Failure::failed("the controller has sent no listing").hint("repeat the command"))
}
