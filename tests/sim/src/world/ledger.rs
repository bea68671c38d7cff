//! Encodes and decodes a host's ledger file, also after a torn write.

use std::collections::BTreeSet;

use berth_host::ledger::{Ledger, LedgerRecord};
use berth_model::VmUid;

pub(super) fn encode_records(records: Vec<LedgerRecord>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for record in records {
        bytes.extend(berth_host::record::encode(record).expect("a ledger record can be encoded"));
    }
    bytes
}

/// Decodes the complete records, and returns them with their length in bytes.
fn decode_records(bytes: &[u8]) -> (Vec<LedgerRecord>, usize) {
    let (mut records, mut at) = (Vec::new(), 0);
    while at < bytes.len() {
        match berth_host::record::decode(&bytes[at..]) {
            Ok((record, taken)) => {
                records.push(record);
                at += taken;
            }
            Err(error) if error.is_truncated() => break,
            Err(error) => panic!("cannot read a truncated ledger: {error}"),
        }
    }
    (records, at)
}

/// Length of the complete records, in bytes.
pub(super) fn complete_records_len(bytes: &[u8]) -> usize {
    decode_records(bytes).1
}

/// Reads the ledger as a daemon does when it starts.
pub(super) fn read_ledger(bytes: &[u8]) -> Option<Ledger> {
    Ledger::replay(decode_records(bytes).0)
}

pub(super) fn vms_that_may_have_run(bytes: &[u8]) -> BTreeSet<VmUid> {
    let Some(ledger) = read_ledger(bytes) else { return BTreeSet::new() };
    ledger.journals().iter().filter(|(_, journal)| journal.may_have_run).map(|(vm, _)| *vm).collect()
}
