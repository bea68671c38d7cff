//! `./x image appliance`: builds Berth's system image as an installation medium, for a network boot, and as an update file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::checkout::{self, Locked};
use crate::image::apt::Archive;
use crate::{image, package};

const RELEASE: &str = "trixie";
/// mkosi and what it uses.
const TOOLS: &str = "ca-certificates,cpio,cryptsetup-bin,dosfstools,e2fsprogs,erofs-utils,fdisk,gpg,kmod,mkosi,mtools,python3-pefile,reprepro,\
                     systemd-boot,systemd-boot-efi,systemd-container,systemd-repart,systemd-ukify,xz-utils,zstd";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "System image")]
#[group(id = "appliance")]
pub(crate) struct Args {
    /// Directory for the results
    #[arg(long, value_name = "DIR", default_value = "target/appliance")]
    out: PathBuf,
    #[command(flatten)]
    programs: package::Programs,
    /// Add the files in this directory to the image, such as etc/ssl or usr/lib/firmware; may be repeated
    #[arg(long, value_name = "DIR")]
    add: Vec<PathBuf>,
    /// Version of the system; machines install an update only if it is newer than theirs
    #[arg(long, value_name = "VERSION")]
    system_version: Option<String>,
    /// Key that signs updates; it is generated if the file does not exist. Keep it: machines accept no other [default: in
    /// ~/.cache/berth/appliance]
    #[arg(long, value_name = "FILE")]
    update_key: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    for file in build(&parts(args)?)? {
        println!("{}", file.display());
    }
    Ok(())
}

/// Fills in the defaults, and builds the programs.
pub(crate) fn parts(args: &Args) -> Result<Parts> {
    let out = std::path::absolute(&args.out)?;
    let version = args.system_version.clone().map_or_else(default_version, Ok)?;
    let is_valid = version.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-+".contains(letter));
    ensure!(is_valid && version.len() <= 30, "a system version has at most 30 letters, digits, points, + and -");
    let key = match &args.update_key {
        Some(key) => std::path::absolute(key)?,
        None => checkout::cache()?.join("appliance/update.key"),
    };
    let programs = args.programs.ensure(&["berth-appliance"])?;
    Ok(Parts { programs, version, key, added: args.add.clone(), out })
}

/// The version of the packages; before a release also the time of the last commit, so that each build is newer. The boot loader
/// starts the latest version, and compares the letters: `dev` comes before `r`.
fn default_version() -> Result<String> {
    let version = env!("CARGO_PKG_VERSION");
    let Some(next) = version.strip_suffix("-dev") else { return Ok(format!("{version}-r1")) };
    let format = "--format=%cd";
    let date = checkout::output(checkout::command("git").args(["log", "-1", "--date=format:%y%m%d%H%M", format]))?;
    Ok(format!("{next}-dev{}", date.trim()))
}

/// What the image is made from, besides its recipe.
pub(crate) struct Parts {
    /// Directory of the programs.
    pub(crate) programs: PathBuf,
    pub(crate) version: String,
    /// Key that signs the update.
    key: PathBuf,
    /// Directories with further files.
    added: Vec<PathBuf>,
    /// Directory for the results.
    pub(crate) out: PathBuf,
}

impl Parts {
    fn signer(&self) -> Command {
        let mut command = Command::new(self.programs.join("berth-appliance"));
        command.args(["create-update", "--key"]).arg(&self.key);
        command
    }

    /// The Ed25519 key in hexadecimal digits.
    pub(crate) fn public_key(&self) -> Result<String> {
        checkout::output(&mut self.signer())
    }

    /// Writes a tar archive with these files, their digests, and a signature.
    pub(crate) fn write_signed(&self, archive: &Path, files: &[PathBuf]) -> Result<()> {
        checkout::output(self.signer().arg("--out").arg(archive).args(files)).map(drop)
    }
}

/// Builds the medium, the directory for a network boot and the update file, and returns their paths.
pub(crate) fn build(parts: &Parts) -> Result<[PathBuf; 3]> {
    let Parts { version, out, .. } = parts;
    fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let cache = Locked::open("appliance")?;
    let archive = Archive::open(&checkout::cache()?.join("apt").join(RELEASE), RELEASE)?;
    let tools = tools(&cache, &archive)?;
    let work = cache.path.join("work");
    prepare(&work, parts, &archive)?;
    checkout::run(Command::new("bash").arg(work.join("build.sh")).arg(&tools).arg(&work))?;

    let [medium, netboot, update] =
        ["img", "netboot", "update"].map(|kind| out.join(format!("berth-{version}.{kind}")));
    let mut written = Vec::new();
    for entry in fs::read_dir(work.join("out"))? {
        let path = entry?.path();
        let name = path.file_name().context("a file has a name")?.to_string_lossy().into_owned();
        if name == format!("berth_{version}.raw") {
            checkout::run(Command::new("cp").args(["--sparse=always", "--force"]).arg(&path).arg(&medium))?;
        } else if name == "netboot" {
            checkout::run(Command::new("cp").args(["--recursive", "--no-target-directory"]).arg(&path).arg(&netboot))?;
        } else if ["efi", "root.", "verity."].iter().any(|part| name.starts_with(&format!("berth_{version}.{part}"))) {
            written.push(path);
        }
    }
    written.sort();
    parts.write_signed(&update, &written)?;
    Ok([medium, netboot, update])
}

