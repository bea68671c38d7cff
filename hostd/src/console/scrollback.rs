//! The last output of a serial console, with the position of each byte in all output of the VM.

use std::collections::VecDeque;

/// Number of bytes that are kept for each console: about a thousand lines. On a host with 250 VMs, that is at most 16
/// MiB.
pub(super) const MAX_SCROLLBACK_BYTES: usize = 64 << 10;

/// A ring buffer that grows only as far as there is output.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Scrollback {
    bytes: VecDeque<u8>,
    end: u64,
}

impl Scrollback {
    /// Restores the buffer of a console that had `end` bytes of output, of which `last` is the end.
    pub(super) fn restored(end: u64, last: &[u8]) -> Self {
        let mut restored = Self { bytes: VecDeque::new(), end: end.saturating_sub(last.len() as u64) };
        restored.push(last);
        restored
    }

    /// Appends output and discards the oldest if there is too much.
    pub(super) fn push(&mut self, written: &[u8]) {
        self.end += written.len() as u64;
        let kept = &written[written.len().saturating_sub(MAX_SCROLLBACK_BYTES)..];
        let surplus = (self.bytes.len() + kept.len()).saturating_sub(MAX_SCROLLBACK_BYTES);
        self.bytes.drain(..surplus);
        self.bytes.extend(kept);
    }

    /// Position after the last byte.
    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    /// Position of the first byte that is still available.
    pub(super) fn oldest_position(&self) -> u64 {
        self.end - self.bytes.len() as u64
    }

    /// Up to `max` bytes from `position`, and the position of the first of them. That is the oldest available position
    /// if `position` was discarded, and the end if it does not exist yet.
    pub(super) fn read(&self, position: u64, max: usize) -> (u64, Vec<u8>) {
        let from = position.clamp(self.oldest_position(), self.end);
        let skipped = usize::try_from(from - self.oldest_position()).expect("the scrollback holds at most 64 KiB");
        (from, self.bytes.iter().skip(skipped).take(max).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn reader_skips_only_discarded_bytes(
            pieces in prop::collection::vec((prop::collection::vec(any::<u8>(), 0..40_000), any::<bool>()), 0..12),
        ) {
            let (mut whole, mut scrollback, mut position) = (Vec::new(), Scrollback::default(), 0);
            for (piece, reads) in pieces {
                scrollback.push(&piece);
                whole.extend(piece);
                prop_assert_eq!(scrollback.end(), whole.len() as u64);
                prop_assert!(scrollback.bytes.len() == whole.len().min(MAX_SCROLLBACK_BYTES));
                while reads && position < scrollback.end() {
                    let (from, read) = scrollback.read(position, 10_000);
                    prop_assert!(from == position || from == scrollback.oldest_position() && from > position);
                    let at = usize::try_from(from).unwrap();
                    prop_assert_eq!(&read[..], &whole[at..at + read.len()]);
                    position = from + read.len() as u64;
                }
            }
        }
    }

    #[test]
    fn position_is_clamped_to_available_bytes() {
        let scrollback = Scrollback::restored(10, b"abc");
        assert_eq!((scrollback.oldest_position(), scrollback.end()), (7, 10));
        assert_eq!(scrollback.read(0, 2), (7, b"ab".to_vec()));
        assert_eq!(scrollback.read(99, 2), (10, vec![]));
    }
}
