//! Why the machine has not joined its cluster or installed an update. Its console shows this until it restarts.

use std::fs;

use anyhow::{Context as _, Result};

/// Holds the text; absent or empty if there is no problem.
pub const FILE: &str = "/run/berth-problem";

/// Replaces the problem, or clears it.
pub fn set(text: Option<&str>) -> Result<()> {
    fs::write(FILE, text.unwrap_or_default()).with_context(|| format!("cannot write {FILE}"))
}
