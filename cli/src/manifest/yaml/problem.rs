//! Says what the parser found in the words of a manifest. No message repeats a free text, because that may be a secret.

use berth_text::terminal::single_line;
use serde_saphyr::granit_parser::ErrorKind;
use serde_saphyr::{Error, ExternalMessageSource};

use super::hints;
use super::outline::{Content, Node, Outline, Position};

pub(super) struct Problem {
    /// Path of the field; empty for the whole document.
    pub(super) field: String,
    pub(super) text: String,
    pub(super) hint: Option<String>,
}

impl Problem {
    pub(super) fn new(error: &Error, outline: &Outline, position: Position) -> Self {
        let value = match error.without_snippet() {
            // These may have the position of their key, which for the first key is also that of its map.
            Error::SerdeUnknownVariant { .. } | Error::Message { .. } => outline.last_up_to(position),
            _ => outline.value_at(position),
        };
        let field = value.map_or_default(Node::field);
        // Errors about the keys of a map have the position of one of them.
        let map = outline.last_up_to(position).map_or_default(|node| node.path.clone());
        let wrong_value = |text: &str| Self { field: field.clone(), text: text.into(), hint: hints::example(&field) };
        let with_hint = |text: &str, hint: &str| Self { hint: Some(hint.into()), ..wrong_value(text) };
        if let Some(limit) = berth_yaml::exceeded_limit(error) {
            return with_hint(
                &format!("the document exceeds {limit}"),
                "split it into several documents, with fewer aliases",
            );
        }
        match error.without_snippet() {
            Error::AliasError { error, .. } => Self::new(error, outline, position),
            Error::SerdeUnknownField { field, expected, .. } => Self {
                field: map,
                text: format!("unknown field `{field}`"),
                hint: Some(hints::for_field(field, expected)),
            },
            Error::SerdeMissingField { field, .. } => {
                Self { field: map, text: format!("the field `{field}` is missing"), hint: hints::example(field) }
            }
            Error::DuplicateMappingKey { key, .. } => {
                let key = key.as_ref().map_or_else(|| "a field".to_owned(), |key| format!("the field `{key}`"));
                Self { field: map, text: format!("{key} is given twice"), hint: Some("remove one of the two".into()) }
            }
            Error::SerdeUnknownVariant { variant, expected, .. } => with_hint(
                &format!("unknown value `{}`", single_line(variant.as_str())),
                &hints::for_value(variant, expected),
            ),
            Error::NullIntoString { .. } => with_hint("this field has no value", "write a value, or remove the field"),
            Error::InvalidScalar { ty, .. } => wrong_value(match *ty {
                "boolean" | "bool" => "write true or false",
                name if name.starts_with('u') => "write a whole number, 0 or more",
                name if name.starts_with('i') => "write a whole number",
                _ => "write a number",
            }),
            Error::Unexpected { expected: "mapping start", .. } if field.is_empty() => {
                with_hint("this is not a document with fields", "write one `field: value` on each line")
            }
            Error::Unexpected { expected: "mapping start", .. } => {
                wrong_value("write a map with `key: value` for each entry")
            }
            Error::Unexpected { expected: "sequence start", .. } => {
                wrong_value("write a list, in [ ] or with `- ` before each item")
            }
            Error::Unexpected { .. }
            | Error::SerdeInvalidType { .. }
            | Error::SerdeInvalidValue { .. }
            | Error::ExternallyTaggedEnumExpectedScalarOrMapping { .. } => match value.map(|node| &node.content) {
                Some(Content::Map) if hints::is_selector(&field) => with_hint(
                    &format!("write {}", selector_text(outline, &field)),
                    "a selector is one text, such as 'app=web,tier!=db,zone in (a,b)'; '*' selects all VMs or projects",
                ),
                Some(Content::Map) => wrong_value("write a single value, not a map"),
                Some(Content::List) => wrong_value("write a single value, not a list"),
                _ => wrong_value("this field cannot have this value"),
            },
            // The types of the model word these.
            Error::Message { msg, .. } => wrong_value(&in_plain_words(msg)),
            Error::ExternalMessage { source, .. } => {
                let kind = if let ExternalMessageSource::Parser(error) = &**source { Some(error.kind()) } else { None };
                let (text, hint) = syntax_problem(kind);
                // The field with the error could not be read.
                let text = if field.is_empty() { text.to_owned() } else { format!("{text}, after {field}") };
                Self { field: String::new(), text, hint: Some(hint.into()) }
            }
            Error::UnknownAnchor { .. } => with_hint(
                "a value that starts with * refers to an anchor, and there is none",
                "put the value in quotes, such as '*'",
            ),
            Error::MultipleDocuments { .. } => {
                with_hint("the file must have only one document", "remove the `---` and what follows")
            }
            Error::Eof { .. } => with_hint("the document ends too early", "complete it"),
            _ => with_hint("this value cannot be read", "write a plain value without a tag, or put it in quotes"),
        }
    }
}

