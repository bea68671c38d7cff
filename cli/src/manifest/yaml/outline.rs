//! Where the fields of a YAML text are. The parser reports only a position, and people look for a field.

use serde_saphyr::granit_parser::{Event, Parser};

/// More than the key of any label needs. Each node repeats its path, so a malformed file could otherwise fill the memory.
const MAX_PATH_BYTES: usize = 512;

/// Line and column, both from 1.
pub(super) type Position = (u64, u64);

#[derive(Debug)]
pub(in crate::manifest) struct Node {
    /// Such as `spec.nics[0].mac`. That of a key is the path of its map.
    pub(in crate::manifest) path: String,
    pub(in crate::manifest) content: Content,
    /// Index of the map or list that contains it.
    parent: Option<usize>,
    /// The key of a value in a map.
    key: Option<String>,
    position: Position,
}

#[derive(PartialEq, Eq, Debug)]
pub(in crate::manifest) enum Content {
    Key(String),
    Text(String),
    List,
    Map,
}

/// The nodes in the order of the text, up to its first syntax error.
#[derive(Debug)]
pub(in crate::manifest) struct Outline(pub(in crate::manifest) Vec<Node>);

/// A map or list whose end has not been read yet.
struct OpenNode {
    index: usize,
    /// Number of its nodes so far; in a map, keys and values alternate.
    children: usize,
    last_key: String,
}

impl Outline {
    pub(in crate::manifest) fn new(text: &str) -> Self {
        let (mut nodes, mut open): (Vec<Node>, Vec<OpenNode>) = (Vec::new(), Vec::new());
        for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
            let content = match event {
                Event::Scalar(value, ..) => Content::Text(value.into_owned()),
                Event::Alias(_) => Content::Text("*".into()),
                Event::SequenceStart(..) => Content::List,
                Event::MappingStart(..) => Content::Map,
                Event::SequenceEnd | Event::MappingEnd => {
                    open.pop();
                    continue;
                }
                _ => continue,
            };
            let is_container = matches!(content, Content::List | Content::Map);
            let position = (span.start.line() as u64, span.start.col() as u64 + 1);
            let mut node = Node { path: String::new(), content, parent: None, key: None, position };
            if let Some(parent) = open.last_mut() {
                parent.adopt(&nodes[parent.index], &mut node);
            }
            if node.path.len() > MAX_PATH_BYTES {
                break;
            }
            if is_container {
                open.push(OpenNode { index: nodes.len(), children: 0, last_key: String::new() });
            }
            nodes.push(node);
        }
        Self(nodes)
    }

    /// The outermost value that starts at the position, or else the last node that starts up to there.
    pub(super) fn value_at(&self, position: Position) -> Option<&Node> {
        let is_value = |node: &&Node| node.position == position && !matches!(node.content, Content::Key(_));
        self.0.iter().find(is_value).or_else(|| self.last_up_to(position))
    }

    pub(super) fn last_up_to(&self, position: Position) -> Option<&Node> {
        self.0.iter().rfind(|node| node.position <= position)
    }

    /// The keys and values of a map, if all of them are single values.
    pub(super) fn pairs<'a>(&'a self, path: &str) -> Option<Vec<(&'a str, &'a str)>> {
        let map = self.0.iter().position(|node| node.path == path && node.content == Content::Map)?;
        let values = self.0.iter().filter(|node| node.parent == Some(map));
        let values = values.filter_map(|node| Some((node.key.as_deref()?, &node.content)));
        values
            .map(|(key, value)| if let Content::Text(text) = value { Some((key, text.as_str())) } else { None })
            .collect()
    }
}

impl OpenNode {
    /// Gives the next node in this one its path. `own` is the node of `self`.
    fn adopt(&mut self, own: &Node, child: &mut Node) {
        child.parent = Some(self.index);
        if own.content == Content::List {
            child.path = format!("{}[{}]", own.path, self.children);
        } else if self.children.is_multiple_of(2) {
            child.path.clone_from(&own.path);
            if let Content::Text(key) = &child.content {
                self.last_key.clone_from(key);
                child.content = Content::Key(self.last_key.clone());
            }
        } else {
            child.path = join(&own.path, &self.last_key);
            child.key = Some(self.last_key.clone());
        }
        self.children += 1;
    }
}

impl Node {
    /// The path of the field that this is the key or the value of.
    pub(super) fn field(&self) -> String {
        match &self.content {
            Content::Key(key) => join(&self.path, key),
            Content::Text(_) | Content::List | Content::Map => self.path.clone(),
        }
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}
