//! Command lines, and their text for a shell.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::mem::take;

use berth_text::shell::quote;
use serde::Serialize;
use serde_json::Value;

use super::project_name;

/// Longer commands are continued on the next line.
const LINE_WIDTH: usize = 72;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Command {
    /// The verb, and the arguments that have no option.
    words: Vec<String>,
    /// Each option with its value.
    options: Vec<Vec<String>>,
}

impl Command {
    pub(super) fn new(verb: &str) -> Self {
        Self { words: verb.split(' ').map(Into::into).collect(), options: Vec::new() }
    }

    /// A command about an object of a project. It always names the project, because the default is a setting of the user.
    pub(super) fn about(verb: &str, project: &mut String, name: &mut String) -> Self {
        Self::new(verb).word(take(name)).option("project", project_name(project))
    }

    pub(super) fn word(mut self, word: String) -> Self {
        self.words.push(word);
        self
    }

    pub(super) fn flag(mut self, name: &str, is_set: bool) -> Self {
        self.options.extend(is_set.then(|| vec![format!("--{name}")]));
        self
    }

    pub(super) fn option(mut self, name: &str, value: impl Display) -> Self {
        let value = value.to_string();
        let looks_like_option = value.starts_with('-');
        self.options.push(if looks_like_option {
            vec![format!("--{name}={value}")]
        } else {
            vec![format!("--{name}"), value]
        });
        self
    }

    /// The option once for each value.
    pub(super) fn each(self, name: &str, values: impl IntoIterator<Item = impl Display>) -> Self {
        values.into_iter().fold(self, |command, value| command.option(name, value))
    }

    /// Takes a text of a request, in which an empty one means none.
    pub(super) fn text(self, name: &str, value: &mut String) -> Self {
        self.each(name, Some(take(value)).filter(|value| !value.is_empty()))
    }

    pub(super) fn pairs(self, name: &str, pairs: &mut BTreeMap<String, String>) -> Self {
        self.each(name, label_changes(pairs, &mut Vec::new()))
    }

    /// Settings whose keys in manifests are the names of their options in camel case.
    pub(super) fn settings(mut self, settings: &impl Serialize) -> Option<Self> {
        let Value::Object(members) = serde_json::to_value(settings).ok()? else { return None };
        for (key, value) in members {
            let name = kebab_case(&key);
            self = match value {
                Value::Bool(true) => self.flag(&name, true),
                Value::Bool(false) => self.flag(&format!("{name}=false"), true),
                Value::Array(items) => self.option(&name, items.iter().map(plain).collect::<Vec<_>>().join(",")),
                Value::String(_) | Value::Number(_) => self.option(&name, plain(&value)),
                Value::Null | Value::Object(_) => return None,
            };
        }
        Some(self)
    }

    /// A name such as `--yes` would be read as an option, and a control character could act on the terminal into which the
    /// command is pasted.
    pub(super) fn is_unambiguous(&self) -> bool {
        !self.words.iter().any(|word| word.starts_with('-'))
            && !self.arguments().iter().any(|argument| argument.contains(char::is_control))
    }

    pub(super) fn arguments(&self) -> Vec<String> {
        self.words.iter().chain(self.options.iter().flatten()).cloned().collect()
    }

    pub(super) fn to_shell(&self) -> String {
        let (mut text, mut line_start) = (String::from("berth"), 0);
        for group in [&self.words].into_iter().chain(&self.options) {
            let group = group.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ");
            if text.len() - line_start + group.len() > LINE_WIDTH && text.len() > "berth".len() {
                text.push_str(" \\\n");
                line_start = text.len();
                text.push(' ');
            }
            text.extend([" ", group.as_str()]);
        }
        text
    }
}

/// `KEY=VALUE` for each label that is set, and `KEY-` for each that is removed.
pub(super) fn label_changes(set: &mut BTreeMap<String, String>, remove: &mut Vec<String>) -> Vec<String> {
    let set = take(set).into_iter().map(|(key, value)| format!("{key}={value}"));
    set.chain(take(remove).into_iter().map(|key| key + "-")).collect()
}

/// A keyword as manifests and options spell it.
pub(super) fn keyword(word: impl Serialize) -> String {
    serde_json::to_value(word).map_or_default(|value| plain(&value))
}

pub(super) fn kebab_case(camel_case: &str) -> String {
    let mut text = String::new();
    for letter in camel_case.chars() {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push('-');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_reads_the_same_arguments() {
        let values =
            ["plain", "", "it's $(id) `id` \"a\" \\", "a b;c|d&e>f", "*", "~", "#x", "-7", "größe", &"x".repeat(90)];
        let command = Command::new("vm create").word("a b".into()).each("label", values);
        let script = format!("berth() {{ printf '%s\\n' \"$@\"; }}\n{}", command.to_shell());
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap().lines().collect::<Vec<_>>(), command.arguments());
    }

    #[test]
    fn option_as_name_or_control_character_is_ambiguous() {
        assert!(!Command::new("vm delete").word("--yes".into()).is_unambiguous());
        assert!(!Command::new("vm create").option("annotation", "a=\x1b[2J").is_unambiguous());
    }
}
