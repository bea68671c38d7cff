//! Access to the Debian archive, independent of this machine's own packages.
//!
//! Guests run Debian, whatever this machine runs. So the package lists of their release are stored in the cache, with
//! an empty status file: apt sees no package as installed and changes nothing on this machine. It still checks all
//! signatures.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};

use crate::checkout;

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Maximum age of package lists before they are updated, so that guests get security updates within a week.
const LISTS_LAST: Duration = Duration::from_hours(7 * 24);

#[derive(Debug)]
pub(crate) struct Archive {
    folder: PathBuf,
}

impl Archive {
    /// Opens the archive of a release; its lists are stored in `folder`.
    ///
    /// # Errors
    /// When the directory cannot be written, or Debian's keyring is missing.
    pub(crate) fn open(folder: &Path, release: &str) -> Result<Self> {
        if !Path::new(KEYRING).is_file() {
            bail!("{KEYRING} is missing, so packages cannot be verified; install debian-archive-keyring");
        }
        for part in ["lists/partial", "archives/partial"] {
            fs::create_dir_all(folder.join(part))
                .with_context(|| format!("cannot create {}", folder.join(part).display()))?;
        }
        let archive = Self { folder: folder.to_path_buf() };
        fs::write(archive.folder.join("status"), "")?;
        let targets = Command::new("apt-get")
            .args(["indextargets", "--format", "$(CREATED_BY) $(REPO_URI) $(CODENAME) $(COMPONENT)"])
            .output()
            .map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let expected = sources(release, &targets);
        let list = archive.sources_list();
        if fs::read_to_string(&list).ok().as_deref() != Some(&expected) {
            fs::write(&list, expected)?;
            // The lists belong to other sources: update them.
            let _ = fs::remove_file(archive.stamp());
        }
        Ok(archive)
    }

    /// Path of the sources file, for mmdebstrap.
    pub(crate) fn sources_list(&self) -> PathBuf {
        self.folder.join("sources.list")
    }

    fn stamp(&self) -> PathBuf {
        self.folder.join("fetched")
    }

    /// Directory with cached results of `resolve`, which takes apt a second or two.
    fn resolved(&self) -> PathBuf {
        self.folder.join("resolved")
    }

    /// Updates the lists if they are missing or old, or if `request` is true.
    ///
    /// # Errors
    /// When there are no lists and the mirror cannot be reached.
    pub(crate) fn refresh(&self, request: bool) -> Result<()> {
        // Two simultaneous updates delete each other's lists, and both report success.
        let _lock = super::lock(&self.folder.join("lock"), "package lists")?;
        let age = fs::metadata(self.stamp())
            .and_then(|stamp| stamp.modified())
            .ok()
            .map(|updated| SystemTime::now().duration_since(updated).unwrap_or_default());
        if !request && age.is_some_and(|age| age < LISTS_LAST) {
            return Ok(());
        }
        eprintln!("image: updating Debian's package lists");
        // The cached results come from the old lists.
        let _ = fs::remove_dir_all(self.resolved());
        match checkout::output(self.apt("apt-get").args(["-q", "-o", "APT::Update::Error-Mode=any", "update"])) {
            Ok(_) => Ok(fs::write(self.stamp(), "")?),
            Err(error) if age.is_some() && !request => {
                eprintln!(
                    "image: cannot update the package lists; using those of {} days ago: {error:#}",
                    age.unwrap_or_default().as_secs() / 86400
                );
                Ok(())
            }
            Err(error) => Err(error).context("cannot fetch Debian's package lists; check that the mirror is reachable"),
        }
    }

    /// The exact packages of a recipe, each as `name version`, sorted.
    ///
    /// # Errors
    /// When a package does not exist in this release.
    pub(crate) fn resolve(&self, kernel: Option<&str>, packages: &[String], install: bool) -> Result<Vec<String>> {
        let query =
            format!("{}+{}{}", kernel.unwrap_or_default(), packages.join("+"), if install { "+install" } else { "" });
        self.remembered(&query, || self.ask(kernel, packages, install))
    }

