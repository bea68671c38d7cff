//! The scripts of the reference servers that only some phases of `./x soak server` run.
//!
//! That part takes many hours, so mending the script of one phase must not void the others.

const DIRECTORY: &str = "tests/integration/tests/server/";

/// Phases, and the scripts that nothing else runs. A script that is not listed affects every test in a lab.
const SCRIPTS: [(&[&str], &[&str]); 11] = [
    (&["tutorial"], &["tutorial.sh"]),
    (
        &["Debian 12", "Debian 13"],
        &["hardware.sh", "import.sh", "network.sh", "pools.sh", "running.sh", "templates.sh", "tpm.sh", "uefi.sh"],
    ),
    (&["SR-IOV"], &["sriov.sh"]),
    (&["the LAN of the host"], &["lan.sh"]),
    (&["a pool in Ceph"], &["rbd.sh"]),
    (&["templates on Debian 12", "templates on Debian 13"], &["guarantees.sh"]),
    (&["migration"], &["migration.sh", "second-host.sh"]),
    (&["failover"], &["failover.sh", "hanging-host.sh"]),
    (&["shared LVM"], &["san.sh", "san-checks.sh", "san-host.sh"]),
    (&["quick restores"], &["readers.sh"]),
    (&["outages"], &["outages.sh", "outage-host.sh", "outage-pools.sh"]),
];

/// None if this path in the checkout is no such script.
pub(super) fn phases_that_run(file: &str) -> Option<&'static [&'static str]> {
    let name = file.strip_prefix(DIRECTORY)?;
    SCRIPTS.iter().find(|(_, scripts)| scripts.contains(&name)).map(|(phases, _)| *phases)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkout;
    use crate::soak::installation::server_phases;

    const TESTS: &str = "tests/integration/tests/install.rs";

    /// The tests in this source that contain the text, or call a function that does.
    fn tests_with(source: &str, text: &str) -> Vec<String> {
        let mut tests = Vec::new();
        for function in source.split("\n}\n") {
            let Some((before, rest)) = function.split_once("\nfn ") else { continue };
            assert!(!before.contains(text), "{text} is used outside a function");
            let (name, body) = rest.split_once('(').unwrap();
            if body.contains(text) && before.ends_with("#[test]") {
                tests.push(name.to_owned());
            } else if body.contains(text) {
                tests.extend(tests_with(source, &format!("{name}(")));
            }
        }
        tests
    }

    fn phase_of(test: &str) -> String {
        let selects_it = |word: &String| {
            let pattern = word.strip_prefix("test(").and_then(|rest| rest.strip_suffix(')'));
            pattern.is_some_and(|pattern| test.contains(pattern))
        };
        let phase = server_phases().into_iter().find(|phase| phase.words.iter().any(selects_it));
        phase.unwrap_or_else(|| panic!("{test} is no phase of the part `server`")).name
    }

    #[test]
    fn only_the_listed_phases_run_each_script() {
        let source = std::fs::read_to_string(checkout::root().join(TESTS)).unwrap();
        for (listed, scripts) in SCRIPTS {
            for script in scripts {
                let text = format!("server/{script}\"");
                let search = ["grep", "--files-with-matches", "--fixed-strings", &text, "--", "*.rs", ":!xtask"];
                assert_eq!(checkout::output(checkout::command("git").args(search)).unwrap().trim(), TESTS);
                let mut phases: Vec<String> = tests_with(&source, &text).iter().map(|test| phase_of(test)).collect();
                phases.sort();
                assert_eq!(phases, listed, "{script}");
            }
        }
    }
}
