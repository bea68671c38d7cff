//! A client of Ceph for the host daemon and the keeper: objects, RBD images and the blocklist (decision 26).
//!
//! Ceph's libraries are loaded at their first use, so that a host without such a pool needs none. Calls block, each request
//! for at most the time that the settings allow.

mod access;
mod connection;
mod image;
mod library;

pub use access::{Access, Connections, parse_key};
pub use connection::Connection;
pub use image::{Image, Parent};
pub use nix::errno::Errno;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("{action} failed: {}", explain(*errno))]
    Call { action: String, errno: Errno },
    /// A sentence with cause and remedy.
    #[error("{0}")]
    Unusable(String),
}

impl Error {
    pub fn is(&self, expected: Errno) -> bool {
        matches!(self, Self::Call { errno, .. } if *errno == expected)
    }
}

/// `None` in place of this error.
pub fn tolerate<T>(errno: Errno, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is(errno) => Ok(None),
        other => other.map(Some),
    }
}

fn explain(errno: Errno) -> &'static str {
    match errno {
        Errno::ETIMEDOUT => "Ceph does not answer; check its monitors and disks with 'ceph status'",
        Errno::ENOSPC => "Ceph is full; delete disks or add space",
        Errno::EDQUOT => "the Ceph pool is full; delete disks or raise its quota",
        Errno::EPERM | Errno::EACCES => {
            "Ceph does not permit it; give the user 'profile rbd' for mon, and for osd with this pool"
        }
        Errno::ESHUTDOWN => "Ceph has blocklisted this client; the next attempt uses a new one",
        other => other.desc(),
    }
}
