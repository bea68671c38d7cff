//! Files that are named on the command line, where `-` is standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::failure::Failure;

/// A second reader of standard input would take it for an empty file.
static IS_STDIN_TAKEN: AtomicBool = AtomicBool::new(false);

/// Reads at most one byte more than `limit`, so that the caller notices if there is too much.
pub(crate) fn read_limited(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(crate) fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    if path != Path::new("-") {
        return Ok(Box::new(File::open(path)?));
    }
    if IS_STDIN_TAKEN.swap(true, Ordering::Relaxed) {
        return Err(io::Error::other("only one option can read standard input; name a file for the others"));
    }
    Ok(Box::new(io::stdin()))
}

/// Parses the path of a file that cannot be a pipe, because it is read again or its permissions matter.
pub(crate) fn parse_regular_path(text: &str) -> Result<PathBuf, &'static str> {
    if text == "-" { Err("standard input and output cannot be used here; name a file") } else { Ok(text.into()) }
}

/// The certificates of `--ca-file`, in PEM.
pub(crate) fn read_certificates(path: &Path) -> Result<String, Failure> {
    let bytes = berth_pki::read_certificates(path).map_err(|error| Failure::failed(error.to_string()))?;
    let text = String::from_utf8_lossy(&bytes);
    // The cluster shows the text, for single sign-on to everybody.
    if text.contains("PRIVATE KEY") {
        return Err(Failure::failed(format!("{} contains a private key", path.display()))
            .hint("name a file with only certificates"));
    }
    Ok(text.to_string())
}
