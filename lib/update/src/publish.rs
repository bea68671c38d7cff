//! `./x publish`: adds a version to the directory of a source, or withdraws one, and signs the index.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use berth_model::update::{ChannelIndex, Release, UpdateFile, check_version};
use berth_model::{Millis, Timestamp};

use crate::{file, index};

/// Add a version to a source of updates, or withdraw one, and sign its index; without either, only renew the index
#[derive(Debug, clap::Args)]
pub struct Publish {
    /// Directory of the source; it is created if needed
    directory: PathBuf,
    /// Update file that './x image appliance' has made
    #[arg(group = "release")]
    file: Option<PathBuf>,
    /// Add a version without a file, for machines with packages
    #[arg(long, value_name = "VERSION", group = "release")]
    packages: Option<String>,
    /// Offer the version only in the channel alpha, until it is published again without this option
    #[arg(long, requires = "release")]
    preview: bool,
    /// Stop offering this version for good, and stop its rollouts
    #[arg(long, value_name = "VERSION")]
    withdraw: Option<String>,
    /// Days after which clusters refuse the index, unless it is renewed
    #[arg(long, value_name = "DAYS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3650))]
    valid_days: u64,
    /// Signing key, the same as for the system image; it is generated for a new source without one
    #[arg(long, value_name = "FILE", env = "BERTH_UPDATE_KEY")]
    update_key: PathBuf,
}

impl Publish {
    /// Returns a message for the publisher.
    pub fn run(&self, now: Timestamp) -> Result<String> {
        let directory = &self.directory;
        let path = directory.join(index::FILE_NAME);
        // Otherwise a mistyped directory would be renewed, and the real index would expire.
        let adds_version = self.file.is_some() || self.packages.is_some();
        ensure!(adds_version || path.exists(), "{} does not exist; a new source needs a version", path.display());
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let lock = File::open(directory)?;
        lock.try_lock().context("another publication is under way")?;
        let message = self.rewrite_index(&path, now);
        // A child process that is just starting may share the lock.
        lock.unlock()?;
        message
    }

    fn rewrite_index(&self, path: &Path, now: Timestamp) -> Result<String> {
        let update_key = &self.update_key;
        let needs_its_key = path.exists() || self.file.is_some();
        ensure!(update_key.exists() || !needs_its_key, "the key {} does not exist", update_key.display());
        let key = file::load_or_generate_key(update_key)?;
        let public_key = file::public_key(&key);
        let mut index =
            if path.exists() { index::verify(&fs::read(path)?, &public_key)? } else { ChannelIndex::default() };
        if let Some(version) = &self.withdraw {
            let release = index.releases.iter_mut().find(|release| release.version == *version);
            release.with_context(|| format!("the index has no version {version}"))?.is_withdrawn = true;
        }
        if let Some(version) = &self.packages {
            // Clusters would take `v1.2` for older than any version of the daemons, and never offer it.
            let is_number = version.starts_with(|letter: char| letter.is_ascii_digit());
            ensure!(is_number, "a version of the packages begins with a digit, such as 0.3.1");
            self.add(&mut index, version, None, now)?;
        }
        if let Some(update) = &self.file {
            self.add_file(&mut index, update, &public_key, now)?;
        }
        // From the time, so that clusters accept a source which was lost and is made again.
        index.sequence = now.as_millis().max(index.sequence + 1);
        (index.signed_at, index.expires_at) = (now, now.plus(Millis::seconds(self.valid_days * 86_400)));
        let text = index::sign(&index, &key)?;
        index::verify(text.as_bytes(), &public_key)?;
        file::replace(path, text.as_bytes()).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(format!("signed {}; renew it before {}\nkey: {public_key}\n", path.display(), index.expires_at))
    }

