//! Checksums of files, in the forms in which publishers and tools print them.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine as _};

/// From the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Algorithm {
    Md5,
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

/// Checksum of a file as it is downloaded, in lower-case hexadecimal digits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Checksum {
    Sha256(String),
    Sha512(String),
    Md5(String),
    Sha1(String),
    Sha384(String),
    /// The URL of a file that lists it. A host reads that before each download.
    File(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a checksum is one whole SHA-256, SHA-384, SHA-512, SHA-1 or MD5, or the URL of a checksum file, not {0:?}")]
pub struct ChecksumError(String);

impl Algorithm {
    const ALL: [Self; 5] = [Self::Md5, Self::Sha1, Self::Sha256, Self::Sha384, Self::Sha512];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Md5 => "md5",
            Self::Sha1 => "sha1",
            Self::Sha256 => "sha256",
            Self::Sha384 => "sha384",
            Self::Sha512 => "sha512",
        }
    }

    const fn digest_bytes(self) -> usize {
        match self {
            Self::Md5 => 16,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }

    /// Also accepts `SHA-256`, OpenSSL's `SHA2-256` and `sha256sum`.
    fn named(text: &str) -> Option<Self> {
        let name = text.trim().to_ascii_lowercase().replace("sha2-", "sha").replace('-', "");
        Self::ALL.into_iter().find(|algorithm| algorithm.name() == name.trim_end_matches("sum"))
    }

    /// Reads hexadecimal digits or Base64.
    fn read(self, value: &str) -> Option<Checksum> {
        if value.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return (value.len() == 2 * self.digest_bytes()).then(|| self.with_digits(value.to_ascii_lowercase()));
        }
        let digest = BASE64_STANDARD.decode(value).ok()?;
        (digest.len() == self.digest_bytes()).then(|| self.checksum(&digest))
    }

    pub fn checksum(self, digest: &[u8]) -> Checksum {
        let mut digits = String::new();
        for byte in digest {
            write!(digits, "{byte:02x}").expect("writing to a string cannot fail");
        }
        self.with_digits(digits)
    }

    const fn with_digits(self, digits: String) -> Checksum {
        match self {
            Self::Md5 => Checksum::Md5(digits),
            Self::Sha1 => Checksum::Sha1(digits),
            Self::Sha256 => Checksum::Sha256(digits),
            Self::Sha384 => Checksum::Sha384(digits),
            Self::Sha512 => Checksum::Sha512(digits),
        }
    }
}

impl Checksum {
    /// None for a checksum file.
    pub const fn algorithm(&self) -> Option<Algorithm> {
        match self {
            Self::Md5(_) => Some(Algorithm::Md5),
            Self::Sha1(_) => Some(Algorithm::Sha1),
            Self::Sha256(_) => Some(Algorithm::Sha256),
            Self::Sha384(_) => Some(Algorithm::Sha384),
            Self::Sha512(_) => Some(Algorithm::Sha512),
            Self::File(_) => None,
        }
    }

    /// Whether it detects a forged file, and not only a damaged one.
    pub fn is_strong(&self) -> bool {
        self.algorithm() >= Some(Algorithm::Sha256)
    }

    /// For people: without the query of a URL, which may be a credential.
    pub fn redacted(&self) -> String {
        self.to_string().split('?').next().unwrap_or_default().to_owned()
    }