/// A Debian with the tools, built once.
fn tools(cache: &Locked, archive: &Archive) -> Result<PathBuf> {
    let key = image::key(&[(TOOLS.to_owned(), Vec::new())], &[]);
    let kept = cache.path.join(format!("tools-{}", &key[..16]));
    if !kept.exists() {
        eprintln!("appliance: installing mkosi in {}, about 150 s", kept.display());
        let new = cache.unfinished()?;
        let mut debootstrap = Command::new("mmdebstrap");
        debootstrap.args(["--quiet", "--variant=apt", &format!("--include={TOOLS}"), RELEASE]);
        checkout::run(debootstrap.arg(new.path()).arg(archive.sources_list()))?;
        fs::rename(new.keep(), &kept).with_context(|| format!("cannot rename to {}", kept.display()))?;
    }
    Ok(kept)
}

/// Copies the recipe, and adds packages, programs, version and public key. mkosi's own cache stays.
fn prepare(work: &Path, parts: &Parts, archive: &Archive) -> Result<()> {
    let Parts { programs, version, added, .. } = parts;
    fs::create_dir_all(work)?;
    for entry in fs::read_dir(work)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name != "cache") {
            checkout::run(Command::new("rm").args(["--recursive", "--force"]).arg(path))?;
        }
    }
    let recipe = checkout::root().join("images/appliance");
    checkout::run(Command::new("cp").args(["--recursive", "--no-dereference"]).arg(recipe.join(".")).arg(work))?;
    package::build(programs, &work.join("debs"), false)?;
    for tree in added {
        let (from, to) = (tree.join("."), work.join("mkosi.extra"));
        checkout::run(Command::new("cp").args(["--recursive", "--no-dereference"]).arg(from).arg(to))?;
    }
    let tree = work.join("mkosi.extra/usr");
    fs::create_dir_all(tree.join("bin"))?;
    let program = tree.join("bin/berth-appliance");
    checkout::run(Command::new("strip").arg("-o").arg(&program).arg(programs.join("berth-appliance")))?;
    fs::write(tree.join("lib/berth/update-key.pub"), parts.public_key()?)?;
    fs::create_dir_all(work.join("mkosi.conf.d"))?;
    fs::write(
        work.join("mkosi.conf.d/version.conf"),
        format!("[Output]\nImageVersion={version}\n\n[Content]\nUnifiedKernelImageFormat=berth_{version}\n"),
    )?;
    let sources = work.join("mkosi.sandbox/etc/apt/sources.list.d");
    fs::create_dir_all(&sources)?;
    fs::write(sources.join("mkosi.sources"), deb822(&fs::read_to_string(archive.sources_list())?))?;
    Ok(())
}

/// The archive's sources in the newer format, the only one that mkosi reads, with microcode and the firmware of NICs.
fn deb822(list: &str) -> String {
    let stanza = |line: &str| {
        let arguments: Vec<_> =
            line.split_whitespace().filter(|word| !word.contains('[') && !word.ends_with(']')).collect();
        match arguments[..] {
            ["deb", address, suite, component] => format!(
                "Types: deb\nURIs: {address}\nSuites: {suite}\nComponents: {component} non-free-firmware\n\
                 Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg\n\n"
            ),
            _ => String::new(),
        }
    };
    list.lines().map(stanza).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_converted() {
        let line =
            "deb [arch=amd64 signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://m/debian trixie main\n";
        let text = deb822(line);
        assert!(
            text.starts_with("Types: deb\nURIs: http://m/debian\nSuites: trixie\nComponents: main non-free-firmware\n"),
            "{text}"
        );
    }

    #[test]
    fn version_suits_systemd() {
        let version = default_version().unwrap();
        assert!(version.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-".contains(letter)), "{version}");
        // The label of a partition has at most 36 characters.
        assert!(version.len() <= 30, "{version}");
    }
}
