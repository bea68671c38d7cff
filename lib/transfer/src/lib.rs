//! What imports and backups share: child processes that end with the daemon.

mod process;

pub use process::Process;

/// Whether all bytes are zero.
pub fn is_zero(data: &[u8]) -> bool {
    // A comparison of slices is one `memcmp`, which is fast in development builds too.
    data.first().is_none_or(|first| *first == 0 && data[1..] == data[..data.len() - 1])
}