    fn add_file(&self, index: &mut ChannelIndex, update: &Path, public_key: &str, now: Timestamp) -> Result<()> {
        let (sha256, size) = (file::file_digest(update)?, fs::metadata(update)?.len());
        let version = file::unpack(update, public_key, tempfile::tempdir_in(&self.directory)?.path())?;
        let name = index::file_name(&version);
        let copy = self.directory.join(&name);
        self.add(index, &version, Some(UpdateFile { name, size, sha256 }), now)?;
        file::replace(&copy, File::open(update)?).with_context(|| format!("cannot write {}", copy.display()))
    }

    fn add(&self, index: &mut ChannelIndex, version: &str, file: Option<UpdateFile>, now: Timestamp) -> Result<()> {
        check_version(version).map_err(anyhow::Error::msg)?;
        let new =
            Release { version: version.into(), published_at: now, is_preview: self.preview, is_withdrawn: false, file };
        let Some(known) = index.releases.iter_mut().find(|release| release.version == version) else {
            index.releases.push(new);
            return Ok(());
        };
        ensure!(!known.is_withdrawn, "version {version} was withdrawn; publish a higher one");
        ensure!(known.file == new.file, "version {version} was published with other contents; publish a higher one");
        if known.is_preview != new.is_preview {
            *known = new;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    fn publish(dir: &Path, arguments: &str, time: u64) -> Result<ChannelIndex> {
        let line = format!("x @/source --update-key @/key {arguments}").replace('@', dir.to_str().unwrap());
        let matches = Publish::augment_args(clap::Command::new("x")).get_matches_from(line.split_whitespace());
        Publish::from_arg_matches(&matches)?.run(Timestamp::from_millis(time))?;
        index::verify(&fs::read(dir.join("source/index"))?, &public_key(&dir.join("key")))
    }

    fn public_key(path: &Path) -> String {
        file::public_key(&file::load_or_generate_key(path).unwrap())
    }

    #[test]
    fn version_keeps_its_date_its_file_and_its_withdrawal() {
        let scratch = tempfile::tempdir().unwrap();
        let (dir, kernel) = (scratch.path(), scratch.path().join("berth_1.1.efi"));
        fs::write(&kernel, "kernel").unwrap();
        file::create(&dir.join("new"), &file::load_or_generate_key(&dir.join("key")).unwrap(), &[&kernel]).unwrap();
        publish(dir, "@/new --preview", 10).unwrap();
        publish(dir, "@/new", 20).unwrap();
        let index = publish(dir, "@/source/berth-1.1.update", 5).unwrap();
        assert_eq!((index.sequence, index.releases[0].published_at.as_millis()), (21, 20));
        assert_eq!(fs::read(dir.join("source/berth-1.1.update")).unwrap(), fs::read(dir.join("new")).unwrap());
        assert!(publish(dir, "--packages 1.1", 30).unwrap_err().to_string().contains("other contents"));
        assert!(publish(dir, "--withdraw 1.1", 40).unwrap().releases[0].is_withdrawn);
        assert!(publish(dir, "@/new", 50).unwrap_err().to_string().contains("was withdrawn"));
    }

    #[test]
    fn publication_without_effect_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for (arguments, reason) in [("", "a new source needs a version"), ("--packages v1.1", "begins with a digit")] {
            assert!(publish(dir.path(), arguments, 10).unwrap_err().to_string().contains(reason), "{reason}");
        }
        publish(dir.path(), "--packages 1.1", 20).unwrap();
        assert_eq!(publish(dir.path(), "", 30).unwrap().sequence, 30);
    }

    #[test]
    fn altered_or_foreign_index_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        publish(dir.path(), "--packages 1.1", 10).unwrap();
        let text = fs::read_to_string(dir.path().join("source/index")).unwrap();
        let verify = |text: &str, key| index::verify(text.as_bytes(), &public_key(&dir.path().join(key)));
        verify(&format!("\u{feff}{}", text.replace('\n', "\r\n")), "key").unwrap();
        for (text, key, reason) in [
            (&*text.replace("1.1", "1.2"), "key", "was altered"),
            (&text, "other", "another key"),
            ("<html>", "key", "not an index"),
        ] {
            assert!(verify(text, key).unwrap_err().to_string().contains(reason), "{reason}");
        }
    }
}
