//! Wording of release 0.1, in which version 1 of the records stores the texts of `apply`.
//!
//! Below cluster version 3, members of different releases must store the same bytes, and the reason of a rejection is a
//! part of them. So a text is stored as release 0.1 worded it, and is reworded when it is read.
//!
//! [`translate`] is its own inverse for every string. So a record keeps its bytes when it is read and written again,
//! whatever its texts are. This holds because no string has the form of two texts, which a test checks. Only whole texts
//! are translated: a label or a message of a host is not changed because it contains such a phrase.

use std::sync::LazyLock;

use berth_stored::{ExtensionReader, ExtensionWriter, FIRST_CLUSTER_VERSION, StoredForm};
use serde::{Deserialize, Serialize};

const PAIRS: &str = include_str!("wording_v1.txt");
/// Where a value is in a form.
const VALUE: &str = "{}";

/// Text of `apply` or the planner. Fields with names or other input of users are stored as a `String`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Text(String);

impl StoredForm<String> for Text {
    fn to_stored(text: String, _: &mut ExtensionWriter) -> Self {
        Self(translate(text))
    }
    fn into_model(self, _: &mut ExtensionReader) -> String {
        translate(self.0)
    }
    fn required_version(_: &String) -> u32 {
        FIRST_CLUSTER_VERSION
    }
}

/// Stored and current wording of each text.
fn pairs() -> impl Iterator<Item = (&'static str, &'static str)> {
    PAIRS.lines().skip(1).filter_map(|line| line.split_once(" => "))
}

/// Both forms of each text with their counterparts, indexed by their number of words. A snapshot can have a million
/// texts, and most have no counterpart.
static FORMS: LazyLock<Vec<Vec<(&str, &str)>>> = LazyLock::new(|| {
    let mut forms = Vec::new();
    for (stored, current) in pairs() {
        for (form, counterpart) in [(stored, current), (current, stored)] {
            let words = form.split(' ').count();
            forms.resize(forms.len().max(words + 1), Vec::new());
            forms[words].push((form, counterpart));
        }
    }
    forms
});

/// Returns the current wording of a stored text, the stored wording of a current text, and any other text unchanged.
fn translate(text: String) -> String {
    let Some(forms) = FORMS.get(text.split(' ').count()) else { return text };
    let translated = forms.iter().find_map(|(form, counterpart)| Some(fill(counterpart, &values(&text, form)?)));
    translated.unwrap_or(text)
}

/// Values in a text of this form; none if it has another form.
fn values<'a>(text: &'a str, form: &str) -> Option<Vec<&'a str>> {
    let mut values = Vec::new();
    for (word, expected) in text.split(' ').zip(form.split(' ')) {
        match expected.split_once(VALUE) {
            Some((before, after)) => {
                let value = word.strip_prefix(before)?.strip_suffix(after)?;
                values.push(Some(value).filter(|value| !value.is_empty())?);
            }
            None if word == expected => {}
            None => return None,
        }
    }
    Some(values)
}

fn fill(form: &str, values: &[&str]) -> String {
    let mut parts = form.split(VALUE);
    let mut text = parts.next().unwrap_or_default().to_owned();
    for (value, part) in values.iter().zip(parts) {
        text.push_str(value);
        text.push_str(part);
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Whether a string can match both words of forms.
    fn overlap(one: &str, other: &str) -> bool {
        match (one.split_once(VALUE), other.split_once(VALUE)) {
            (None, None) => one == other,
            (Some(_), None) => values(other, one).is_some(),
            (None, Some(_)) => values(one, other).is_some(),
            (Some((a, b)), Some((c, d))) => {
                (a.starts_with(c) || c.starts_with(a)) && (b.ends_with(d) || d.ends_with(b))
            }
        }
    }

    #[test]
    fn each_line_is_a_pair_with_the_same_values() {
        assert_eq!(pairs().count(), PAIRS.lines().count() - 1);
        for (stored, current) in pairs() {
            assert_ne!(stored, current);
            for form in [stored, current] {
                assert!(form.split(' ').all(|word| word.matches(VALUE).count() <= 1), "{form}");
                assert_eq!(form.matches(VALUE).count(), stored.matches(VALUE).count(), "{form}");
            }
        }
    }

    #[test]
    fn no_string_has_two_forms() {
        for forms in FORMS.iter() {
            for (at, (one, _)) in forms.iter().enumerate() {
                for (other, _) in &forms[at + 1..] {
                    assert!(!one.split(' ').zip(other.split(' ')).all(|(a, b)| overlap(a, b)), "{one:?} and {other:?}");
                }
            }
        }
    }

    #[test]
    fn pairs_translate_in_both_directions() {
        for (stored, current) in pairs() {
            let (stored, current) = (stored.replace(VALUE, "web-1"), current.replace(VALUE, "web-1"));
            assert_eq!(translate(current.clone()), stored);
            assert_eq!(translate(stored), current);
        }
    }

    #[test]
    fn other_texts_are_unchanged() {
        for text in [
            "",
            " ",
            "it is cordoned",
            "it is expired ",
            "is it expired",
            " VMs have their berths there",
            "has the taint why=it has run out, which the VM does not tolerate",
            "rejected the image's file: it lies on host h1, and the VM runs on another",
        ] {
            assert_eq!(translate(text.into()), text);
        }
    }

    proptest! {
        /// Words of the forms in any order, and whole forms with any values.
        #[test]
        fn translating_twice_changes_nothing(
            words in prop::collection::vec(prop::sample::select(PAIRS.split_whitespace().collect::<Vec<_>>()), 0..12),
            form in prop::sample::select(FORMS.iter().flatten().collect::<Vec<_>>()),
            values in prop::collection::vec("[a-z{},;:' ]{0,4}", 4),
        ) {
            let values: Vec<_> = values.iter().map(String::as_str).collect();
            for text in [words.join(" "), fill(form.0, &values)] {
                prop_assert_eq!(translate(translate(text.clone())), text);
            }
        }
    }
}
