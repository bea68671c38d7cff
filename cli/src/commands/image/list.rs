//! `berth image list`.

use berth_proto::v1;
use berth_view::{ImageView, ListView};

use super::super::Session;
use super::service_client;
use crate::args::Output;
use crate::args::common::SelectorArgs;
use crate::client::RequestKind;
use crate::commands::labels::retain_selected;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Number of images that one request lists.
const PAGE_SIZE: u32 = 200;

pub(in crate::commands) async fn run(mut session: Session<'_>, filter: SelectorArgs) -> Result<ExitStatus, Failure> {
    let mut images: Vec<ImageView> = Vec::new();
    let mut page_token = String::new();
    let revision = loop {
        let request = v1::ListImagesRequest {
            consistency: session.consistency(),
            page_size: PAGE_SIZE,
            page_token,
            include_unfinished: true,
        };
        let answer = session
            .client
            .call(&RequestKind::Read, request, |channel, request| async move {
                service_client(channel).list_images(request).await
            })
            .await?;
        images.extend(answer.images.into_iter().map(ImageView::from));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            break answer.revision;
        }
    };
    if images.is_empty() && session.global.output == Output::Table {
        session.printer.print_note("there are no images; import one with 'berth image create'");
    }
    retain_selected(&mut session, &filter, &mut images, |object| &object.metadata)?;
    let list = ListView::new("Image", revision, images);
    session.print(&list, |style| render::image::list(&list.items, style))?;
    Ok(ExitStatus::Ok)
}
