//! A tree of XML elements, written by quick-xml.
//!
//! Domain XML is built from values, and the library escapes them in one place. Text is never inserted into markup.

use quick_xml::Writer;
use quick_xml::events::{BytesEnd, BytesStart, BytesText, Event};

/// A character that XML 1.0 does not allow, not even escaped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("<{element}> contains {character:?}, which XML does not allow")]
pub struct ForbiddenCharacter {
    /// Name of the element that contains the character.
    pub element: String,
    pub character: char,
}

#[derive(Clone, Debug)]
pub(crate) struct Element {
    name: &'static str,
    attributes: Vec<(&'static str, String)>,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Children(Vec<Element>),
    Text(String),
}

impl Element {
    pub(crate) const fn new(name: &'static str) -> Self {
        Self { name, attributes: Vec::new(), content: Content::Children(Vec::new()) }
    }

    /// Creates an element that contains only text.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers pass numbers, names and texts alike, without a `&` each"
    )]
    pub(crate) fn with_text(name: &'static str, text: impl ToString) -> Self {
        Self { name, attributes: Vec::new(), content: Content::Text(text.to_string()) }
    }

    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers pass numbers, names and texts alike, without a `&` each"
    )]
    pub(crate) fn attr(mut self, name: &'static str, value: impl ToString) -> Self {
        self.attributes.push((name, value.to_string()));
        self
    }

    pub(crate) fn attr_if(self, condition: bool, name: &'static str, value: impl ToString) -> Self {
        if condition { self.attr(name, value) } else { self }
    }

    pub(crate) fn child(self, child: Self) -> Self {
        self.children([child])
    }

    /// Appends children from an array, an iterator or an `Option`.
    pub(crate) fn children(mut self, more: impl IntoIterator<Item = Self>) -> Self {
        match &mut self.content {
            Content::Children(children) => children.extend(more),
            Content::Text(_) => unreachable!("cannot add children to <{}>, which contains text", self.name),
        }
        self
    }

    /// Copies an attribute of another element, if it has it.
    pub(crate) fn attr_from(self, other: Option<&Self>, name: &'static str) -> Self {
        match other.and_then(|other| other.attribute(name)) {
            Some(value) => self.attr(name, value),
            None => self,
        }
    }

    pub(crate) fn without_attr(mut self, name: &str) -> Self {
        self.attributes.retain(|(candidate, _)| *candidate != name);
        self
    }

    pub(crate) fn without_content(&self) -> Self {
        Self { attributes: self.attributes.clone(), ..Self::new(self.name) }
    }

    pub(crate) const fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(candidate, _)| *candidate == name).map(|(_, value)| value.as_str())
    }

    /// The child elements, in their order.
    pub(crate) fn elements(&self) -> &[Self] {
        match &self.content {
            Content::Children(children) => children,
            Content::Text(_) => &[],
        }
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Self> {
        self.elements().iter().find(|child| child.name == name)
    }

    pub(crate) fn find_all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.elements().iter().filter(move |child| child.name == name)
    }

    /// Copies of its children with these names.
    pub(crate) fn copies_of(&self, names: &[&str]) -> Vec<Self> {
        self.elements().iter().filter(|child| names.contains(&child.name)).cloned().collect()
    }

    pub(crate) fn attribute_of(&self, child: &str, name: &str) -> Option<&str> {
        self.find(child)?.attribute(name)
    }

    pub(crate) fn text_of(&self, child: &str) -> Option<&str> {
        match &self.find(child)?.content {
            Content::Text(text) => Some(text),
            Content::Children(_) => None,
        }
    }

    /// The XML of this element and its content, indented by two spaces.
    pub(crate) fn render(&self) -> Result<String, ForbiddenCharacter> {
        self.check_characters()?;
        let mut writer = Writer::new_with_indent(Vec::new(), ' ', 2);
        self.write(&mut writer);
        let mut text = String::from_utf8(writer.into_inner()).expect("XML that is made of strings is valid UTF-8");
        text.push('\n');
        Ok(text)
    }

    fn check_characters(&self) -> Result<(), ForbiddenCharacter> {
        let refuse = |text: &str| match text.chars().find(|c| !is_xml_character(*c)) {
            Some(character) => Err(ForbiddenCharacter { element: self.name.to_owned(), character }),
            None => Ok(()),
        };
        self.attributes.iter().try_for_each(|(_, value)| refuse(value))?;
        match &self.content {
            Content::Text(text) => refuse(text),
            Content::Children(children) => children.iter().try_for_each(Self::check_characters),
        }
    }

    fn write(&self, writer: &mut Writer<Vec<u8>>) {
        let mut put = |event: Event<'_>| writer.write_event(event).expect("writing to memory cannot fail");
        let mut start = BytesStart::new(self.name);
        for (name, value) in &self.attributes {
            start.push_attribute((*name, value.as_str()));
        }
        match &self.content {
            Content::Children(children) if children.is_empty() => put(Event::Empty(start)),
            Content::Children(children) => {
                put(Event::Start(start));
                for child in children {
                    child.write(writer);
                }
                writer.write_event(Event::End(BytesEnd::new(self.name))).expect("writing to memory cannot fail");
            }
            Content::Text(text) => {
                put(Event::Start(start));
                put(Event::Text(BytesText::new(text)));
                put(Event::End(BytesEnd::new(self.name)));
            }
        }
    }
}

/// Production 2 of XML 1.0, without the carriage return, which parsers replace by a line feed.
const fn is_xml_character(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\u{20}'..='\u{d7ff}' | '\u{e000}'..='\u{fffd}' | '\u{10000}'..='\u{10ffff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_in_values_is_escaped() {
        let hostile = r#"</title><devices a='1' b="2">&amp;"#;
        let element = Element::new("domain").attr("name", hostile).child(Element::with_text("title", hostile));
        let text = element.render().unwrap();
        let document = roxmltree::Document::parse(&text).unwrap();
        assert_eq!(document.root_element().attribute("name"), Some(hostile));
        let titles: Vec<_> = document.root_element().children().filter(roxmltree::Node::is_element).collect();
        assert_eq!(titles.len(), 1, "nothing broke out: {text}");
        assert_eq!(titles[0].text(), Some(hostile));
    }

    #[test]
    fn forbidden_character_is_rejected() {
        let refused = Element::with_text("source", "a\u{1}b").render();
        assert_eq!(refused, Err(ForbiddenCharacter { element: "source".to_owned(), character: '\u{1}' }));
    }
}