    /// These packages and all their dependencies, as if nothing were installed; same format as [`Self::resolve`].
    ///
    /// # Errors
    /// When a package does not exist in this release.
    pub(crate) fn with_dependencies(&self, packages: &[&str]) -> Result<Vec<String>> {
        self.remembered(&format!("below {}", packages.join("+")), || {
            let mut apt = self.apt("apt-get");
            Ok(installs(&checkout::output(
                apt.args(["-s", "-q", "--no-install-recommends", "install"]).args(packages),
            )?))
        })
    }

    fn ask(&self, kernel: Option<&str>, packages: &[String], install: bool) -> Result<Vec<String>> {
        let mut expected: Vec<String> = packages.to_vec();
        if let Some(meta) = kernel {
            let text = checkout::output(self.apt("apt-cache").args(["depends", "--important", meta]))?;
            let versioned =
                kernel_package(&text).with_context(|| format!("{meta} depends on no linux-image package"))?;
            expected.push(versioned);
        }
        if install {
            let text = checkout::output(
                self.apt("apt-get")
                    .args(["-s", "-q", "--no-install-recommends", "install", "?essential"])
                    .args(kernel)
                    .args(&expected),
            )?;
            Ok(installs(&text))
        } else {
            let text = checkout::output(self.apt("apt-cache").args(["--no-all-versions", "show"]).args(&expected))?;
            Ok(stanzas(&text))
        }
    }

    /// Returns the cached result of this query, or runs it and stores the result.
    fn remembered(&self, query: &str, ask: impl FnOnce() -> Result<Vec<String>>) -> Result<Vec<String>> {
        let answer = self.resolved().join(&super::hex(&Sha256::digest(query.as_bytes()))[..16]);
        if let Ok(text) = fs::read_to_string(&answer) {
            return Ok(text.lines().map(str::to_owned).collect());
        }
        let mut resolved = ask()?;
        resolved.sort();
        resolved.dedup();
        if resolved.is_empty() {
            bail!("apt finds no version of {query}");
        }
        fs::create_dir_all(self.resolved())?;
        // Written atomically, because another recipe of the same release may read it.
        let mut file = tempfile::NamedTempFile::new_in(self.resolved())?;
        file.write_all(resolved.join("\n").as_bytes())?;
        file.persist(&answer)?;
        Ok(resolved)
    }

    /// Downloads the packages, named as by `resolve`, into a directory.
    ///
    /// # Errors
    /// When the mirror no longer has one of them.
    pub(crate) fn download(&self, packages: &[String], dir: &Path) -> Result<()> {
        let exact: Vec<String> = packages.iter().map(|package| package.replacen(' ', "=", 1)).collect();
        checkout::output(self.apt("apt-get").args(["-q", "download"]).args(exact).current_dir(dir)).map_err(
            |error| {
                // Mirrors remove superseded versions, so the next run must update the lists.
                let _ = fs::remove_file(self.stamp());
                error.context(
                    "cannot download packages; if the mirror has newer versions, run the command again to use them",
                )
            },
        )?;
        Ok(())
    }

    /// Downloads and unpacks the packages below an empty directory. Returns a directory that is laid out as `/`.
    ///
    /// # Errors
    /// When the mirror no longer has one of them.
    pub(crate) fn unpack(&self, packages: &[String], scratch: &Path) -> Result<PathBuf> {
        let (debs, root) = (scratch.join("packages"), scratch.join("root"));
        fs::create_dir(&debs)?;
        self.download(packages, &debs)?;
        for package in fs::read_dir(&debs)? {
            checkout::output(Command::new("dpkg-deb").arg("-x").arg(package?.path()).arg(&root))?;
        }
        Ok(root)
    }

    fn apt(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        let dir = self.folder.display();
        for option in [
            format!("Dir::Etc::SourceList={dir}/sources.list"),
            "Dir::Etc::SourceParts=/dev/null".to_owned(),
            "Dir::Etc::Preferences=/dev/null".to_owned(),
            "Dir::Etc::PreferencesParts=/dev/null".to_owned(),
            format!("Dir::State={dir}"),
            format!("Dir::State::Lists={dir}/lists"),
            format!("Dir::State::Status={dir}/status"),
            format!("Dir::Cache={dir}"),
            format!("Dir::Cache::Archives={dir}/archives"),
            "APT::Architecture=amd64".to_owned(),
            "APT::Architectures::=amd64".to_owned(),
            "APT::Default-Release=".to_owned(),
            // The user _apt cannot read files in a home directory.
            "APT::Sandbox::User=root".to_owned(),
            "Debug::NoLocking=1".to_owned(),
        ] {
            command.args(["-o", &option]);
        }
        command.env("LC_ALL", "C.UTF-8");
        command
    }
}

