//! `berth image`.

pub(super) mod create;
pub(super) mod delete;
pub(super) mod file;
pub(super) mod list;
pub(super) mod private;
pub(super) mod refresh;
pub(super) mod show;
mod upload;

use berth_proto::v1;
use berth_proto::v1::image_service_client::ImageServiceClient;
use berth_view::ImageView;

use super::request::send;
use super::{Session, require_field};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::failure::Failure;

pub(super) fn service_client(channel: Channel) -> ImageServiceClient<Channel> {
    ImageServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn get(session: &mut Session<'_>, name: &str) -> Result<ImageView, Failure> {
    let request = v1::GetImageRequest { consistency: session.consistency(), name: name.into() };
    let answer = send!(session, &RequestKind::Read, service_client, get_image, request)?;
    require_field(answer.image, "image").map(ImageView::from)
}
