//! Runs `nft`, which loads a complete ruleset in one transaction of the kernel.

use crate::Error;
use crate::program::run_with_input;
use crate::tables::Ruleset;

/// Maximum length of an error message of `nft` that is passed on.
const MAX_ERROR_CHARS: usize = 400;

/// Arguments of `nft` that execute a transaction.
const LOAD_ARGS: &[&str] = &["-f", "-"];
/// Arguments of `nft` that only check a transaction.
const CHECK_ARGS: &[&str] = &["-c", "-f", "-"];

/// Changes the kernel's rules to `after`. `before` has the rules that were loaded last, if they are known.
pub(crate) fn update_rules(before: Option<&Ruleset>, after: &Ruleset) -> Result<(), Error> {
    let difference = before.filter(|before| *before != after).and_then(|before| before.incremental_script(after));
    if difference.is_some_and(|text| run(LOAD_ARGS, &text).is_ok()) { Ok(()) } else { ensure_loaded(after).map(drop) }
}

/// Loads these rules unless they are loaded already. Returns whether it loaded them.
pub(crate) fn ensure_loaded(rules: &Ruleset) -> Result<bool, Error> {
    if run(CHECK_ARGS, &rules.check_script()).is_ok() {
        return Ok(false);
    }
    run(LOAD_ARGS, &rules.full_load_script()).map(|()| true)
}

/// Fails unless the kernel has exactly these rules.
pub(crate) fn read_back(rules: &Ruleset) -> Result<(), Error> {
    run(CHECK_ARGS, &rules.check_script())
}

/// Removes the rules. If `nft` or the kernel's support for it is missing, there are none.
pub(crate) fn remove(rules: &Ruleset) -> Result<(), Error> {
    match run(LOAD_ARGS, &rules.removal_script()) {
        Err(Error::NftMissing(_) | Error::FilterRejected(_)) => Ok(()),
        result => result,
    }
}

/// Executes one transaction.
pub(crate) fn load(script: &str) -> Result<(), Error> {
    run(LOAD_ARGS, script)
}

fn run(arguments: &[&str], text: &str) -> Result<(), Error> {
    let output = run_with_input("nft", arguments, text).map_err(Error::NftMissing)?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let first = stderr.lines().find(|line| line.contains("Error")).unwrap_or("nft gave no reason");
    Err(Error::FilterRejected(first.chars().take(MAX_ERROR_CHARS).collect()))
}
