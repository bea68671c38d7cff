//! Fuzzes the messages and snapshots that Raft members send to each other. The first byte of an input selects the kind.

use std::sync::LazyLock;

use berth_raft::testing::{MessageKind, receive_snapshot, roundtrip};
use tempfile::TempDir;

use crate::framed;

/// In memory if possible.
static FOLDER: LazyLock<TempDir> = LazyLock::new(|| {
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    folder.expect("a temporary directory can be created")
});

pub(crate) fn take(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    match kind {
        0 => same(MessageKind::Append, rest),
        1 => same(MessageKind::AppendResponse, rest),
        2 => same(MessageKind::Vote, rest),
        3 => same(MessageKind::VoteResponse, rest),
        4 => same(MessageKind::Transfer, rest),
        5 => same(MessageKind::Change, rest),
        6 => same(MessageKind::Refused, rest),
        7 => same(MessageKind::Entry, &framed(rest)),
        _ => _ = receive_snapshot(FOLDER.path(), &framed(rest)),
    }
}

/// An accepted message must be the same after encoding and decoding again.
fn same(kind: MessageKind, bytes: &[u8]) {
    if let Ok(written) = roundtrip(kind, bytes) {
        assert_eq!(roundtrip(kind, &written).expect("an encoded message can be decoded"), written);
    }
}
