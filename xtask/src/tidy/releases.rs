//! Checks that the pages for operators describe today's release. What differs in older ones belongs on the page on upgrading.

use super::Finding;
use super::source::SourceFile;

pub(super) const DIRECTORY: &str = "docs/operations";

/// A restored state can be of any release, like a cluster that is upgraded.
const EXEMPT: [&str; 2] = ["upgrade.md", "backup.md"];

/// Before the word "release", these make it a noun. As a verb, it is allowed.
const BEFORE_RELEASE: [&str; 16] = [
    "a", "any", "each", "earlier", "every", "last", "later", "new", "newer", "next", "of", "old", "older", "previous",
    "that", "this",
];

/// Before the word "version" and a number, these mean the cluster version.
const BEFORE_VERSION: [&str; 7] = ["at", "below", "from", "need", "needs", "reaches", "since"];

pub(super) fn mentions(pages: &[SourceFile]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for page in pages.iter().filter(|page| !EXEMPT.iter().any(|name| page.path == format!("{DIRECTORY}/{name}"))) {
        let words = words(&page.text);
        for window in words.windows(3) {
            let [(_, before), (line, word), (_, after)] = window else { continue };
            if is_mention(before, word, after) {
                findings.push(Finding {
                    rule: "today's release",
                    what: format!(
                        "{}:{line} mentions a release or a cluster version: \"{before} {word} {after}\"",
                        page.path
                    ),
                    why: "a new user has today's release, and must not have to read around the others",
                    fix: format!("describe what holds today, and move the rest to {DIRECTORY}/upgrade.md"),
                });
            }
        }
    }
    findings
}

fn is_mention(before: &str, word: &str, after: &str) -> bool {
    let is_number = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
    let is_release_number = |text: &str| text.strip_prefix("0.").is_some_and(|minor| minor.parse::<u8>().is_ok());
    match word {
        "release" | "releases" => BEFORE_RELEASE.contains(&before) || is_number(after),
        "version" | "versions" => before == "cluster" || (BEFORE_VERSION.contains(&before) && is_number(after)),
        "raise-version" => true,
        _ => is_release_number(word) && ["berth", "in", "of", "since", "with"].contains(&before),
    }
}

/// The words of a page in lower case, each with the number of its line, without the targets of links. Empty words mark its ends.
fn words(text: &str) -> Vec<(usize, String)> {
    let mut words = vec![(0, String::new())];
    for (number, line) in (1..).zip(text.lines()) {
        for (index, piece) in line.split("](").enumerate() {
            let visible = if index == 0 { piece } else { piece.split_once(')').map_or("", |(_, rest)| rest) };
            let found = visible.split(|letter: char| !letter.is_alphanumeric() && !".-".contains(letter));
            let found = found.map(|word| word.trim_end_matches('.')).filter(|word| !word.is_empty());
            words.extend(found.map(|word| (number, word.to_lowercase())));
        }
    }
    words.push((0, String::new()));
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(name: &str, text: &str) -> usize {
        mentions(&[SourceFile { path: format!("{DIRECTORY}/{name}"), text: text.to_owned() }]).len()
    }

    #[test]
    fn releases_and_cluster_versions_are_found() {
        for text in [
            "It needs [cluster\nversion](upgrade.md) 3.",
            "Release 0.2 stored probes",
            "also for disks of earlier releases",
            "MD5 needs version 3.",
            "Cold moves work with 0.2.",
            "run `berth cluster raise-version`",
        ] {
            assert_eq!(count("pools.md", text), 1, "{text}");
            assert_eq!(count("upgrade.md", text), 0, "{text}");
        }
    }

    #[test]
    fn verbs_addresses_and_links_pass() {
        let text =
            "If the guest does not release a NIC in 10.0.0.1, [finish the upgrade](upgrade.md#the-cluster-version).";
        assert_eq!(count("networks.md", text), 0);
    }
}
