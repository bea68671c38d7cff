//! Computes checksums, and finds them in checksum files.

use std::collections::BTreeMap;
use std::fmt;

use berth_model::image::Sha256Digest;
use berth_model::storage::{Algorithm, Checksum};
use md5::{Digest as _, Md5};
use percent_encoding::percent_decode_str;
use ring::digest::{self, Context};

use crate::{Content, Result, file_name, quoted, refused};

/// Limit of a checksum file: about 30,000 lines.
pub const MAX_FILE_BYTES: usize = 4 << 20;
const PIECE_BYTES: usize = 1 << 20;

/// Computes SHA-256, by which Berth knows every file, and the kind of checksum that a publisher has given.
pub struct Hasher {
    sha256: Context,
    second: Option<Second>,
}

enum Second {
    Md5(Md5),
    Sha(Algorithm, Context),
}

impl Hasher {
    pub fn new(expected: Option<&Checksum>) -> Self {
        let second = expected.and_then(Checksum::algorithm).and_then(|algorithm| match algorithm {
            Algorithm::Md5 => Some(Second::Md5(Md5::new())),
            Algorithm::Sha1 => Some(Second::Sha(algorithm, Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY))),
            Algorithm::Sha256 => None,
            Algorithm::Sha384 => Some(Second::Sha(algorithm, Context::new(&digest::SHA384))),
            Algorithm::Sha512 => Some(Second::Sha(algorithm, Context::new(&digest::SHA512))),
        });
        Self { sha256: Context::new(&digest::SHA256), second }
    }

    pub fn update(&mut self, data: &[u8]) {
        self.sha256.update(data);
        match &mut self.second {
            Some(Second::Md5(state)) => state.update(data),
            Some(Second::Sha(_, state)) => state.update(data),
            None => {}
        }
    }

    /// Also returns the checksum to compare with the expected one.
    pub fn finish(self) -> (Sha256Digest, Checksum) {
        let sha256 = self.sha256.finish();
        let checksum = match self.second {
            Some(Second::Md5(state)) => Algorithm::Md5.checksum(&state.finalize()),
            Some(Second::Sha(algorithm, state)) => algorithm.checksum(state.finish().as_ref()),
            None => Algorithm::Sha256.checksum(sha256.as_ref()),
        };
        (Sha256Digest(sha256.as_ref().try_into().expect("SHA-256 has 32 bytes")), checksum)
    }

    /// Hashes a whole content. `progress` gets the number of bytes that are done.
    pub fn read(mut self, content: &Content, progress: &mut dyn FnMut(u64)) -> Result<(Sha256Digest, Checksum)> {
        for offset in (0..content.size()).step_by(PIECE_BYTES) {
            self.update(&content.read_up_to(offset, PIECE_BYTES as u64)?);
            progress(offset);
        }
        Ok(self.finish())
    }
}

impl fmt::Debug for Hasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hasher").finish_non_exhaustive()
    }
}

/// The checksums of a checksum file. Comments and signatures are left out.
#[derive(Debug, Default)]
pub struct List {
    /// Each with the path of its file, by the last part of that in lower case. That is empty if the line names no file.
    by_name: BTreeMap<String, Vec<(Checksum, String)>>,
    /// The first line that is neither a checksum nor a comment.
    pub(crate) unreadable_line: Option<usize>,
}

