//! Reads commands from the manual, so that tests run them as they are printed.

use crate::machine::checkout;

/// The commands that a section of a page in `docs/operations` shows for root.
///
/// # Panics
/// If there is no such section.
pub fn documented_commands(page: &str, section: &str) -> Vec<String> {
    let page = std::fs::read_to_string(checkout().join("docs/operations").join(page)).expect("the page is readable");
    let sections = page.split("\n## ");
    let subsections = sections.clone().flat_map(|text| text.split("\n### ").skip(1));
    let text = sections.chain(subsections).find(|text| text.starts_with(section));
    let text = text.expect("the page has this section");
    text.lines().filter_map(|line| line.strip_prefix("# ")).map(str::to_owned).collect()
}
