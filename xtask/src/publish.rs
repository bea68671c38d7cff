//! `./x publish`: writes and signs a source of updates. The code that signs is that of the system image's program.

use std::ffi::OsString;

use anyhow::Result;

use crate::{build, checkout, lab};

const KEY_VARIABLE: &str = "BERTH_UPDATE_KEY";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Arguments of `berth-appliance publish`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let programs = match std::env::var_os("BERTH_PROGRAMS") {
        Some(given) => given.into(),
        None => {
            build::program("berth-appliance", "berth-appliance")?;
            lab::binaries()
        }
    };
    let mut publish = std::process::Command::new(programs.join("berth-appliance"));
    if std::env::var_os(KEY_VARIABLE).is_none() {
        let directory = checkout::cache()?.join("appliance");
        std::fs::create_dir_all(&directory)?;
        publish.env(KEY_VARIABLE, directory.join("update.key"));
    }
    checkout::run(publish.arg("publish").args(&args.arguments))
}
