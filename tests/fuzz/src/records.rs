//! Fuzzes records of the replicated state: log entries, answers and snapshots from other members, and backups. The
//! first byte of an input selects the kind.

use std::io;

use berth_frame::backup::Reader;
use berth_state::record;

use crate::framed;

pub(crate) fn take(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    let records = framed(rest);
    match kind {
        0 => {
            if let Ok(batch) = record::decode_batch(&records) {
                let written = record::encode_batch(&batch).expect("a decoded record can be encoded");
                assert_eq!(record::decode_batch(&written).expect("an encoded record can be decoded"), batch);
            }
        }
        1 => {
            if let Ok(answers) = record::decode_command_answers(&records) {
                let written = record::encode_command_answers(&answers).expect("a decoded record can be encoded");
                assert_eq!(
                    record::decode_command_answers(&written).expect("an encoded record can be decoded"),
                    answers
                );
            }
        }
        2 => _ = record::decode_snapshot(&records),
        4 => _ = record::decode_saved_backup(rest),
        _ => {
            if let Ok(mut backup) = Reader::open(&records[..]) {
                let _ = io::copy(&mut backup, &mut io::sink());
            }
        }
    }
}
