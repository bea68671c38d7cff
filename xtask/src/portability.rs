//! `./x portability`: checks that Berth installs, builds and links on a Debian without backports.
//!
//! mmdebstrap creates a Debian chroot, with this machine's Rust toolchain and crate registry mounted read-only. In it,
//! `./x` installs the packages as on any machine, and the host daemon is built and linked against that release's
//! libvirt. `--trap qemu-utils` first reproduces a problem of some machines: one package is already installed from
//! backports, but backports are not in apt's sources.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::checkout;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Code name of the Debian release
    #[arg(long, default_value = "bookworm")]
    release: String,
    /// Package of the workspace to build and link
    #[arg(long, default_value = "berth-hostd")]
    package: String,
    /// Install this package from backports first, then remove backports from apt's sources
    #[arg(long, value_name = "PACKAGE")]
    trap: Option<String>,
    /// Keep the chroot afterwards, to look into it
    #[arg(long)]
    keep: bool,
}

/// Creates the chroot, installs and builds in it, and removes it.
pub(crate) fn run(args: &Args) -> Result<()> {
    if checkout::output(Command::new("id").arg("-u"))?.trim() != "0" {
        bail!("creating a chroot with bind mounts needs root; run: sudo -E ./x portability");
    }
    let started = Instant::now();
    let dir = checkout::cache()?.join("portability");
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let chroot = tempfile::Builder::new().prefix(&format!("{}-", args.release)).tempdir_in(&dir)?;
    eprintln!("==> mmdebstrap {} in {}", args.release, chroot.path().display());
    checkout::output(
        Command::new("mmdebstrap")
            .args(["--quiet", "--variant=apt", "--mode=root", "--include=ca-certificates", &args.release])
            .arg(chroot.path()),
    )?;
    // Crates are fetched outside the chroot, where the registry is writable.
    checkout::run(checkout::cargo().args(["fetch", "--locked", "--quiet"]))?;
    let outcome = checkout::run(
        Command::new("unshare")
            .args(["--mount", "--propagation", "private", "bash", "-c", include_str!("portability.sh")])
            .env("CHROOT", chroot.path())
            .env("CHECKOUT", checkout::root())
            .env("SYSROOT", sysroot()?)
            .env("REGISTRY", cargo_home()?)
            .env("RELEASE", &args.release)
            .env("TRAP", args.trap.as_deref().unwrap_or_default())
            .env("BUILD", &args.package),
    );
    if args.keep {
        eprintln!("kept the chroot in {}", chroot.keep().display());
    }
    // The command is a long script; its output above shows what failed.
    outcome.map_err(|_| {
        anyhow::anyhow!("Berth does not install, build and link on plain {}; see the output above", args.release)
    })?;
    eprintln!("portability: {} passed ({:.0} s)", args.release, started.elapsed().as_secs_f64());
    Ok(())
}

fn sysroot() -> Result<PathBuf> {
    let text = checkout::output(checkout::command("rustc").args(["--print", "sysroot"]))?;
    Ok(PathBuf::from(text.trim()))
}

fn cargo_home() -> Result<PathBuf> {
    match (env::var_os("CARGO_HOME"), env::var_os("HOME")) {
        (Some(folder), _) => Ok(PathBuf::from(folder)),
        (None, Some(home)) => Ok(Path::new(&home).join(".cargo")),
        (None, None) => bail!("cannot find the crate registry: neither CARGO_HOME nor HOME is set"),
    }
}
