//! Passwords with Argon2id, and their second factor.

use std::fmt;
use std::sync::LazyLock;

use argon2::{Argon2, PasswordHasher as _, PasswordVerifier as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

const MIN_CHARACTERS: usize = 12;
const MAX_BYTES: usize = 1024;
const MAX_RECOVERY_CODES: usize = 10;
/// 64 bits even if they are hexadecimal digits.
const MIN_RECOVERY_CHARACTERS: usize = 16;

/// What is stored, sealed.
#[derive(Serialize, Deserialize)]
pub struct Secrets {
    /// With its salt and its costs, so that these can rise.
    pub hash: String,
    /// In Base32.
    pub code_secret: String,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

/// Takes 19 MiB, and tens of milliseconds.
pub fn hash(password: &str) -> Result<String, String> {
    if password.chars().count() < MIN_CHARACTERS || password.len() > MAX_BYTES {
        return Err(format!("a password has at least {MIN_CHARACTERS} characters, and at most {MAX_BYTES} bytes"));
    }
    Argon2::default().hash_password(password.as_bytes()).map(|hash| hash.to_string()).map_err(|error| error.to_string())
}

/// Takes as long without a hash, so that the time does not tell whether an account exists.
pub fn is_right(password: &str, stored: Option<&str>) -> bool {
    static OF_NOBODY: LazyLock<String> = LazyLock::new(|| hash("opens no account").unwrap_or_default());
    let compared: &str = stored.unwrap_or(&OF_NOBODY);
    Argon2::default().verify_password(password.as_bytes(), compared).is_ok() && stored.is_some()
}

fn plain(code: &str) -> String {
    code.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_uppercase()
}

/// The time step of a right one-time code. Those of the step before and after count too.
pub fn step_of_code(secret: &str, code: &str, unix_seconds: u64) -> Option<u64> {
    let secret = totp_rs::Secret::try_from_base32(plain(secret)).ok()?;
    totp_rs::Builder::new().with_secret(secret).with_skew(1).build().ok()?.check(&plain(code), unix_seconds)
}

pub fn recovery_hash(code: &str) -> [u8; 32] {
    Sha256::digest(plain(code)).into()
}

pub fn recovery_hashes(codes: &[String]) -> Result<Vec<[u8; 32]>, String> {
    if codes.len() > MAX_RECOVERY_CODES || codes.iter().any(|code| plain(code).len() < MIN_RECOVERY_CHARACTERS) {
        return Err(format!(
            "there are at most {MAX_RECOVERY_CODES} recovery codes, each of at least {MIN_RECOVERY_CHARACTERS} letters and digits"
        ));
    }
    Ok(codes.iter().map(|code| recovery_hash(code)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_matches_its_hash() {
        let stored = hash("zwölf Zeichen").unwrap();
        assert!(stored.starts_with("$argon2id$") && is_right("zwölf Zeichen", Some(&stored)));
        assert!(!is_right("zwölf zeichen", Some(&stored)));
        assert!(!is_right("opens no account", None));
        assert!(hash("öööööööö").is_err());
    }

    /// The first value of RFC 6238, appendix B.
    #[test]
    fn code_counts_for_three_steps() {
        let at = |seconds| step_of_code("GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ", "287 082", seconds);
        assert_eq!([0, 59, 89, 90].map(at), [Some(1), Some(1), Some(1), None]);
    }
}