    /// Reads a line of a checksum file. Also returns the name of the file that it is about, which may be empty.
    pub fn from_line(line: &str) -> Option<(Self, &str)> {
        let line = line.trim_start_matches('\u{feff}').trim().trim_start_matches('\\');
        // BSD, OpenSSL and OVF: `SHA256 (disk.img) = VALUE`.
        if let Some((label, rest)) = line.split_once('(')
            && let Some(algorithm) = Algorithm::named(label)
        {
            let (file, value) = rest.rsplit_once(')')?;
            return Some((algorithm.read(value.trim().strip_prefix('=')?.trim())?, file));
        }
        // `sha256:VALUE`, `sha256-BASE64`, and PowerShell's `SHA256  VALUE  FILE`.
        let separators = [':', '=', '-', ' ', '\t'];
        for (at, _) in line.match_indices(separators).take(2) {
            if let Some(algorithm) = Algorithm::named(&line[..at]) {
                let (value, file) = split_value(line[at..].trim_start_matches(separators));
                return Some((algorithm.read(value)?, file));
            }
        }
        // Without its padding, Base64 cannot be told from mistyped digits.
        let unlabelled = |value: &str| {
            let is_clear = value.ends_with('=') || value.bytes().all(|byte| byte.is_ascii_hexdigit());
            Algorithm::ALL.into_iter().find_map(|algorithm| algorithm.read(value)).filter(|_| is_clear)
        };
        let (value, file) = split_value(line);
        match unlabelled(value) {
            Some(checksum) => Some((checksum, file)),
            // certutil prints the digits in groups.
            None => Some((unlabelled(&line.replace([' ', ':'], ""))?, "")),
        }
    }
}

/// Splits a line of `sha256sum`, which marks binary files with a star.
fn split_value(text: &str) -> (&str, &str) {
    let (value, file) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (value, file.trim().trim_start_matches('*'))
}

impl FromStr for Checksum {
    type Err = ChecksumError;

    fn from_str(text: &str) -> Result<Self, ChecksumError> {
        let scheme = text.trim().split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if matches!(scheme.as_deref(), Some("http" | "https")) {
            return Ok(Self::File(text.trim().into()));
        }
        let checksum = Self::from_line(text).map(|(checksum, _)| checksum);
        checksum.ok_or_else(|| ChecksumError(text.chars().take(140).collect()))
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Md5(digits) => write!(f, "md5:{digits}"),
            Self::Sha1(digits) => write!(f, "sha1:{digits}"),
            Self::Sha256(digits) => write!(f, "sha256:{digits}"),
            Self::Sha384(digits) => write!(f, "sha384:{digits}"),
            Self::Sha512(digits) => write!(f, "sha512:{digits}"),
            Self::File(url) => f.write_str(url),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_is_read_as_people_paste_it() {
        let (digits, base64) = ("ab".repeat(32), BASE64_STANDARD.encode([0xab; 32]));
        for text in [
            digits.clone(),
            format!("SHA256:{}", digits.to_uppercase()),
            format!(" {digits}  disk (1).img\r\n"),
            format!("SHA256 (disk (1).img) = {digits}"),
            format!("SHA2-256(disk.img)= {digits}"),
            format!("SHA-256: {digits}"),
            format!("SHA256    {digits}    C:\\disk.img"),
            format!("sha256-{base64}"),
            format!("SHA256 (disk.img) = {base64}"),
            base64,
            "ab ".repeat(32),
        ] {
            assert_eq!(text.parse(), Ok(Checksum::Sha256(digits.clone())), "{text}");
        }
        for text in
            [String::new(), "ab".repeat(31), format!("sha512:{digits}"), format!("sha384:{digits}"), "xy".repeat(32)]
        {
            assert!(text.parse::<Checksum>().is_err(), "{text}");
        }
    }

    #[test]
    fn length_tells_the_algorithm() {
        for algorithm in Algorithm::ALL {
            let checksum: Checksum = "0f".repeat(algorithm.digest_bytes()).parse().unwrap();
            assert_eq!(checksum.algorithm(), Some(algorithm));
            assert_eq!(checksum.to_string().parse(), Ok(checksum));
        }
    }

    #[test]
    fn checksum_file_is_shown_without_its_signature() {
        let checksum: Checksum = "https://files.example/SUMS?signature=secret".parse().unwrap();
        assert_eq!(checksum.redacted(), "https://files.example/SUMS");
    }
}
