//! `./x fix`: applies automatic corrections. Of the commands for checks, only this one changes files.

use anyhow::Result;

use crate::checkout;
use crate::tidy;
use crate::tools::{self, TYPOS};
use crate::web;

/// Applies clippy's suggestions and the spelling corrections, writes the pages that are generated from code, and formats.
pub(crate) fn run() -> Result<()> {
    let typos = tools::ensure(TYPOS)?;
    eprintln!("==> clippy --fix");
    checkout::run(checkout::cargo().args([
        "clippy",
        "--workspace",
        "--all-targets",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ]))?;
    eprintln!("==> typos --write-changes");
    checkout::run(checkout::command(&typos.to_string_lossy()).arg("--write-changes"))?;
    eprintln!("==> generated pages");
    tidy::write_pages()?;
    eprintln!("==> fmt");
    checkout::run(checkout::cargo().args(["fmt", "--all"]))?;
    web::run_script("format")
}
