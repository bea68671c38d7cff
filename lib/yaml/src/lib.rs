//! The limits of every YAML that Berth reads.
//!
//! The parser has a dozen of its own. All but three are lifted, because these and the size of the input imply them.

use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::granit_parser::ErrorKind;
use serde_saphyr::{Error, ExternalMessageSource, Options};

/// With aliases expanded. The largest definitions of custom resources have about 30,000.
const MAX_NODES: usize = 250_000;
const MAX_TEXT_MIB: usize = 64;
/// Such definitions have about 30 levels.
const MAX_DEPTH: usize = 64;

/// Errors contain no excerpts, because the text may have secrets.
pub fn options() -> Options {
    serde_saphyr::options! {
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_nodes: MAX_NODES,
            max_total_scalar_bytes: MAX_TEXT_MIB << 20,
            max_depth: MAX_DEPTH,
            // An anchor within others is kept once for each.
            max_recorded_anchor_events: 4 * MAX_NODES,
            max_recorded_anchor_bytes: MAX_TEXT_MIB << 20,
            max_events: usize::MAX,
            max_documents: usize::MAX,
            max_aliases: usize::MAX,
            max_anchors: usize::MAX,
            max_merge_keys: usize::MAX,
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: 4 * MAX_NODES,
            max_replay_stack_depth: MAX_DEPTH,
        },
    }
}

/// Names the limit, if that is the cause of an error.
pub fn exceeded_limit(error: &Error) -> Option<String> {
    let depth = || format!("the limit of {MAX_DEPTH} levels of nesting");
    match error.without_snippet() {
        Error::AliasError { error, .. } => exceeded_limit(error),
        Error::Budget { breach: BudgetBreach::Depth { .. }, .. } | Error::AliasReplayStackDepthExceeded { .. } => {
            Some(depth())
        }
        Error::ExternalMessage { source, .. } => {
            let ExternalMessageSource::Parser(error) = &**source else { return None };
            matches!(error.kind(), ErrorKind::RecursionLimitExceeded).then(depth)
        }
        Error::Budget { .. } | Error::AliasReplayLimitExceeded { .. } => {
            Some(format!("the limit of {MAX_NODES} keys and values or {MAX_TEXT_MIB} MiB, with its aliases expanded"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn parse(text: &str) -> Result<usize, Option<String>> {
        let documents = serde_saphyr::from_multiple_with_options::<serde_json::Value>(text, options());
        documents.map(|documents| documents.len()).map_err(|error| exceeded_limit(&error))
    }

    #[test]
    fn defaults_of_the_parser_refuse_nothing() {
        assert_eq!(parse(&format!("a:\n{}  b: c\n", "  # old\n".repeat(5000))), Ok(1));
        assert_eq!(parse(&format!("- &a {{b: c}}\n{}", "- <<: *a\n".repeat(11_000))), Ok(1));
        assert_eq!(parse(&"---\na: b\n".repeat(2000)), Ok(2000));
    }

    #[test]
    fn null_is_an_empty_list_or_map() {
        for null in ["", "~", "null"] {
            let text = format!("- {null}\n");
            let lists: Vec<Vec<String>> = serde_saphyr::from_str_with_options(&text, options()).unwrap();
            assert_eq!(lists, [Vec::<String>::new()]);
            let maps: Vec<BTreeMap<String, String>> = serde_saphyr::from_str_with_options(&text, options()).unwrap();
            assert_eq!(maps, [BTreeMap::new()]);
        }
    }

    #[test]
    fn exceeded_limit_is_named() {
        let limit_of = |text: &str| parse(text).unwrap_err().unwrap();
        for depth in [65, 300] {
            assert!(limit_of(&("[".repeat(depth) + &"]".repeat(depth))).contains("64 levels"));
        }
        assert!(limit_of(&format!("- &a [{}]\n{}", "1,".repeat(1000), "- *a\n".repeat(300))).contains("250000"));
        assert!(limit_of(&format!("- &a {}\n{}", "x".repeat(100_000), "- *a\n".repeat(700))).contains("64 MiB"));
        assert_eq!(parse("a: [b"), Err(None));
    }
}
