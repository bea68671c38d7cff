//! Encrypts the objects of a pool.
//!
//! Each object has a key of its own, derived from the pool's key and a random salt, so no number of hosts and objects
//! repeats a nonce. Its name is authenticated with it, so it cannot stand in for another one.

use std::fmt;

use berth_model::Timestamp;
use berth_model::image::Sha256Digest;
use berth_text::hexadecimal_key;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{hkdf, hmac};

use crate::BackupError;
use crate::repository::{Purpose, Store};

const SALT_BYTES: usize = 32;

/// The key of a pool.
#[derive(Clone)]
pub struct Key(hkdf::Prk);

impl Key {
    /// Accepts only 256 bits in hexadecimal digits. Whoever has the pool could guess a password.
    pub fn parse(secret: &[u8]) -> Result<Self, BackupError> {
        let Some(Ok(Sha256Digest(bytes))) = hexadecimal_key(secret).map(|digits| digits.parse()) else {
            return Err(BackupError::Invalid(
                "the key of the pool is not 64 hexadecimal digits; 'openssl rand -hex 32' makes a new one".to_owned(),
            ));
        };
        Ok(Self(hkdf::Salt::new(hkdf::HKDF_SHA256, b"berth backup pool 1").extract(&bytes)))
    }

    /// Tells keys apart, and reveals nothing about them.
    pub(crate) fn id(&self) -> String {
        self.keyed_hash(b"id", &[]).to_string()[..32].to_owned()
    }

    fn keyed_hash(&self, purpose: &[u8], data: &[u8]) -> Sha256Digest {
        let key = hmac::Key::from(self.0.expand(&[purpose], hmac::HMAC_SHA256).expect("HKDF gives 32 bytes"));
        Sha256Digest(hmac::sign(&key, data).as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    fn cipher(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::from(self.0.expand(&[b"object", salt], &AES_256_GCM).expect("HKDF gives 32 bytes"));
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }

    fn seal(&self, name: &str, mut data: Vec<u8>) -> Option<Vec<u8>> {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).ok()?;
        let (cipher, nonce) = self.cipher(&salt);
        cipher.seal_in_place_append_tag(nonce, Aad::from(name), &mut data).ok()?;
        data.extend_from_slice(&salt);
        Some(data)
    }

    fn open(&self, name: &str, mut data: Vec<u8>) -> Option<Vec<u8>> {
        let salt = data.split_off(data.len().checked_sub(SALT_BYTES)?);
        let (cipher, nonce) = self.cipher(&salt);
        let length = cipher.open_in_place(nonce, Aad::from(name), &mut data).ok()?.len();
        data.truncate(length);
        Some(data)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

pub(crate) struct Encrypted<'a> {
    pub(crate) store: Box<dyn Store + 'a>,
    pub(crate) key: &'a Key,
}

impl Store for Encrypted<'_> {
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        let damaged = || BackupError::Damaged(format!("{name} does not match its checksum"));
        self.store.get(name)?.map(|data| self.key.open(name, data).ok_or_else(damaged)).transpose()
    }

    fn put(&self, name: &str, data: Vec<u8>) -> Result<(), BackupError> {
        // The marker of a damaged chunk is never read, and must need no space.
        if data.is_empty() {
            return self.store.put(name, data);
        }
        let sealed = self.key.seal(name, data).ok_or_else(|| BackupError::Store(format!("cannot encrypt {name}")))?;
        self.store.put(name, sealed)
    }

    fn delete(&self, name: &str) -> Result<(), BackupError> {
        self.store.delete(name)
    }

    fn list(&self, prefix: &str, visit: &mut dyn FnMut(&str)) -> Result<(), BackupError> {
        self.store.list(prefix, visit)
    }

    fn directories(&self, prefix: &str) -> Result<Vec<String>, BackupError> {
        self.store.directories(prefix)
    }

    fn written_at(&self, name: &str) -> Result<Timestamp, BackupError> {
        self.store.written_at(name)
    }

    fn prune(&self, prefix: &str, purpose_of: &dyn Fn(&str) -> Purpose) {
        self.store.prune(prefix, purpose_of);
    }

    fn chunk_name(&self, data: &[u8]) -> Sha256Digest {
        self.key.keyed_hash(b"chunk", data)
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine as _};

    use super::*;

    #[test]
    fn key_is_read_as_people_save_it() {
        let digits = "ab".repeat(32);
        let id = Key::parse(digits.as_bytes()).unwrap().id();
        for text in [format!("\u{feff}{digits}\r\n"), digits.to_uppercase(), "abab abab\n".repeat(8)] {
            assert_eq!(Key::parse(text.as_bytes()).unwrap().id(), id);
        }
        assert!(!Key::parse(b"hunter2").unwrap_err().to_string().contains("hunter2"));
    }

    /// The values were computed with another library, as `docs/formats.md` describes them.
    #[test]
    fn format_is_frozen() {
        let key = Key::parse("ab".repeat(32).as_bytes()).unwrap();
        assert_eq!(key.id(), "f1466e234a9dcd12ba5e0a3b1614f5db");
        assert_eq!(
            key.keyed_hash(b"chunk", b"data").to_string(),
            "8706f83aa86c818b5fce78889c196b2bfed9168a26a2ab5dc2acb6a887612343"
        );
        let object =
            BASE64_STANDARD.decode("PTInmQkUF9mkF++9EQy67w+iHSkHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBw==").unwrap();
        assert_eq!(key.open("name", object.clone()).unwrap(), b"data");
        assert_eq!(key.open("other", object), None);
    }
}
