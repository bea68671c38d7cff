//! Reads and writes small text files of the kernel, with errors that name the file.

use std::fs;
use std::path::{Path, PathBuf};

use berth_model::host::{NodeId, ThreadSet};

use crate::Error;

/// The file's text without surrounding white space.
pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path)
        .map(|text| text.trim().to_owned())
        .map_err(|source| Error::Read { path: path.to_owned(), source })
}

pub(crate) fn write_text(path: &Path, text: &str) -> Result<(), Error> {
    fs::write(path, text).map_err(|source| Error::Write { path: path.to_owned(), text: text.to_owned(), source })
}

/// Reads a file that contains one number.
pub(crate) fn read_number<N: std::str::FromStr>(path: &Path) -> Result<N, Error> {
    let text = read_text(path)?;
    text.parse().map_err(|_| malformed(path, &text, "a number"))
}

/// Reads a file that contains a CPU list.
pub(crate) fn read_thread_set(path: &Path) -> Result<ThreadSet, Error> {
    let text = read_text(path)?;
    text.parse().map_err(|_| malformed(path, &text, "a list of CPUs such as 0-3,8"))
}

pub(crate) fn malformed(path: &Path, text: &str, expected: &'static str) -> Error {
    Error::Malformed { path: path.to_owned(), text: text.chars().take(80).collect(), expected }
}

/// The value of `key` in a file with the format of `/proc/meminfo`, converted from kB to bytes.
pub(crate) fn read_meminfo_value(path: &Path, key: &str) -> Result<u64, Error> {
    let text = read_text(path)?;
    text.lines()
        .find_map(|line| {
            // A node's file has `Node 0 MemTotal: …` where the machine's has `MemTotal: …`.
            let (words, amount) = line.split_once(':')?;
            (words.split_whitespace().last()? == key).then(|| amount.trim().strip_suffix("kB")?.trim().parse().ok())?
        })
        .and_then(|kilobytes: u64| kilobytes.checked_mul(1024))
        .ok_or_else(|| malformed(path, &text, "a list of memory sizes in kB"))
}

/// The directories of the online NUMA nodes, in ascending order; empty on a kernel built without NUMA.
pub(crate) fn list_node_dirs(root: &Path) -> Result<Vec<(NodeId, PathBuf)>, Error> {
    let dir = root.join("sys/devices/system/node");
    let online = dir.join("online");
    if !dir.exists() {
        return Ok(Vec::new());
    }
    // The list of nodes has the same format as a list of CPUs.
    Ok(read_thread_set(&online)?.iter().map(|node| (NodeId(node.0), dir.join(format!("node{node}")))).collect())
}

#[cfg(test)]
pub(crate) fn write_with_parents(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}
