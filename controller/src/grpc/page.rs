//! Pages of lists.

use berth_control::admit;
use berth_model::{Meta, Name};
use tonic::Status;

use super::error;

/// Default and maximum number of objects in one page.
const MAX_PAGE_SIZE: usize = 500;

/// The first page of these items, and the token for the next one, which is empty if there is none.
pub(super) fn take<T>(mut items: impl Iterator<Item = T>, size: u32, token: impl Fn(&T) -> String) -> (Vec<T>, String) {
    let size = if size == 0 { MAX_PAGE_SIZE } else { MAX_PAGE_SIZE.min(size as usize) };
    let page: Vec<T> = items.by_ref().take(size).collect();
    let next = page.last().filter(|_| items.next().is_some()).map(token).unwrap_or_default();
    (page, next)
}

/// The token of a list that is sorted by project and name.
pub(super) fn token_of(meta: &Meta) -> String {
    format!("{}/{}", meta.project, meta.name)
}

/// The project of a list; none means all.
pub(super) fn parse_project(text: &str) -> Result<Option<Name>, Status> {
    (!text.is_empty()).then(|| admit::parse_project(text)).transpose().map_err(error::status)
}