/// The sources of a release: those of this machine if it has them, because its mirror is reachable; otherwise deb.debian.org.
/// `targets` is the output of `apt-get indextargets`: creator, address, code name, component.
fn sources(release: &str, targets: &str) -> String {
    let suites = [release.to_owned(), format!("{release}-updates"), format!("{release}-security")];
    let mut lines: Vec<String> = Vec::new();
    for target in targets.lines() {
        let arguments: Vec<&str> = target.split_whitespace().collect();
        if let ["Packages", address, codename, "main"] = arguments[..]
            && suites.iter().any(|suite| suite == codename)
        {
            lines.push(line(address.trim_end_matches('/'), codename));
        }
    }
    if !lines.iter().any(|line| line.ends_with(&format!(" {release} main"))) {
        lines = vec![
            line("http://deb.debian.org/debian", &suites[0]),
            line("http://deb.debian.org/debian", &suites[1]),
            line("http://deb.debian.org/debian-security", &suites[2]),
        ];
    }
    lines.sort();
    lines.dedup();
    lines.join("\n") + "\n"
}

fn line(address: &str, suite: &str) -> String {
    format!("deb [arch=amd64 signed-by={KEYRING}] {address} {suite} main")
}

/// Finds the versioned kernel package in the output of `apt-cache depends` for the meta package.
fn kernel_package(depends: &str) -> Option<String> {
    depends
        .lines()
        .filter_map(|line| line.trim().strip_prefix("Depends: "))
        .find(|package| package.starts_with("linux-image-"))
        .map(str::to_owned)
}

/// Parses the lines `Inst name (version archive [arch])` of a simulated installation.
fn installs(simulation: &str) -> Vec<String> {
    simulation
        .lines()
        .filter_map(|line| {
            let (name, rest) = line.strip_prefix("Inst ")?.split_once(" (")?;
            Some(format!("{name} {}", rest.split_whitespace().next()?))
        })
        .collect()
}

/// Parses `Package:` and `Version:` of each stanza of `apt-cache show`.
fn stanzas(text: &str) -> Vec<String> {
    text.split("\n\n")
        .filter_map(|stanza| {
            let field = |name: &str| stanza.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
            Some(format!("{} {}", field("Package:")?, field("Version:")?))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_mirror_is_used_if_it_has_the_release() {
        let targets = "Packages http://mirror.lan/debian/ bookworm main\nPackages http://mirror.lan/security/ bookworm-security main\n\
                       Packages http://mirror.lan/debian/ bookworm-backports main\nTranslations http://mirror.lan/debian/ bookworm main\n";
        let text = sources("bookworm", targets);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(text.contains("http://mirror.lan/debian bookworm main"), "{text}");
        assert!(!text.contains("backports"), "{text}");
    }

    #[test]
    fn debian_mirror_is_the_default() {
        let text = sources("bookworm", "Packages http://archive.ubuntu.com/ubuntu/ noble main\n");
        assert_eq!(text.lines().count(), 3, "{text}");
        assert!(text.contains("http://deb.debian.org/debian-security bookworm-security main"), "{text}");
    }

    #[test]
    fn apt_output_is_parsed() {
        assert_eq!(
            kernel_package("linux-image-cloud-amd64\n  Depends: linux-image-6.1.0-56-cloud-amd64\n").as_deref(),
            Some("linux-image-6.1.0-56-cloud-amd64")
        );
        assert_eq!(
            installs(
                "NOTE: a simulation\nInst libc6 (2.36-9 Debian:12.1/stable [amd64])\nConf libc6 (2.36-9 Debian [amd64])\n"
            ),
            ["libc6 2.36-9"]
        );
        assert_eq!(stanzas("Package: a\nVersion: 1:2\n\nPackage: b\nVersion: 3\n"), ["a 1:2", "b 3"]);
    }
}
