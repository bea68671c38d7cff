//! Versions of releases, such as `0.3.0-r1`. The programs in that one have the version `0.3.0`.

use std::cmp::Ordering;

/// A version is part of the label of a partition.
const MAX_LENGTH: usize = 30;

/// A valid version is safe in a file name and as an argument.
pub fn check_version(version: &str) -> Result<(), String> {
    let is_valid = version.len() <= MAX_LENGTH
        && version.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && version.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-+".contains(letter));
    if is_valid {
        return Ok(());
    }
    let shown: String = version.chars().take(2 * MAX_LENGTH).collect();
    Err(format!("{shown:?} is not a version: it needs 1 to {MAX_LENGTH} letters, digits, points, + and -"))
}

/// In the order in which the boot loader sorts them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Part<'a> {
    Hyphen,
    Point,
    Word(&'a [u8]),
    Number(u128),
}

fn parts(version: &str) -> impl Iterator<Item = Part<'_>> {
    let is_same_part =
        |a: &u8, b: &u8| a.is_ascii_digit() && b.is_ascii_digit() || a.is_ascii_alphabetic() && b.is_ascii_alphabetic();
    version.as_bytes().chunk_by(is_same_part).filter_map(|part| match part[0] {
        b'-' => Some(Part::Hyphen),
        b'.' => Some(Part::Point),
        b'0'..=b'9' => Some(Part::Number(str::from_utf8(part).ok()?.parse().unwrap_or(u128::MAX))),
        first => first.is_ascii_alphabetic().then_some(Part::Word(part)),
    })
}

/// Compares as systemd does, because a machine starts the version that is the newest by that rule.
pub fn compare_versions(a: &str, b: &str) -> Ordering {
    parts(a).cmp(parts(b))
}

/// Whether a system, or programs, of the version `running` are of this release or a newer one.
pub fn has_reached(running: &str, release: &str) -> bool {
    // Programs know nothing of the build of the image: `-r2` in a release, the time after `-dev` before one.
    let is_build = |rest: &str| rest.starts_with("-r") || running.ends_with("-dev");
    release.strip_prefix(running).is_some_and(is_build) || compare_versions(running, release).is_ge()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_their_parts() {
        let ascending = ["0.2", "0.2-r1", "0.2.0", "0.3.0-dev2612", "0.3.0-r2", "0.3.0-r10", "0.10", "1"];
        assert!(ascending.is_sorted_by(|a, b| compare_versions(a, b).is_lt()));
    }

    #[test]
    fn programs_belong_to_every_build_of_their_release() {
        assert!(has_reached("0.3.0", "0.3.0-r2") && has_reached("0.3.0-dev", "0.3.0-dev2612"));
        for (running, release) in [("0.3.1", "0.3.10-r1"), ("0.3.0-r1", "0.3.0-r2"), ("0.3.0-dev", "0.3.0-r1")] {
            assert!(!has_reached(running, release), "{running}");
        }
    }

    #[test]
    fn version_is_no_option_and_no_path() {
        for version in ["", "-y", "../1", "1 2", "1;x", &"1".repeat(31)] {
            check_version(version).unwrap_err();
        }
    }
}
