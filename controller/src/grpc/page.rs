//! Pages of lists.

use berth_control::admit;
use berth_control::browse::SearchText;
use berth_model::{Meta, Name};
use prost::Message;
use tonic::Status;

use super::{error, vm_wire};

/// Default and maximum number of objects in one page.
const MAX_PAGE_SIZE: u32 = 500;
/// Most clients of gRPC accept 4 MiB.
const MAX_PAGE_BYTES: usize = 3 << 20;
/// So many take some tens of milliseconds, for which other requests wait.
const MAX_SEARCHED: usize = 20_000;

/// The number of objects for a request of this size, in a list with a maximum of its own.
pub(super) fn size_within(size: u32, max: u32) -> u32 {
    if size == 0 { max } else { size.min(max) }
}

/// The first page of these items as messages, and the token for the next one, which is empty if there is none.
pub(super) fn take<T, M: Message>(
    items: impl Iterator<Item = T>,
    size: u32,
    token: impl Fn(&T) -> String,
    to_wire: impl Fn(&T) -> M,
) -> (Vec<M>, String) {
    let messages = items.map(|item| (to_wire(&item), item));
    let (page, next) = take_weighed(messages, size, |(_, item)| token(item), |(message, _)| message.encoded_len());
    (page.into_iter().map(|(message, _)| message).collect(), next)
}

/// Like [`take`] for a search: `to_wire` skips items. The page also ends when enough were searched, and may then be empty.
pub(super) fn search<T, M: Message>(
    mut items: impl Iterator<Item = T>,
    size: u32,
    token: impl Fn(&T) -> String,
    to_wire: impl Fn(&T) -> Option<M>,
) -> (Vec<M>, String) {
    let mut last_token = String::new();
    let found = (1..=MAX_SEARCHED).zip(&mut items).filter_map(|(number, item)| {
        if number == MAX_SEARCHED {
            last_token = token(&item);
        }
        Some((to_wire(&item)?, item))
    });
    let (page, next) = take_weighed(found, size, |(_, item)| token(item), |(message, _)| message.encoded_len());
    (page.into_iter().map(|(message, _)| message).collect(), if next.is_empty() { last_token } else { next })
}

/// Like [`take`] for items that become messages later. The first one is taken however large it is.
pub(super) fn take_weighed<T>(
    items: impl Iterator<Item = T>,
    size: u32,
    token: impl Fn(&T) -> String,
    bytes_of: impl Fn(&T) -> usize,
) -> (Vec<T>, String) {
    let (size, mut page, mut bytes) = (size_within(size, MAX_PAGE_SIZE) as usize, Vec::new(), 0);
    for item in items {
        bytes += bytes_of(&item);
        if let Some(next) = page.last().filter(|_| page.len() == size || bytes > MAX_PAGE_BYTES).map(&token) {
            return (page, next);
        }
        page.push(item);
    }
    (page, String::new())
}

/// A request for a list that is whole unless it names a size, because clients of release 0.3 know no pages of it.
pub(super) struct OptionalPage {
    size: u32,
    after: Option<(Name, Name)>,
    text: SearchText,
}

impl OptionalPage {
    pub(super) fn parse(size: u32, token: &str, text: &str) -> Result<Self, Status> {
        Ok(Self {
            size,
            after: vm_wire::parse_page_token(token)?,
            text: SearchText::parse(text).map_err(error::status)?,
        })
    }

    /// `more` has further names by which the object is found. The caller must be allowed to see them.
    pub(super) fn wants(&self, meta: &Meta, more: &[Name]) -> bool {
        self.after.as_ref().is_none_or(|(project, name)| (&meta.project, &meta.name) > (project, name))
            && self.text.finds(&meta.project, &meta.name, &meta.labels, more)
    }

    /// The objects must be sorted by project and name.
    pub(super) fn take<'a, M: Message>(&self, wanted: impl Iterator<Item = (&'a Meta, M)>) -> (Vec<M>, String) {
        let (page, next) = match self.size {
            0 => (wanted.collect(), String::new()),
            size => take_weighed(wanted, size, |(meta, _)| token_of(meta), |(_, message)| message.encoded_len()),
        };
        (page.into_iter().map(|(_, message)| message).collect(), next)
    }
}

/// The token of a list that is sorted by project and name.
pub(super) fn token_of(meta: &Meta) -> String {
    format!("{}/{}", meta.project, meta.name)
}

/// The project of a list; none means all.
pub(super) fn parse_project(text: &str) -> Result<Option<Name>, Status> {
    (!text.is_empty()).then(|| admit::parse_project(text)).transpose().map_err(error::status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_ends_at_its_number_or_its_bytes() {
        let page = |size, bytes| take_weighed(1..=5, size, ToString::to_string, |_| bytes);
        assert_eq!(page(5, 1), (vec![1, 2, 3, 4, 5], String::new()));
        assert_eq!(page(2, 1), (vec![1, 2], "2".into()));
        assert_eq!(page(0, 1 << 20), (vec![1, 2, 3], "3".into()));
        assert_eq!(page(0, 9 << 20), (vec![1], "1".into()));
    }

    #[test]
    fn search_finds_each_item_once_in_pages_of_limited_work() {
        for every in [7, 20_000, 45_000] {
            let (mut found, mut after, mut pages) = (Vec::new(), Some(0_u32), 0);
            while let Some(last) = after {
                let (page, next) =
                    search(last + 1..50_000, 0, u32::to_string, |item| (item % every == 0).then_some(*item));
                found.extend(page);
                (after, pages) = (next.parse().ok(), pages + 1);
            }
            assert!(pages >= 3 && found.into_iter().eq((1..50_000).filter(|item| item % every == 0)), "{every}");
        }
    }

    #[test]
    fn optional_pages_are_whole_without_a_size() {
        use berth_model::testing::{NOW, name, vm_uid};

        let meta = |number| Meta::new(name("shop"), name(&format!("n{number:03}")), vm_uid(number).0, NOW);
        let all: Vec<_> = (0..600).map(meta).collect();
        let list = |size, token: &str, text| {
            let page = OptionalPage::parse(size, token, text).unwrap();
            page.take(all.iter().filter(|meta| page.wants(meta, &[])).map(|meta| (meta, meta.name.to_string())))
        };
        assert_eq!(list(0, "", "").0.len(), 600);
        let (first, token) = list(9, "", "N59");
        assert_eq!((first.len(), list(9, &token, "N59")), (9, (vec!["n599".to_owned()], String::new())));
    }
}
