//! `./x bundle`: builds one signed file with everything that an installation without a network needs.
//!
//! It has the form of an update file, so tar, OpenSSL and sha256sum can verify it on a machine that has nothing of Berth yet.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::image::apt::Archive;
use crate::{appliance, checkout, image, package};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Debian release whose packages are included; may be repeated
    #[arg(long = "release", value_name = "CODENAME", default_values = ["bookworm", "trixie"])]
    releases: Vec<String>,
    /// Guest image to include, a directory in images/, such as kube-node for guest clusters; may be repeated
    #[arg(long = "image", value_name = "NAME", default_values = ["tiny", "debian"])]
    images: Vec<String>,
    #[command(flatten)]
    system: appliance::Args,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let parts = appliance::parts(&args.system)?;
    let [medium, netboot, update] = appliance::build(&parts)?;
    let scratch = tempfile::tempdir_in(&parts.out)?;
    let path = |name: &str| scratch.path().join(name);
    let root = checkout::root();
    let mut files = vec![root.join("packaging/install-offline"), medium, update];
    files.push(create_tar(path("netboot.tar"), &netboot, &["."])?);
    let manual = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "LICENSE", "docs", "packaging/monitoring"];
    files.push(create_tar(path("docs.tar"), &root, &manual)?);
    for name in &args.images {
        let disk = path(&format!("{name}.qcow2"));
        std::os::unix::fs::symlink(image::ensure(name, false)?.path, &disk)?;
        files.push(disk);
    }
    let packages = package::build(&parts.programs, &path("berth"), true)?;
    for release in &args.releases {
        create_repository(&path(release), release, &packages)?;
        files.push(create_tar(path(&format!("packages-{release}.tar")), &path(release), &["."])?);
    }
    let (bundle, key) = (parts.out.join(format!("berth-{}.bundle", parts.version)), parts.out.join("berth.pub"));
    parts.write_signed(&bundle, &files)?;
    fs::write(&key, to_pem(parts.public_key()?.trim()).context("the public key is not hexadecimal")?)?;
    println!("{}\n{}", bundle.display(), key.display());
    Ok(())
}

fn create_tar(archive: PathBuf, dir: &Path, members: &[&str]) -> Result<PathBuf> {
    let arguments = ["--create", "--owner=0", "--group=0", "--file"];
    checkout::run(Command::new("tar").args(arguments).arg(&archive).args(members).current_dir(dir))?;
    Ok(archive)
}

/// Creates an apt repository with these packages, what they recommend, and all that both need in this release.
fn create_repository(dir: &Path, release: &str, packages: &[PathBuf]) -> Result<()> {
    fs::create_dir(dir)?;
    // An upgraded library can need the same version of a package that every system has, as libsystemd0 does of systemd.
    let mut relations =
        "?essential, ?priority(required), ?priority(important), openssl, systemd-resolved, systemd-timesyncd, \
         ceph-mgr, ceph-mon, ceph-osd, fdisk"
            .to_owned();
    for package in packages {
        fs::copy(package, dir.join(package.file_name().context("a package has a name")?))?;
        let arguments = ["--show", "--showformat=,${Depends},${Recommends}"];
        relations += &checkout::output(Command::new("dpkg-deb").args(arguments).arg(package))?;
    }
    let archive = Archive::open(&checkout::cache()?.join("apt").join(release), release)?;
    archive.refresh(false)?;
    archive.download(&archive.with_dependencies(&debian_packages(&relations))?, dir)?;
    let index = checkout::output(Command::new("dpkg-scanpackages").arg(".").current_dir(dir))?;
    Ok(fs::write(dir.join("Packages"), index)?)
}

/// The names in a list of package relations, without Berth's own. Of alternatives, the first.
fn debian_packages(relations: &str) -> Vec<&str> {
    let names = relations.split(',').filter_map(|relation| relation.split_whitespace().next());
    names.filter(|name| !name.starts_with("berth")).collect()
}

/// An Ed25519 key as OpenSSL reads it (RFC 8410).
fn to_pem(key: &str) -> Option<String> {
    let der = format!("302a300506032b6570032100{key}");
    let bytes = (0..der.len()).step_by(2).map(|at| u8::from_str_radix(der.get(at..at + 2)?, 16).ok());
    let text = STANDARD.encode(bytes.collect::<Option<Vec<_>>>()?);
    Some(format!("-----BEGIN PUBLIC KEY-----\n{text}\n-----END PUBLIC KEY-----\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relations_are_reduced_to_names() {
        assert_eq!(
            debian_packages("libc6 (>= 2.34), systemd | opensysusers,berth,,ovmf"),
            ["libc6", "systemd", "ovmf"]
        );
    }
}