impl List {
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        if bytes.len() > MAX_FILE_BYTES {
            return Err(refused("it is larger than 4 MiB, so it is no checksum file"));
        }
        let (text, mut list) = (berth_text::decode_lossy(bytes), Self::default());
        let lines = text
            .trim_end_matches('\0')
            .lines()
            .map(str::trim)
            .take_while(|line| !line.starts_with("-----BEGIN PGP SIGNATURE"));
        for (number, line) in (1..).zip(lines) {
            if let Some((checksum, path)) = Checksum::from_line(line) {
                let path = path.trim().trim_start_matches("./");
                let name = if matches!(path, "-" | "stdin") { "" } else { file_name(path) };
                list.by_name.entry(name.to_lowercase()).or_default().push((checksum, path.to_owned()));
            } else if !line.is_empty() && !["#", "-----", "Hash:"].iter().any(|start| line.starts_with(start)) {
                list.unreadable_line.get_or_insert(number);
            }
        }
        if list.by_name.is_empty() {
            return Err(refused("it has no checksums; check that it is neither a web page nor only a signature"));
        }
        Ok(list)
    }

    pub(crate) fn names(&self, path: &str) -> bool {
        self.by_name.contains_key(&file_name(path).to_lowercase())
    }

    /// The strongest checksum of the file with this path. Directories and letter case count only if several files have its name.
    pub fn find(&self, path: &str) -> Result<Option<Checksum>> {
        let unnamed = self.by_name.get("").filter(|_| self.by_name.len() == 1);
        let mut found = unnamed.or_else(|| self.by_name.get(&file_name(path).to_lowercase())).into_iter().flatten();
        let rank = |(checksum, name): &(Checksum, String)| {
            let is_end = path.strip_suffix(name.as_str()).is_some_and(|start| start.is_empty() || start.ends_with('/'));
            (if is_end { name.len() } else { 0 }, file_name(name) == file_name(path), checksum.algorithm())
        };
        let Some(best) = found.clone().max_by_key(|entry| rank(entry)) else { return Ok(None) };
        if found.any(|other| rank(other) == rank(best) && other.0 != best.0) {
            return Err(refused(format!("it has different checksums for {}", quoted(file_name(path)))));
        }
        Ok(Some(best.0.clone()))
    }

    /// Like [`Self::find`] for a path or URL that must be listed. A list of one checksum fits any name, because a
    /// link such as `latest.img` has the checksum file of the file that it stands for.
    pub fn require(&self, source: &str) -> Result<Checksum> {
        let all: Vec<_> = self.by_name.values().flatten().collect();
        if let [(only, _)] = all[..] {
            return Ok(only.clone());
        }
        let path = match source.split_once("://") {
            Some((_, rest)) => percent_decode_str(rest.split(['?', '#']).next().unwrap_or(rest)).decode_utf8_lossy(),
            None => source.into(),
        };
        self.find(&path)?.ok_or_else(|| {
            let cause = self.unreadable_line.map_or_default(|line| format!(", and line {line} cannot be read"));
            refused(format!("none of its {} checksums is for {}{cause}", all.len(), quoted(file_name(&path))))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strongest_checksum_of_the_named_file_is_found() {
        let [first, second, third] = ["a", "b", "c"].map(|digit| digit.repeat(64));
        let text = format!(
            "\u{feff}-----BEGIN PGP SIGNED MESSAGE-----\r\nHash: SHA256\r\n\r\n# my disk.img: 5 bytes\r\n\
             SHA256 (my disk.img) = {first}\r\nMD5 (my disk.img) = {third:.32}\r\n\
             {second} *./amd64/disk.img\r\n{third}  arm64/disk.img\r\n"
        );
        let list = List::parse(text.as_bytes()).unwrap();
        assert_eq!(list.require("https://files.example/my%20disk.img?a=b/c").unwrap(), Checksum::Sha256(first));
        assert_eq!(list.require("https://files.example/amd64/disk.img").unwrap(), Checksum::Sha256(second));
        assert!(list.require("disk.img").unwrap_err().to_string().contains("different checksums"));
        assert!(list.require("k.img").unwrap_err().to_string().contains("none of its 4"));
        assert!(List::parse(third.as_bytes()).unwrap().require("any").is_ok());
        assert!(List::parse(b"<html>").is_err());
    }

    #[test]
    fn every_algorithm_has_its_published_value() {
        for digits in [
            "900150983cd24fb0d6963f7d28e17f72",
            "a9993e364706816aba3e25717850c26c9cd0d89d",
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
            "cb00753f45a35e8bb5a03d699ac65007272c32ab0eded1631a8b605a43ff5bed8086072ba1e7cc2358baeca134c825a7",
        ] {
            let expected = digits.parse().unwrap();
            let mut hasher = Hasher::new(Some(&expected));
            hasher.update(b"abc");
            assert_eq!(hasher.finish().1, expected);
        }
    }
}
