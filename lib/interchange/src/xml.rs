//! Reads XML by local names, because programs disagree about the namespaces of OVF.

use quick_xml::events::Event;
use roxmltree::{Document, Node, ParsingOptions};

use crate::{Result, quoted, refused};

/// The parser is recursive. Descriptions of VMs have about ten levels.
const MAX_DEPTH: usize = 64;
/// Large appliances have about 20,000.
const MAX_NODES: u32 = 200_000;
/// The parser compares each with all others. An envelope has about a dozen.
const MAX_ATTRIBUTES: usize = 128;

/// Refuses a DTD, and with it all entities.
pub(crate) fn parse(text: &str) -> Result<Document<'_>> {
    let invalid = |reason: String| {
        let hint = berth_text::hints::non_breaking_space_hint(text, 0).map_or_default(|hint| format!("; {hint}"));
        refused(format!("it is not valid XML: {reason:.200}{hint}"))
    };
    let (mut reader, mut depth) = (quick_xml::Reader::from_str(text), 0_usize);
    loop {
        match reader.read_event().map_err(|error| invalid(error.to_string()))? {
            Event::Start(tag) | Event::Empty(tag)
                if tag.attributes().with_checks(false).nth(MAX_ATTRIBUTES).is_some() =>
            {
                return Err(refused(format!("an element of its XML exceeds the limit of {MAX_ATTRIBUTES} attributes")));
            }
            Event::Start(_) if depth == MAX_DEPTH => {
                return Err(invalid(format!("it has more than {MAX_DEPTH} levels")));
            }
            Event::Start(_) => depth += 1,
            Event::End(_) => depth = depth.saturating_sub(1),
            Event::Eof => break,
            _ => {}
        }
    }
    let options = ParsingOptions { nodes_limit: MAX_NODES, allow_dtd: false, ..ParsingOptions::default() };
    // ESXi pads a descriptor with zeros.
    Document::parse_with_options(text.trim_start().trim_end_matches('\0'), options).map_err(|error| match error {
        roxmltree::Error::NodesLimitReached => {
            refused(format!("its XML exceeds the limit of {MAX_NODES} elements and texts"))
        }
        error => invalid(error.to_string()),
    })
}

/// An element that may be missing, and then has no text, attributes or children.
#[derive(Clone, Copy, Default)]
pub(crate) struct Element<'a>(Option<Node<'a, 'a>>);

impl<'a> Element<'a> {
    pub(crate) fn root(document: &'a Document<'a>) -> Self {
        Self(Some(document.root_element()))
    }

    pub(crate) const fn exists(self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn name(self) -> &'a str {
        self.0.map_or("", |node| node.tag_name().name())
    }

    pub(crate) fn text(self) -> &'a str {
        // A comment may come first.
        let texts =
            self.0.into_iter().flat_map(|node| node.children()).filter(Node::is_text).filter_map(|node| node.text());
        texts.map(str::trim).find(|text| !text.is_empty()).unwrap_or_default()
    }

    pub(crate) fn attribute(self, name: &str) -> &'a str {
        let found =
            self.0.and_then(|node| node.attributes().find(|attribute| attribute.name().eq_ignore_ascii_case(name)));
        found.map_or("", |attribute| attribute.value().trim())
    }

    /// The value of an attribute in lower case.
    pub(crate) fn keyword(self, name: &str) -> String {
        self.attribute(name).to_ascii_lowercase()
    }

    pub(crate) fn elements(self) -> impl Iterator<Item = Self> {
        self.0.into_iter().flat_map(|node| node.children()).filter(Node::is_element).map(|node| Self(Some(node)))
    }

    pub(crate) fn children(self, name: &'static str) -> impl Iterator<Item = Self> {
        self.elements().filter(move |child| child.name().eq_ignore_ascii_case(name))
    }

    pub(crate) fn child(self, name: &'static str) -> Self {
        self.children(name).next().unwrap_or_default()
    }

    /// The child with this value of an attribute.
    pub(crate) fn child_with(self, name: &'static str, attribute: &str, value: &str) -> Self {
        self.children(name).find(|child| child.attribute(attribute) == value).unwrap_or_default()
    }

    /// Ends with this element.
    pub(crate) fn path_from_root(self) -> Vec<Self> {
        let mut path: Vec<_> =
            self.0.into_iter().flat_map(|node| node.ancestors()).map(|node| Self(Some(node))).collect();
        path.reverse();
        path
    }

    pub(crate) fn descendants(self, name: &'static str) -> impl Iterator<Item = Self> {
        let all = self.0.into_iter().flat_map(|node| node.descendants()).map(|node| Self(Some(node)));
        all.filter(move |element| element.name().eq_ignore_ascii_case(name))
    }
}

pub(crate) fn number<T: std::str::FromStr>(what: &str, text: &str) -> Result<T> {
    text.parse().map_err(|_| refused(format!("{what} is {}, not a whole number", quoted(text))))
}

pub(crate) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
