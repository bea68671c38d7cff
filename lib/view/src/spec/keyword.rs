//! Values from a fixed set of words.
//!
//! Options, manifests and Kubernetes spell the same word as `rerun-on-failure` or `RerunOnFailure`, so all are accepted.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// Implements `Deserialize` for an enum, from the words for each variant.
#[macro_export]
macro_rules! keywords {
    ($name:ident { $($text:literal $(| $alias:literal)? => $variant:ident,)+ }) => {
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let values = [$(($text, Self::$variant), $(($alias, Self::$variant),)?)+];
                $crate::spec::deserialize_keyword(deserializer, &values, &[$($text),+])
            }
        }
    };
}

/// Defines keywords for the variants of an enum of the model.
macro_rules! words {
    ($($(#[$doc:meta])* $name:ident of $model:ident { $($(#[$about:meta])* $word:ident = $text:literal $(or $alias:literal)?,)+ })*) => {$(
        $(#[$doc])*
        #[derive(serde::Serialize, Clone, Copy, PartialEq, Eq, Debug)]
        #[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
        pub enum $name {
            $(
                $(#[$about])*
                #[serde(rename = $text)]
                #[cfg_attr(feature = "clap", value(name = $text $(, alias = $alias)?))]
                $word,
            )+
        }

        $crate::keywords!($name { $($text $(| $alias)? => $word,)+ });

        impl From<$name> for $model {
            fn from(word: $name) -> Self {
                match word {
                    $($name::$word => Self::$word,)+
                }
            }
        }

        impl From<$model> for $name {
            fn from(value: $model) -> Self {
                match value {
                    $($model::$word => Self::$word,)+
                }
            }
        }
    )*};
}

pub(super) use words;

/// Reads one of `values`, whatever its letter case and hyphens. An error lists the words in `offered`.
pub fn deserialize_keyword<'de, D: Deserializer<'de>, T: Copy>(
    deserializer: D,
    values: &[(&str, T)],
    offered: &'static [&'static str],
) -> Result<T, D::Error> {
    let letters = |word: &str| word.replace(['-', '_'], "").to_lowercase();
    let text = String::deserialize(deserializer)?;
    let found = values.iter().find(|(word, _)| letters(word) == letters(&text));
    found.map(|(_, value)| *value).ok_or_else(|| D::Error::unknown_variant(&text, offered))
}

#[cfg(test)]
mod tests {
    use crate::spec::{Pages, Smt};

    #[test]
    fn letter_case_and_hyphens_are_ignored() {
        for text in ["whole-cores", "WholeCores", "WHOLE_CORES"] {
            assert_eq!(serde_saphyr::from_str::<Smt>(text).unwrap(), Smt::WholeCores, "{text}");
        }
        assert_eq!(serde_saphyr::from_str::<Pages>("Never").unwrap(), Pages::Small);
        assert!(serde_saphyr::from_str::<Smt>("whole").is_err());
    }
}
