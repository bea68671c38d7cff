//! Text format of selectors, as in Kubernetes: `app=web,tier!=db,zone in (a,b),gpu,!old,ssd>2`.

use std::collections::BTreeSet;
use std::str::FromStr;

use crate::placement::{Operator, Requirement, Selector, TopologyKey};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    #[error("the selector is longer than {} bytes", Selector::MAX_TEXT_BYTES)]
    TooLong,
    #[error("a parenthesis has no counterpart")]
    UnbalancedParenthesis,
    #[error("{0:?} is not a term such as app=web, !old or zone in (a,b)")]
    InvalidTerm(String),
}

impl Selector {
    /// Maximum length of the text in bytes.
    pub const MAX_TEXT_BYTES: usize = 4096;

    /// Returns a text that parses to this selector. Without conditions, it is the empty text.
    pub fn to_text(&self) -> String {
        let terms: Vec<String> = self.0.iter().map(term_to_text).collect();
        terms.join(",")
    }
}

fn term_to_text(requirement: &Requirement) -> String {
    let Requirement { key, operator, values } = requirement;
    let listed = values.iter().map(String::as_str).collect::<Vec<_>>().join(",");
    match operator {
        Operator::Exists => key.clone(),
        Operator::In if values.is_empty() => key.clone(),
        Operator::DoesNotExist => format!("!{key}"),
        Operator::In if values.len() == 1 => format!("{key}={listed}"),
        Operator::In => format!("{key} in ({listed})"),
        Operator::NotIn if values.len() == 1 => format!("{key}!={listed}"),
        Operator::NotIn => format!("{key} notin ({listed})"),
        Operator::Gt => format!("{key}>{listed}"),
        Operator::Lt => format!("{key}<{listed}"),
    }
}

impl FromStr for Selector {
    type Err = SelectorError;

    fn from_str(text: &str) -> Result<Self, SelectorError> {
        if text.len() > Self::MAX_TEXT_BYTES {
            return Err(SelectorError::TooLong);
        }
        let refuse = |term: &str| SelectorError::InvalidTerm(term.chars().take(80).collect());
        split_terms(text)
            .ok_or(SelectorError::UnbalancedParenthesis)?
            .into_iter()
            .map(|term| parse_term(term).ok_or_else(|| refuse(term)))
            .collect::<Result<Vec<_>, _>>()
            .map(Self)
    }
}

/// Splits at commas outside parentheses.
fn split_terms(text: &str) -> Option<Vec<&str>> {
    let mut terms = Vec::new();
    let (mut start, mut inside) = (0, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'(' if !inside => inside = true,
            b')' if inside => inside = false,
            b'(' | b')' => return None,
            b',' if !inside => {
                terms.push(text[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }
    if inside {
        return None;
    }
    let last = text[start..].trim();
    if !last.is_empty() || !terms.is_empty() {
        terms.push(last);
    }
    Some(terms)
}

fn parse_term(term: &str) -> Option<Requirement> {
    let word = |text: &str| {
        let text = text.trim();
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
        text.bytes().all(fits).then(|| text.to_owned())
    };
    let requirement = |key: &str, operator: Operator, values: BTreeSet<String>| {
        let key = word(key).filter(|key| !key.is_empty())?;
        Some(Requirement { key, operator, values })
    };
    if let Some(rest) = term.strip_prefix('!') {
        return requirement(rest, Operator::DoesNotExist, BTreeSet::new());
    }
    if let Some((left, list)) = term.split_once('(') {
        let values: BTreeSet<_> = list.strip_suffix(')')?.split(',').map(word).collect::<Option<_>>()?;
        let (name, operation) = left.trim().split_once(char::is_whitespace)?;
        return match operation.trim() {
            "in" => requirement(name, Operator::In, values),
            "notin" => requirement(name, Operator::NotIn, values),
            _ => None,
        };
    }
    let pairs =
        [("!=", Operator::NotIn), ("==", Operator::In), ("=", Operator::In), (">", Operator::Gt), ("<", Operator::Lt)];
    for (sign, operator) in pairs {
        if let Some((name, value)) = term.split_once(sign) {
            return requirement(name, operator, BTreeSet::from([word(value)?]));
        }
    }
    requirement(term, Operator::Exists, BTreeSet::new())
}

impl FromStr for TopologyKey {
    type Err = std::convert::Infallible;

    /// `host`, `rack`, `zone`, or the key of a label. The keys that Kubernetes gives its nodes mean host and zone.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text {
            "host" => Self::Host,
            "rack" => Self::Rack,
            "zone" => Self::Zone,
            key => Self::from_label(key.to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    fn labels(text: &str) -> BTreeMap<String, String> {
        text.split(',').filter_map(|pair| pair.split_once('=')).map(|(k, v)| (k.into(), v.into())).collect()
    }

    #[test]
    fn selector_terms_match_like_kubernetes() {
        let web = labels("app=web,zone=a,ssd=4");
        for (selector, expected) in [
            ("", true),
            ("app=web", true),
            ("app==web,zone!=b", true),
            ("app!=web", false),
            ("gone!=x", true),
            ("zone in (a, b)", true),
            ("zone notin (a,b)", false),
            ("gone notin (a)", true),
            ("app", true),
            ("!app", false),
            ("!gone", true),
            ("ssd>3", true),
            ("ssd > 4", false),
            ("ssd<5", true),
        ] {
            assert_eq!(selector.parse::<Selector>().unwrap().matches(&web), expected, "{selector}");
        }
    }

    #[test]
    fn invalid_selectors_are_rejected() {
        for selector in ["a=b,", ",", "a in b", "a in (b", "a)(b", "a b", "=x", "!", "a=b=c", ">3"] {
            assert!(selector.parse::<Selector>().is_err(), "{selector}");
        }
        assert_eq!("a,".repeat(3000).parse::<Selector>(), Err(SelectorError::TooLong));
    }

    #[test]
    fn unknown_topology_key_is_a_label() {
        assert_eq!("zone".parse(), Ok(TopologyKey::Zone));
        assert_eq!("example.org/row".parse(), Ok(TopologyKey::Label("example.org/row".into())));
    }

    proptest! {
        #[test]
        fn parsing_selector_never_panics(text in ".{0,40}") {
            let _ = text.parse::<Selector>();
        }

        #[test]
        fn selector_text_roundtrips(
            terms in vec(("[a-z][a-z0-9./_-]{0,6}[a-z]", 0..6_usize, btree_set("[a-z0-9]{0,3}", 1..4)), 0..5)
        ) {
            let operators = [
                Operator::In, Operator::NotIn, Operator::Exists, Operator::DoesNotExist, Operator::Gt, Operator::Lt,
            ];
            let terms = terms.into_iter().map(|(key, choice, values)| {
                let operator = operators[choice];
                let values = match operator {
                    Operator::Exists | Operator::DoesNotExist => BTreeSet::new(),
                    Operator::Gt | Operator::Lt => values.into_iter().take(1).collect(),
                    Operator::In | Operator::NotIn => values,
                };
                Requirement { key, operator, values }
            });
            let selector = Selector(terms.collect());
            prop_assert_eq!(selector.to_text().parse::<Selector>(), Ok(selector));
        }
    }
}
