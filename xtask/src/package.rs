//! `./x package`: builds Debian packages of the three programs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::released::PROGRAMS;
use crate::{checkout, image, lab, web};

/// Image that every host gets with its package, for the first VM.
const PACKAGED_IMAGE: &str = "tiny";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory for the packages
    #[arg(long, value_name = "DIR", default_value = "target/packages")]
    out: PathBuf,
    /// Do not compress the packages, which saves time in tests
    #[arg(long)]
    uncompressed: bool,
    #[command(flatten)]
    programs: Programs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Programs {
    /// Use the programs in this directory, such as target/debug, instead of building the release profile
    #[arg(long, value_name = "DIR", env = "BERTH_PROGRAMS")]
    programs: Option<PathBuf>,
}

impl Programs {
    /// The directory of the programs. Unless one is given, builds the release profile, with these other packages.
    pub(crate) fn ensure(&self, others: &[&str]) -> Result<PathBuf> {
        if let Some(given) = &self.programs {
            return Ok(std::path::absolute(given)?);
        }
        let packages = ["berth-cli", "berth-controller", "berth-hostd"].iter().chain(others);
        let arguments = packages.flat_map(|package| ["--package", package]);
        checkout::run(checkout::cargo().args(["build", "--release"]).args(arguments))?;
        Ok(lab::target().join("release"))
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    for package in build(&args.programs.ensure(&[])?, &std::path::absolute(&args.out)?, !args.uncompressed)? {
        println!("{}", package.display());
    }
    Ok(())
}

/// Builds packages with the programs in this directory, and returns their paths.
pub(crate) fn build(programs: &Path, out: &Path, compress: bool) -> Result<Vec<PathBuf>> {
    fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let scratch = tempfile::tempdir_in(out)?;
    let source = scratch.path().join("berth");
    for directory in ["programs", "images", "man", "man-daemons", "completion"] {
        fs::create_dir_all(source.join(directory))?;
    }
    let packaging = checkout::root().join("packaging");
    for directory in ["ceph", "debian", "systemd"] {
        checkout::run(Command::new("cp").arg("-r").arg(packaging.join(directory)).arg(source.join(directory)))?;
    }
    for program in PROGRAMS {
        fs::copy(programs.join(program), source.join("programs").join(program))
            .with_context(|| format!("cannot copy {program}"))?;
    }
    for daemon in ["berth-controller", "berth-hostd"] {
        let unit = format!("{daemon}.service");
        fs::copy(packaging.join("systemd").join(&unit), source.join("debian").join(&unit))?;
        let page = source.join("man-daemons").join(format!("{daemon}.1"));
        let mut help = Command::new("help2man");
        checkout::run(help.arg("--no-info").arg("--output").arg(page).arg(programs.join(daemon)))?;
    }
    let keeper = packaging.join("systemd/berth-keeper.service");
    fs::copy(keeper, source.join("debian/berth-hostd.berth-keeper.service"))?;
    add_client_files(&programs.join("berth"), &source)?;
    add_image(&source)?;
    web::copy_to(&source.join("web"))?;
    fs::write(source.join("debian/changelog"), changelog()?)?;
    let mut build = Command::new("dpkg-buildpackage");
    if !compress {
        build.env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    }
    checkout::run(build.args(["--build=binary", "--no-check-builddeps", "--no-sign"]).current_dir(&source))?;
    let mut packages = Vec::new();
    for entry in fs::read_dir(scratch.path())? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            let to = out.join(path.file_name().context("a file has a name")?);
            fs::rename(&path, &to)?;
            packages.push(to);
        }
    }
    packages.sort();
    Ok(packages)
}

/// Adds the manual pages and the shell completion of `berth`.
fn add_client_files(berth: &Path, source: &Path) -> Result<()> {
    checkout::run(Command::new(berth).args(["man", "--dir"]).arg(source.join("man")))?;
    for (shell, file) in [("bash", "berth"), ("zsh", "_berth"), ("fish", "berth.fish")] {
        let text = checkout::output(Command::new(berth).args(["completion", shell]))?;
        fs::write(source.join("completion").join(file), text)?;
    }
    Ok(())
}

/// Adds the image for hosts and its description for controllers. systemd-tmpfiles copies the image to the directory of images:
/// an image that VMs use must not vanish with an upgrade of the package.
fn add_image(source: &Path) -> Result<()> {
    let image = image::ensure(PACKAGED_IMAGE, false)?;
    let images = source.join("images");
    let file = images.join(format!("{PACKAGED_IMAGE}.qcow2"));
    fs::copy(&image.path, &file)?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644))?;
    fs::write(images.join(format!("{PACKAGED_IMAGE}.json")), image.to_json())?;
    let tmpfiles = source.join("debian/berth-hostd.tmpfiles");
    let text = fs::read_to_string(&tmpfiles)?;
    let copied = format!(
        "d /var/lib/berth/images :0711 :root :root -\n\
         C /var/lib/berth/images/{} 0444 root root - /usr/share/berth/images/{PACKAGED_IMAGE}.qcow2\n",
        image.sha256
    );
    fs::write(&tmpfiles, text + &copied)?;
    Ok(())
}

/// Debian's changelog with one entry: the version, and the date of the last commit, so that equal sources make equal packages.
fn changelog() -> Result<String> {
    let version = env!("CARGO_PKG_VERSION").replacen('-', "~", 1);
    let date = checkout::output(checkout::command("git").args(["log", "-1", "--format=%cD"]))?;
    Ok(format!(
        "berth ({version}) unstable; urgency=medium\n\n  * See https://berth.example/berth/changelog.\n\n \
         -- Berth developers <berth@berth.example>  {}\n",
        date.trim()
    ))
}
