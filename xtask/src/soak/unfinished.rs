//! The files in `tests/soaks` that name the passed phases of unfinished parts.
//!
//! Some parts take longer than one has a machine. Once its file is committed, any checkout can continue such a part.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::part::Part;
use super::record;
use crate::checkout;
use crate::workspace::Workspace;

const HEADER: &str =
    "# The phases of this part of `./x soak` that have passed, with their seconds. `--resume` runs the others.\n\n";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unfinished {
    pub(super) commit: String,
    pub(super) seed: u64,
    /// The seconds of each, by its name.
    pub(super) phases: BTreeMap<String, u64>,
}

fn file_of(part: Part) -> PathBuf {
    checkout::root().join(format!("tests/soaks/{}.toml", part.name()))
}

/// Leaves out the phases whose script has changed since. None if other code of the part has, or the checkout lacks the commit.
pub(super) fn read_current(part: Part, workspace: &Workspace) -> Result<Option<Unfinished>> {
    let file = file_of(part);
    if !file.exists() {
        return Ok(None);
    }
    let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
    let mut run: Unfinished = toml::from_str(&text).with_context(|| format!("{} is invalid", file.display()))?;
    let Some((commit, changed)) = record::continuation(part, &run.commit, workspace)? else {
        eprintln!("{} does not apply: this checkout has other code than its commit, or lacks that", file.display());
        return Ok(None);
    };
    run.phases.retain(|name, _| !changed.contains(&name.as_str()));
    Ok(Some(Unfinished { commit, ..run }))
}

/// Keeps the file of a run that has come further.
pub(super) fn write(part: Part, unfinished: &Unfinished, workspace: &Workspace) -> Result<()> {
    if read_current(part, workspace)?.is_some_and(|other| other.phases.len() > unfinished.phases.len()) {
        return Ok(());
    }
    let file = file_of(part);
    fs::create_dir_all(file.parent().expect("the file is in a directory"))?;
    let text = HEADER.to_owned() + &toml::to_string(unfinished)?;
    fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))
}

pub(super) fn remove(part: Part) -> Result<()> {
    let file = file_of(part);
    if file.exists() {
        fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
    }
    Ok(())
}
