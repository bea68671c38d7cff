//! The fields of all kinds. Validation, protobuf, patches and OpenAPI all follow these, so they cannot disagree.
//!
//! In the files of `schemas`, a type is a line with its name, followed by an indented line for each field. A description
//! follows `|`. The word `kind` after the name adds `apiVersion`, `kind` and `metadata`. A field has a name and a type,
//! where `[]` marks a list and `{}` a map, and then:
//!
//! - `#3`: its number in protobuf;
//! - `pointer`: protobuf sends it only if it is set, so a zero counts;
//! - `key=uid` or `set`: patches merge the list by this field, or by value. Other lists are replaced. Of several
//!   keys, such as `key=port,protocol`, a strategic merge patch uses only the first.

use std::collections::BTreeMap;
use std::sync::LazyLock;

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Type {
    String,
    Integer,
    Boolean,
    /// Bytes, which JSON has as a string in Base64.
    Bytes,
    Time,
    MicroTime,
    Quantity,
    /// A port by its number or its name.
    IntOrString,
    /// A set of managed fields.
    Fields,
    Any,
    List(Box<Self>),
    Map(Box<Self>),
    Object(&'static str),
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) kind: Type,
    pub(crate) number: Option<u32>,
    pub(crate) is_pointer: bool,
    pub(crate) merge: Merge,
    pub(crate) description: &'static str,
}

/// How patches treat a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Merge {
    Replace,
    ByValue,
    /// The names of the keys, with commas between them.
    ByKey(&'static str),
}

#[derive(Debug)]
pub(crate) struct Definition {
    kind: Type,
    pub(crate) description: &'static str,
    pub(crate) fields: Vec<Field>,
}

const FILES: [&str; 5] = [
    include_str!("../schemas/storage.txt"),
    include_str!("../schemas/network.txt"),
    include_str!("../schemas/meta.txt"),
    include_str!("../schemas/core.txt"),
    include_str!("../schemas/kubevirt.txt"),
];
const FIELDS_OF_KINDS: [&str; 3] = ["apiVersion string", "kind string", "metadata ObjectMeta #1"];

static DEFINITIONS: LazyLock<BTreeMap<&str, Definition>> = LazyLock::new(|| {
    let mut definitions: Vec<(&str, Definition)> = Vec::new();
    for line in FILES.iter().flat_map(|file| file.lines()).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_prefix("  "), definitions.last_mut()) {
            (Some(line), Some((_, definition))) => definition.fields.push(parse_field(line)),
            _ => {
                let (head, description) = line.split_once(" | ").unwrap_or((line, ""));
                let name = head.trim_end_matches(" kind");
                let fields = if name == head { Vec::new() } else { FIELDS_OF_KINDS.map(parse_field).into() };
                definitions.push((name, Definition { kind: Type::Object(name), description, fields }));
            }
        }
    }
    definitions.into_iter().collect()
});

fn parse_field(line: &'static str) -> Field {
    let (head, description) = line.split_once(" | ").unwrap_or((line, ""));
    let words: Vec<_> = head.split(' ').collect();
    let value_of = |prefix| words[2..].iter().find_map(|word| word.strip_prefix(prefix));
    let by_value = if words[2..].contains(&"set") { Merge::ByValue } else { Merge::Replace };
    Field {
        name: words[0],
        kind: parse_type(words[1]),
        number: value_of("#").and_then(|number| number.parse().ok()),
        is_pointer: words[2..].contains(&"pointer"),
        merge: value_of("key=").map_or(by_value, Merge::ByKey),
        description,
    }
}

fn parse_type(word: &'static str) -> Type {
    match word {
        "string" => Type::String,
        "integer" => Type::Integer,
        "boolean" => Type::Boolean,
        "bytes" => Type::Bytes,
        "time" => Type::Time,
        "microtime" => Type::MicroTime,
        "quantity" => Type::Quantity,
        "int-or-string" => Type::IntOrString,
        "fields" => Type::Fields,
        "any" => Type::Any,
        _ if word.starts_with("[]") => Type::List(Box::new(parse_type(&word[2..]))),
        _ if word.starts_with("{}") => Type::Map(Box::new(parse_type(&word[2..]))),
        name => Type::Object(name),
    }
}

pub(crate) fn definition(name: &str) -> &'static Definition {
    DEFINITIONS.get(name).expect("the schemas define every type that they or the code name")
}

/// What is expected at one place of an object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schema {
    pub(crate) kind: &'static Type,
    pub(crate) merge: Merge,
}

impl Schema {
    const ANY: Self = Self::of(&Type::Any);

    const fn of(kind: &'static Type) -> Self {
        Self { kind, merge: Merge::Replace }
    }

    pub(crate) fn named(name: &str) -> Self {
        Self::of(&definition(name).kind)
    }

    /// The schema of a member; none if this type has no such field.
    pub(crate) fn known_member(self, name: &str) -> Option<Self> {
        match self.kind {
            Type::Object(object) => {
                let field = definition(object).fields.iter().find(|field| field.name == name)?;
                Some(Self { kind: &field.kind, merge: field.merge })
            }
            Type::Map(values) => Some(Self::of(values)),
            _ => Some(Self::ANY),
        }
    }

    pub(crate) fn member(self, name: &str) -> Self {
        self.known_member(name).unwrap_or(Self::ANY)
    }

    pub(crate) fn item(self) -> Self {
        if let Type::List(items) = self.kind { Self::of(items) } else { Self::ANY }
    }
}

impl Type {
    /// The type that it is, or that its items or values are.
    pub(crate) fn object_name(&self) -> Option<&'static str> {
        match self {
            Self::List(inner) | Self::Map(inner) => inner.object_name(),
            Self::Object(name) => Some(name),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::Resource;

    #[test]
    fn nothing_is_defined_twice() {
        let lines = FILES.iter().flat_map(|file| file.lines());
        assert_eq!(lines.filter(|line| line.starts_with(char::is_alphabetic)).count(), DEFINITIONS.len());
        for (name, Definition { fields, .. }) in DEFINITIONS.iter() {
            let by_name: BTreeMap<_, _> = fields.iter().map(|field| (field.name, field)).collect();
            assert_eq!(by_name.len(), fields.len(), "{name}");
        }
    }

    #[test]
    fn every_named_type_is_defined() {
        let fields = DEFINITIONS.values().flat_map(|definition| &definition.fields);
        let kinds = Resource::ALL.iter().map(|resource| resource.type_name());
        for name in fields.filter_map(|field| field.kind.object_name()).chain(kinds) {
            assert!(DEFINITIONS.get(name).is_some_and(|definition| !definition.description.is_empty()), "{name}");
        }
    }
}
