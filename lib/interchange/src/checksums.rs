//! Computes checksums, and finds them in checksum files.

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

/// The checksums of a checksum file, each with the name of its file. Comments and signatures are left out.
#[derive(Debug, Default)]
pub struct List(Vec<(Checksum, String)>);

impl List {
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        if bytes.len() > MAX_FILE_BYTES {
            return Err(refused("it is larger than 4 MiB, so it is no checksum file"));
        }
        // A comment may be in any encoding.
        let text = berth_model::text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
        let lines = text.split(['\n', '\r']).take_while(|line| !line.starts_with("-----BEGIN PGP SIGNATURE"));
        let entry = |(checksum, name): (_, &str)| (checksum, name.trim_start_matches("./").to_owned());
        let entries: Vec<_> = lines.filter_map(Checksum::from_line).map(entry).collect();
        if entries.is_empty() {
            return Err(refused("it has no checksums; check that it is neither a web page nor only a signature"));
        }
        Ok(Self(entries))
    }

    /// The strongest checksum of the file with this path. Directories count only if several files have its name.
    pub fn find(&self, path: &str) -> Result<Option<Checksum>> {
        let is_unnamed = self.0.iter().all(|(_, name)| matches!(name.as_str(), "" | "-" | "stdin"));
        let rank = |(checksum, name): &(Checksum, String)| {
            let common = if format!("/{path}").ends_with(&format!("/{name}")) { name.len() } else { 0 };
            (common, checksum.algorithm())
        };
        let mut found = self.0.iter().filter(|(_, name)| is_unnamed || file_name(name) == file_name(path));
        let Some(best) = found.clone().max_by_key(|entry| rank(entry)) else { return Ok(None) };
        if found.any(|other| rank(other) == rank(best) && other.0 != best.0) {
            return Err(refused(format!("it has different checksums for {}", quoted(file_name(path)))));
        }
        Ok(Some(best.0.clone()))
    }

    /// Like [`Self::find`] for a path or URL that must be listed. A list of one checksum fits any name, because a
    /// link such as `latest.img` has the checksum file of the file that it stands for.
    pub fn require(&self, source: &str) -> Result<Checksum> {
        if let [(only, _)] = &self.0[..] {
            return Ok(only.clone());
        }
        let path = match source.split_once("://") {
            Some((_, rest)) => percent_decode_str(rest.split(['?', '#']).next().unwrap_or(rest)).decode_utf8_lossy(),
            None => source.into(),
        };
        self.find(&path)?.ok_or_else(|| {
            refused(format!("none of its {} checksums is for {}", self.0.len(), quoted(file_name(&path))))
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
