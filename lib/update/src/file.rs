//! Update files: an archive with the parts of a system version, the digest of each, and a signature over the digests.
//!
//! ```text
//!   SHA256SUMS       digest and name of each part
//!   SHA256SUMS.sig   Ed25519 signature of SHA256SUMS
//!   berth_VERSION.…  root file system, its verity hashes, and the kernel
//! ```

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use ring::digest::{self, SHA256};
use ring::rand::SystemRandom;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use crate::command;

const LIST: &str = "SHA256SUMS";
const SIGNATURE: &str = "SHA256SUMS.sig";
/// Prefix of all parts, before the version.
const PREFIX: &str = "berth_";

/// Generates a signing key, unless the file exists.
///
/// # Errors
/// If the file cannot be read or written.
pub fn load_or_generate_key(path: &Path) -> Result<Ed25519KeyPair> {
    if !path.exists() {
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).ok().context("cannot generate a key")?;
        berth_pki::write_private(path, key.as_ref()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    let key = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ed25519KeyPair::from_pkcs8(&key).ok().with_context(|| format!("{} is not a signing key", path.display()))
}

/// Writes an update file with these parts.
///
/// # Errors
/// If a part cannot be read, or the file cannot be written.
pub fn create(out: &Path, key: &Ed25519KeyPair, parts: &[&Path]) -> Result<()> {
    let scratch = tempfile::tempdir_in(out.parent().context("the update file has no directory")?)?;
    let mut list = String::new();
    let mut names = vec![LIST.to_owned(), SIGNATURE.to_owned()];
    for part in parts {
        let name = part.file_name().context("a part has no name")?.to_string_lossy().into_owned();
        let _ = writeln!(list, "{}  {name}", file_digest(part)?);
        let part = std::path::absolute(part)?;
        std::os::unix::fs::symlink(&part, scratch.path().join(&name))?;
        names.push(name);
    }
    fs::write(scratch.path().join(LIST), &list)?;
    fs::write(scratch.path().join(SIGNATURE), key.sign(list.as_bytes()).as_ref())?;
    let archive = std::path::absolute(out)?;
    let mut tar = Command::new("tar");
    tar.args(["--create", "--dereference", "--owner=0", "--group=0", "--file"]).arg(&archive);
    command::run(tar.arg("--directory").arg(scratch.path()).args(&names)).map(drop)
}

/// The version in an update file, without verifying the file.
///
/// # Errors
/// If it is not an update file.
pub fn read_version(file: &Path) -> Result<String> {
    let list = read_member(file, LIST)?;
    version_of(&parse_list(&String::from_utf8_lossy(&list))?, file)
}

fn read_member(file: &Path, member: &str) -> Result<Vec<u8>> {
    let output = Command::new("tar").args(["--extract", "--to-stdout", "--file"]).arg(file).arg(member).output()?;
    ensure!(output.status.success(), "{} is damaged, or is not an update file: it has no {member}", file.display());
    Ok(output.stdout)
}

fn version_of(parts: &BTreeMap<String, String>, file: &Path) -> Result<String> {
    let version = parts.keys().find_map(|part| part.strip_prefix(PREFIX)?.strip_suffix(".efi"));
    Ok(version.with_context(|| format!("{} contains no kernel", file.display()))?.to_owned())
}

/// The public key as text.
pub fn public_key(key: &Ed25519KeyPair) -> String {
    to_hex(key.public_key().as_ref())
}

/// Verifies an update file and unpacks its parts. Returns its version.
///
/// # Errors
/// If the file is damaged or not signed with the key.
pub fn unpack(file: &Path, public_key: &str, into: &Path) -> Result<String> {
    let name = file.display();
    let (list, signature) = (read_member(file, LIST)?, read_member(file, SIGNATURE)?);
    let key = from_hex(public_key.trim()).context("this machine has no valid key for updates")?;
    UnparsedPublicKey::new(&ED25519, key)
        .verify(&list, &signature)
        .ok()
        .with_context(|| format!("{name} is not signed with the key that this machine trusts"))?;
    let parts = parse_list(std::str::from_utf8(&list).context("the list of parts is not text")?)?;
    let version = version_of(&parts, file)?;
    for (part, expected) in &parts {
        let digest = extract(file, part, &into.join(part))?;
        ensure!(digest == *expected, "{name} is damaged: the digest of {part} is wrong");
    }
    Ok(version)
}

/// Names and digests of the parts.
fn parse_list(text: &str) -> Result<BTreeMap<String, String>> {
    let mut parts = BTreeMap::new();
    for line in text.lines() {
        let (digest, name) = line.split_once("  ").context("the list of parts has another format")?;
        let is_plain = name.starts_with(PREFIX) && !name.contains('/');
        ensure!(is_plain, "the list of parts contains {name:?}");
        parts.insert(name.to_owned(), digest.to_owned());
    }
    Ok(parts)
}

/// Writes a member of the archive to a file, and returns its digest.
fn extract(archive: &Path, member: &str, to: &Path) -> Result<String> {
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--to-stdout", "--file"]).arg(archive).arg(member).stdout(Stdio::piped());
    let mut child = tar.spawn().context("cannot run tar")?;
    let output = child.stdout.take().context("tar has no output")?;
    let digest = copy_with_digest(output, &mut File::create(to)?).with_context(|| format!("cannot write {member}"))?;
    if !child.wait()?.success() {
        bail!("{} is damaged: {member} is incomplete", archive.display());
    }
    Ok(digest)
}

/// Replaces a file in one step, by one that all may read. The directory may belong to a daemon's user, so an existing file or
/// link is never written to.
pub fn replace(path: &Path, mut content: impl io::Read) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let mut new = tempfile::NamedTempFile::new_in(directory)?;
    io::copy(&mut content, new.as_file_mut())?;
    new.as_file().set_permissions(fs::Permissions::from_mode(0o644))?;
    new.as_file().sync_all()?;
    new.persist(path)?;
    File::open(directory)?.sync_all()
}

