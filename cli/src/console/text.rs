//! Finds two things in the data of a console: the key that disconnects, and the text of `--until`.

/// The byte that a terminal sends for Ctrl-].
const DISCONNECT_KEY: u8 = 0x1d;

/// The bytes before the key that disconnects, and whether that key was pressed.
pub(super) fn split_at_disconnect_key(bytes: &[u8]) -> (&[u8], bool) {
    match bytes.iter().position(|byte| *byte == DISCONNECT_KEY) {
        Some(at) => (&bytes[..at], true),
        None => (bytes, false),
    }
}

/// A text that may arrive in pieces.
#[derive(Debug)]
pub(super) struct TextWatcher {
    pattern: Vec<u8>,
    /// The last received bytes, one fewer than the text has.
    recent_bytes: Vec<u8>,
}

impl TextWatcher {
    /// An empty text is always found.
    pub(super) fn new(text: &str) -> Self {
        Self { pattern: text.as_bytes().to_vec(), recent_bytes: Vec::new() }
    }

    /// Adds received bytes; returns whether the text has appeared.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> bool {
        self.recent_bytes.extend_from_slice(bytes);
        if self.pattern.is_empty() || self.recent_bytes.windows(self.pattern.len()).any(|window| window == self.pattern)
        {
            return true;
        }
        let surplus = self.recent_bytes.len().saturating_sub(self.pattern.len() - 1);
        self.recent_bytes.drain(..surplus);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_text_is_found() {
        let mut needle = TextWatcher::new("login:");
        assert!(!needle.feed(b"web-1 lo"));
        assert!(!needle.feed(b"g"));
        assert!(needle.recent_bytes.len() < 6);
        assert!(needle.feed(b"in: "));
        assert!(!TextWatcher::new("login:").feed(b"logout: "));
    }

    #[test]
    fn input_before_escape_is_sent() {
        assert_eq!(split_at_disconnect_key(b"ls\r\x1drm"), (b"ls\r".as_slice(), true));
        assert_eq!(split_at_disconnect_key(b"\x03"), (b"\x03".as_slice(), false));
    }
}
