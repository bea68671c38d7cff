//! What imports and backups share: child processes that end with the daemon, and the decoding of secrets.

mod process;

pub use process::Process;

/// Whether all bytes are zero.
pub fn is_zero(data: &[u8]) -> bool {
    // A comparison of slices is one `memcmp`, which is fast in development builds too.
    data.first().is_none_or(|first| *first == 0 && data[1..] == data[..data.len() - 1])
}

/// Decodes a secret that was saved by an editor or a shell: UTF-8 with or without a byte order mark, or the UTF-16
/// that PowerShell writes. All line ends become LF.
pub fn secret_text(secret: &[u8]) -> Option<String> {
    let text = if secret.starts_with(&[0xff, 0xfe]) {
        let units: Vec<u16> = secret.as_chunks().0.iter().copied().map(u16::from_le_bytes).collect();
        String::from_utf16(&units).ok()?
    } else {
        str::from_utf8(secret).ok()?.to_owned()
    };
    Some(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}
