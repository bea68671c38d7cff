//! Checks the sandboxing of the systemd units with `systemd-analyze security`.

use std::io::ErrorKind;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::checkout;
use crate::steps::Skipped;

/// Each unit with the maximum exposure that `systemd-analyze security` may report, in tenths: 0 is best, 100 is worst.
const UNITS: [(&str, u32); 3] = [("berth-controller", 11), ("berth-hostd", 37), ("berth-keeper", 25)];

/// Checks all units. Is skipped if systemd-analyze is not installed.
pub(crate) fn run() -> Result<()> {
    for (unit, max) in UNITS {
        let path = checkout::root().join("packaging/systemd").join(format!("{unit}.service"));
        let mut rating = Command::new("systemd-analyze");
        rating.args(["security", "--offline=true", "--no-pager"]).arg(format!("--threshold={max}")).arg(path);
        let output = match rating.output() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!(Skipped("systemd-analyze is not installed".to_owned()));
            }
            output => output.context("cannot run systemd-analyze")?,
        };
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stdout);
            let open: Vec<_> = text.lines().filter(|line| !line.starts_with('\u{2713}')).collect();
            bail!(
                "the exposure level of {unit}.service is higher than {}.{}:\n{}",
                max / 10,
                max % 10,
                open.join("\n")
            );
        }
    }
    Ok(())
}