/// The text for a selector that is written as in Kubernetes, or as a map of labels.
fn selector_text(outline: &Outline, field: &str) -> String {
    let has_expressions = outline.0.iter().any(|node| node.path == format!("{field}.matchExpressions"));
    let labels = outline.pairs(&format!("{field}.matchLabels")).or_else(|| outline.pairs(field));
    match labels.filter(|_| !has_expressions) {
        None => "the conditions as one text".into(),
        Some(labels) if labels.is_empty() => "'*'".into(),
        Some(labels) => labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(","),
    }
}

/// Rewords what the standard library says about addresses.
fn in_plain_words(message: &str) -> String {
    match message.strip_prefix("invalid ").and_then(|rest| rest.strip_suffix(" address syntax")) {
        Some(family) => format!("write an {family} address"),
        None => message.to_owned(),
    }
}

/// What is wrong, and what to do.
fn syntax_problem(kind: Option<&ErrorKind>) -> (&'static str, &'static str) {
    use ErrorKind as Kind;
    match kind {
        Some(
            Kind::TabNotAllowed
            | Kind::TabInBlockIndentation
            | Kind::TabAtBlockScalarStart
            | Kind::TabInIndentation
            | Kind::TabInPlainScalar,
        ) => ("there is a tab instead of spaces", "indent with spaces"),
        Some(
            Kind::UnexpectedEofFlowSequence
            | Kind::UnexpectedEofFlowMapping
            | Kind::UnexpectedEofImplicitFlowMapping
            | Kind::UnclosedFlowCollection { .. }
            | Kind::MismatchedFlowCollectionEnd { .. }
            | Kind::MisplacedFlowCollectionEnd
            | Kind::ExpectedFlowMappingSeparator
            | Kind::ExpectedFlowSequenceSeparator,
        ) => {
            ("a bracket or a comma is missing or misplaced", "close each [ and {, and put commas between their entries")
        }
        Some(
            Kind::UnclosedQuotedScalar
            | Kind::DocumentIndicatorInQuotedScalar
            | Kind::InvalidQuotedScalarIndent
            | Kind::InvalidTrailingSingleQuotedScalar
            | Kind::InvalidTrailingDoubleQuotedScalar,
        ) => ("a quote is missing or misplaced", "put the whole value between two quotes of the same kind"),
        Some(Kind::UnknownQuotedScalarEscape | Kind::InvalidQuotedScalarHexEscape | Kind::InvalidUnicodeEscape) => {
            ("a backslash between double quotes starts an escape", "use single quotes, or write the backslash twice")
        }
        Some(Kind::UnexpectedCharacter { character: '`' }) => (
            "a value cannot start with a backtick",
            "remove the lines with ``` that were copied from Markdown, or quote the value",
        ),
        Some(Kind::MissingAnchorOrAliasName | Kind::UnexpectedCharacter { .. }) => {
            ("a value cannot start with this character", "put the value in quotes, such as '*'")
        }
        Some(Kind::MappingValueNotAllowed | Kind::InvalidColonPlacement) => (
            "a colon is misplaced",
            "indent the fields of one map equally, put a space after each field's colon, and quote a value that contains `: `",
        ),
        Some(Kind::SimpleKeyExpected) => ("a name lacks its colon or the space after it", "write `field: value`"),
        _ => (
            "this line does not fit those before it",
            "indent the entries of one map or list equally, and put values with special characters in quotes",
        ),
    }
}
