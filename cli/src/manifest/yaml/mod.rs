//! YAML parsing with errors that name line, column and field, and say what to write.

mod hints;
pub(super) mod outline;
mod problem;

use berth_text::hints::non_breaking_space_hint;
use serde::de::DeserializeOwned;
use serde_saphyr::Error;

use self::outline::Outline;
use self::problem::Problem;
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
    /// `file:line:column: field: what`.
    pub(crate) message: String,
    /// What to write instead.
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
    serde_saphyr::from_str_with_options(text, berth_yaml::options())
        .map_err(|error| to_yaml_error(source, text, &error))
}

/// Parses any number of documents; skips empty ones.
pub(crate) fn parse_all<T: DeserializeOwned>(source: Source<'_>, text: &str) -> Result<Vec<T>, YamlError> {
    serde_saphyr::from_multiple_with_options(text, berth_yaml::options())
        .map_err(|error| to_yaml_error(source, text, &error))
}

fn to_yaml_error(Source { name, lines_before }: Source<'_>, text: &str, error: &Error) -> YamlError {
    let position = error.without_snippet().location().map(|at| (at.line(), at.column()));
    // An outline has no limits, and costs more than the parser has spared.
    let outline = Outline::new(if berth_yaml::exceeded_limit(error).is_some() { "" } else { text });
    let Problem { field, text: what, hint } = Problem::new(error, &outline, position.unwrap_or_default());
    let place = position.map_or_default(|(line, column)| format!(":{}:{column}", line + lines_before as u64));
    let field = if field.is_empty() { field } else { format!("{field}: ") };
    // Such a space looks right, and causes all kinds of errors.
    let space_hint = non_breaking_space_hint(text, lines_before);
    YamlError { message: format!("{name}{place}: {field}{what}"), hint: space_hint.or(hint) }
}
