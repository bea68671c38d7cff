//! Creates clusters and sets up their controllers, without files written by hand.
//!
//! `init` creates what only the first controller can create: the cluster's ID, its certificate authority, the sealing key, and
//! a bundle for each other member. `join` sets up a machine with such a bundle or with a token. Neither ever replaces a key: a
//! file that exists must be identical, or the command fails. Without its sealing key, a cluster loses its secrets.

mod init;
mod invite_admin;
mod join;
mod renew;
mod unit;

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use berth_model::Name;

pub use init::{Init, InitialMember};
pub use invite_admin::InviteAdmin;
pub use join::Join;
pub use renew::Renew;
pub(crate) use unit::give_files_to_unit;

/// Directories of a controller on its machine.
#[derive(Debug, Clone, clap::Args)]
pub struct Paths {
    /// Directory for the configuration and the keys
    #[arg(long, value_name = "DIR", default_value = "/etc/berth")]
    pub root: PathBuf,
    /// Directory for the data of the controller
    #[arg(long, value_name = "DIR", default_value = "/var/lib/berth/controller")]
    pub data_dir: PathBuf,
}

impl Paths {
    /// Makes the paths absolute, because the configuration must not depend on the directory in which the program is started.
    fn absolute(&self) -> anyhow::Result<Self> {
        let absolute = |path: &Path| {
            std::path::absolute(path).with_context(|| format!("cannot resolve the path {}", path.display()))
        };
        Ok(Self { root: absolute(&self.root)?, data_dir: absolute(&self.data_dir)? })
    }

    fn config(&self) -> PathBuf {
        self.root.join("controller.toml")
    }

    fn sealing_key(&self) -> PathBuf {
        self.root.join("sealing.key")
    }

    /// Makes `sealing.key` a link into the directory `tls`, in which the controller can replace files also as an
    /// unprivileged user. An existing key stays where it is.
    fn link_sealing_key(&self) -> anyhow::Result<()> {
        let link = self.sealing_key();
        match std::os::unix::fs::symlink("tls/sealing.key", &link) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                Err(error).with_context(|| format!("cannot create {}", link.display()))
            }
            _ => Ok(()),
        }
    }

    fn tls(&self) -> PathBuf {
        self.root.join("tls")
    }
}

/// Parses the name of a failure domain.
fn parse_failure_domain(text: &str) -> Result<String, String> {
    let name: Name =
        text.parse().map_err(|reason| format!("{text:?} is not a valid name of a failure domain: {reason}"))?;
    Ok(name.to_string())
}

/// Parses an IP address or a DNS name. It has no port, because Berth uses fixed ones.
fn parse_address(text: &str) -> Result<String, String> {
    if text.parse::<std::net::IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    let label = |label: &str| label.parse::<Name>().is_ok();
    if text.len() <= 253 && text.split('.').all(label) {
        Ok(text.to_owned())
    } else {
        Err(format!("{text:?} is neither an IP address nor a DNS name; specify it without a port"))
    }
}

/// Creates a directory that only its owner can access; an existing one is not changed.
fn create_private_dir(path: &Path) -> anyhow::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .with_context(|| format!("cannot create {}", path.display()))
}

/// Fails if the file exists with other content.
fn check_overwrite(path: &Path, bytes: &[u8], description: &str) -> anyhow::Result<()> {
    match fs::read(path) {
        Ok(existing) => {
            ensure!(
                existing == bytes,
                "{} already exists with other content, and {description} is never overwritten; move it away, or choose another \
                 directory",
                path.display()
            );
            Ok(())
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

#[cfg(test)]
mod tests;
