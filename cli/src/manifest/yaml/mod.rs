//! YAML parsing with errors that name line, column and the most similar valid name.

use berth_model::text::non_breaking_space_hint;
use serde::de::DeserializeOwned;
use serde_saphyr::{Error, MessageFormatter as _, Options, UserMessageFormatter};

use super::ONLY_EXPORTED;
use crate::failure::Failure;

/// Where a document comes from, for messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    /// Name of the file.
    pub(crate) name: &'a str,
    /// Number of lines before the document.
    pub(crate) lines_before: usize,
}

impl<'a> Source<'a> {
    /// A file with one document.
    pub(crate) const fn file(name: &'a str) -> Self {
        Self { name, lines_before: 0 }
    }
}

/// Why a text could not be parsed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct YamlError {
    /// `file:line:column: what`.
    pub(crate) message: String,
    /// The most similar valid name, or all valid names.
    pub(crate) hint: Option<String>,
}

impl From<YamlError> for Failure {
    fn from(YamlError { message: what, hint }: YamlError) -> Self {
        let failure = Self::failed(what).code("BE-1007");
        match hint {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

pub(crate) fn parse_one<T: DeserializeOwned>(source: Source<'_>, text: &str) -> Result<T, YamlError> {
    serde_saphyr::from_str_with_options(text, parser_options()).map_err(|error| to_yaml_error(source, text, &error))
}

/// Parses any number of documents; skips empty ones.
pub(crate) fn parse_all<T: DeserializeOwned>(source: Source<'_>, text: &str) -> Result<Vec<T>, YamlError> {
    serde_saphyr::from_multiple_with_options(text, parser_options())
        .map_err(|error| to_yaml_error(source, text, &error))
}

/// Errors contain no excerpts: the line number is sufficient, and user data may contain secrets.
fn parser_options() -> Options {
    serde_saphyr::options! { with_snippet: false }
}

fn to_yaml_error(source: Source<'_>, text: &str, error: &Error) -> YamlError {
    let YamlError { message, hint } = describe_error(source, error);
    YamlError { message, hint: hint.or_else(|| non_breaking_space_hint(text, source.lines_before)) }
}

fn describe_error(Source { name, lines_before }: Source<'_>, error: &Error) -> YamlError {
    let error = error.without_snippet();
    let place = error
        .location()
        .map_or_else(|| name.to_owned(), |at| format!("{name}:{}:{}", at.line() + lines_before as u64, at.column()));
    let is_offered = |word: &&&str| !ONLY_EXPORTED.contains(word) && !word.ends_with("List");
    let list =
        |words: &[&str]| words.iter().filter(is_offered).map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    let guess = |word: &str, known: &[&str]| {
        most_similar(word, known)
            .map_or_else(|| format!("expected one of {}", list(known)), |near| format!("did you mean `{near}`?"))
    };
    match error {
        Error::SerdeUnknownField { field, expected, .. } => {
            YamlError { message: format!("{place}: unknown field `{field}`"), hint: Some(guess(field, expected)) }
        }
        Error::SerdeUnknownVariant { variant, expected, .. } => {
            YamlError { message: format!("{place}: unknown value `{variant}`"), hint: Some(guess(variant, expected)) }
        }
        Error::SerdeMissingField { field, .. } => {
            YamlError { message: format!("{place}: the field `{field}` is missing"), hint: None }
        }
        Error::InvalidScalar { ty, .. } => {
            let requested = match *ty {
                "u8" | "u16" | "u32" | "u64" => "a whole number",
                "bool" => "true or false",
                other => other,
            };
            YamlError { message: format!("{place}: this is not {requested}"), hint: None }
        }
        Error::ExternallyTaggedEnumExpectedScalarOrMapping { .. } => {
            YamlError { message: format!("{place}: expected a single value"), hint: None }
        }
        Error::DuplicateMappingKey { key, .. } => {
            let key = key.as_ref().map_or_else(|| "a field".to_owned(), |key| format!("the field `{key}`"));
            YamlError { message: format!("{place}: {key} is given twice"), hint: Some("remove one of the two".into()) }
        }
        Error::NullIntoString { .. } => YamlError {
            message: format!("{place}: this field has no value"),
            hint: Some("write a value, or remove the field".into()),
        },
        other => {
            let message = UserMessageFormatter.format_message(other);
            YamlError { message: format!("{place}: {message}"), hint: None }
        }
    }
}

/// The most similar name, if at most a third of its letters differ.
fn most_similar<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    known
        .iter()
        .map(|candidate| {
            let distance = strsim::damerau_levenshtein(&word.to_lowercase(), &candidate.to_lowercase());
            (distance, *candidate)
        })
        .filter(|(distance, candidate)| *distance * 3 <= candidate.len().max(3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}
