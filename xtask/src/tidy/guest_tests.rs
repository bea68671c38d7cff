//! Limits the number of tests that boot a guest on each push.
//!
//! Such tests take most of a push's time. A limit on seconds would fail whenever the machine is slow; one on their number does not.

use super::Finding;

/// Lists the tests; `tests/integration` gives images of guests to no other test.
pub(super) const FILE: &str = ".config/nextest.toml";

/// Each takes about half a minute of one CPU.
const MAX_GUEST_TESTS: usize = 20;

/// The group `guests` names each of its tests, and not too many.
pub(super) fn count(config: &toml::Table) -> Vec<Finding> {
    let overrides = config.get("profile").and_then(|profiles| profiles.get("default")?.get("overrides")?.as_array());
    let text =
        |section: &'_ toml::Value, key| section.get(key).and_then(toml::Value::as_str).unwrap_or_default().to_owned();
    let sections = overrides.into_iter().flatten().filter(|section| text(section, "test-group") == "guests");
    let filters: Vec<_> = sections.map(|section| text(section, "filter")).collect();
    let tests: Vec<_> = filters.iter().flat_map(|filter| filter.split('|')).map(str::trim).collect();

    let finding = |what, fix: &str| Finding {
        rule: "guest tests",
        what,
        why: "a push must stay within 25 minutes",
        fix: fix.to_owned(),
    };
    let mut findings = Vec::new();
    for test in &tests {
        let name = test.strip_prefix("test(=").and_then(|rest| rest.strip_suffix(')'));
        if name.is_none_or(|name| name.contains('(')) {
            findings.push(finding(format!("{FILE}: {test} may select several tests"), "write test(=NAME) for each"));
        }
    }
    if tests.len() > MAX_GUEST_TESTS {
        findings.push(finding(
            format!("{FILE}: {} tests boot a guest; the limit is {MAX_GUEST_TESTS}", tests.len()),
            "use the idle guest, extend another test, or move the case to the simulation or to ./x soak",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(filter: &str) -> Vec<Finding> {
        let config = format!("[[profile.default.overrides]]\nfilter = '{filter}'\ntest-group = 'guests'");
        count(&config.parse().unwrap())
    }

    #[test]
    fn one_test_too_many_is_found() {
        let filter = |count| vec!["test(=a::b)"; count].join(" | ");
        assert_eq!(check(&filter(MAX_GUEST_TESTS)), []);
        assert!(check(&filter(MAX_GUEST_TESTS + 1))[0].what.contains("21 tests boot a guest"));
    }

    #[test]
    fn filter_for_several_tests_is_found() {
        for filter in ["test(/^storage::/)", "test(=a) or test(=b)", "binary(lab)"] {
            assert!(check(filter)[0].what.contains("may select several"), "{filter}");
        }
    }
}