/// SHA-256 in hexadecimal digits.
pub fn file_digest(path: &Path) -> Result<String> {
    let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    Ok(copy_with_digest(file, &mut io::sink())?)
}

fn copy_with_digest(mut from: impl io::Read, to: &mut impl io::Write) -> io::Result<String> {
    let mut context = digest::Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 20];
    loop {
        match from.read(&mut buffer)? {
            0 => break,
            count => {
                context.update(&buffer[..count]);
                to.write_all(&buffer[..count])?;
            }
        }
    }
    to.flush()?;
    Ok(to_hex(context.finish().as_ref()))
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    pairs.iter().map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_and_signed_files_are_unpacked() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for (name, text) in [("berth_0.3.efi", "kernel"), ("berth_0.3.root.raw", "root")] {
            fs::write(path(name), text).unwrap();
        }
        let key = load_or_generate_key(&path("key")).unwrap();
        assert_eq!(public_key(&load_or_generate_key(&path("key")).unwrap()), public_key(&key));
        let file = path("update");
        create(&file, &key, &[&path("berth_0.3.efi"), &path("berth_0.3.root.raw")]).unwrap();
        fs::create_dir(path("new")).unwrap();
        assert_eq!(read_version(&file).unwrap(), "0.3");
        assert_eq!(unpack(&file, &public_key(&key), &path("new")).unwrap(), "0.3");
        assert_eq!(fs::read_to_string(path("new/berth_0.3.root.raw")).unwrap(), "root");

        let refused = |file: &Path, key: &str| unpack(file, key, &path("new")).unwrap_err().to_string();
        let other = load_or_generate_key(&path("other")).unwrap();
        assert!(refused(&file, &public_key(&other)).contains("not signed with the key"));
        assert!(refused(&path("key"), &public_key(&key)).contains("not an update file"));
        let mut bytes = fs::read(&file).unwrap();
        let at = bytes.windows(4).rposition(|window| window == b"root").unwrap();
        bytes[at] = b'R';
        fs::write(&file, &bytes).unwrap();
        assert!(refused(&file, &public_key(&key)).contains("is damaged"));
    }

    #[test]
    fn parts_stay_in_their_directory() {
        for name in ["berth_/../../etc/passwd", "passwd"] {
            parse_list(&format!("00  {name}\n")).unwrap_err();
        }
    }
}
