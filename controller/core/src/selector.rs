//! Label selectors in the syntax of Kubernetes: `app=web,tier!=db,zone in (a,b),gpu,!old`.

use std::collections::BTreeMap;

use berth_model::placement;

use crate::error::Error;

/// A parsed selector. All terms must match; an empty selector matches everything.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Selector(placement::Selector);

impl Selector {
    pub fn parse(text: &str) -> Result<Self, Error> {
        text.parse().map(Self).map_err(|reason| {
            let excerpt: String = text.chars().take(80).collect();
            Error::invalid("BE-1013", format!("label selector {excerpt:?}: {reason}"))
                .hint("write terms such as app=web, tier!=db, zone in (a,b), gpu, !old, joined by commas")
        })
    }

    /// Whether the selector matches these labels.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.matches(labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_selector_is_rejected() {
        let error = Selector::parse("a=b,").unwrap_err();
        assert_eq!(error.code, "BE-1013");
        assert!(error.message.starts_with("label selector \"a=b,\": \"\" is not a term such as "), "{}", error.message);
        let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
        assert!(Selector::parse("app=web").unwrap().matches(&labels));
    }
}
