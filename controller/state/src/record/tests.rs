//! Stored records stay readable: golden files with every record, and with every variant of every enum.

mod backups;
mod ceph;
mod claims;
mod drains;
mod extensions;
mod failover;
mod groups;
mod guest_clusters;
mod kube;
mod layers;
mod machines;
mod migration;
mod network;
mod pool_images;
mod rbd;
pub(super) mod samples;
mod settings;
mod storage;
mod templates;
mod time;
mod time_zones;
mod updates;
mod web_sessions;

use std::sync::Arc;

use berth_frame::HEADER_BYTES;
use berth_model::testing::{NOW, name, vm_uid};
use berth_model::vm::Unplaced;
use proptest::prelude::*;

use super::{
    RecordError, decode_batch, decode_command_answers, decode_snapshot, encode_batch, encode_command_answers,
    encode_snapshot, kind,
};
use crate::apply::apply;
use crate::command::{Batch, Body, Command};
use crate::history::{self, ObjectKind, StoredObject, decode_body};
use crate::outcome::{CommandAnswer, Rejection};
use samples::answers::every_answer;
use samples::clusters::{cluster_with_all_objects, cluster_with_v2_fields};
use samples::commands::every_body;
use samples::{every_actor, request_id};

/// The records of a snapshot, one by one.
fn split_records(snapshot: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut rest = snapshot;
    let mut written = Vec::new();
    while !rest.is_empty() {
        let record = berth_frame::decode(rest).unwrap();
        let length = rest.len() - record.rest.len();
        written.push((format!("{:#06x}", record.header.kind), rest[..length].to_vec()));
        rest = record.rest;
    }
    written
}

fn to_hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len() / 2).map(|at| u8::from_str_radix(&hex[2 * at..2 * at + 2], 16).unwrap()).collect()
}

/// Compares the bytes with those of a golden file, which has lines of the form `name hex`. The names are those of the
/// release that wrote the file, and are not compared. `UPDATE_GOLDEN=1` fills an empty file, for a new version of a
/// record. The bytes in a golden file are on users' disks: if they differ, change the code, or write a new version of
/// the record.
fn assert_golden(file: &str, golden: &str, written: &[(String, Vec<u8>)]) {
    let lines: Vec<_> = written.iter().map(|(label, bytes)| format!("{label} {}", to_hex(bytes))).collect();
    let written = lines.join("\n") + "\n";
    if golden.is_empty() && std::env::var_os("UPDATE_GOLDEN").is_some() {
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/record/golden");
        std::fs::write(dir.join(file), written).unwrap();
        return;
    }
    let bytes = |line: &str| line.split_once(' ').map(|(_, hex)| hex.to_owned());
    let different = written.lines().zip(golden.lines()).find(|(written, golden)| bytes(written) != bytes(golden));
    assert!(different.is_none(), "the encoding changed, first here: {different:?}\nwritten now:\n{written}");
    assert_eq!(written.lines().count(), golden.lines().count(), "records are missing or new");
}

fn parse_golden(text: &str) -> impl Iterator<Item = (&str, Vec<u8>)> {
    text.lines().map(|line| line.split_once(' ').map(|(label, hex)| (label, from_hex(hex))).unwrap())
}

const GOLDEN_BATCHES: &str = include_str!("golden/v1-batches.hex");
const GOLDEN_BATCHES_V2: &str = include_str!("golden/v2-batches.hex");
const GOLDEN_ANSWERS: &str = include_str!("golden/v1-answers.hex");
const GOLDEN_SNAPSHOT: &str = include_str!("golden/v2-snapshot.hex");
const GOLDEN_HISTORY_BLOCK: &str = include_str!("golden/v2-history-block.hex");
const GOLDEN_DIGEST: &str = include_str!("golden/v1-digest.hex");
/// Commands that release 0.1 rejected, one for each text in its answers. Each line has the state, the log entry and the
/// answers as hexadecimal records, and the digest afterwards.
const GOLDEN_REJECTIONS: &[u8] = include_bytes!("golden/v1-rejections.zst");

/// A batch for each command, with alternating actors, and every second one with a request.
fn every_batch() -> Vec<Batch> {
    let actors = every_actor();
    let batch = |(at, body): (usize, Body)| {
        let request = (at % 2 == 0).then_some((request_id(), [7; 32]));
        Batch { proposed_at: NOW, commands: vec![Command { request, actor: actors[at % 3].clone(), body }] }
    };
    every_body().into_iter().enumerate().map(batch).collect()
}

#[test]
fn batch_v1_golden_bytes() {
    let batches = every_batch();
    let written: Vec<_> =
        batches.iter().map(|batch| (batch.commands[0].body.name().to_owned(), encode_batch(batch).unwrap())).collect();
    assert_golden("v1-batches.hex", GOLDEN_BATCHES, &written);
    for (batch, (label, bytes)) in batches.iter().zip(parse_golden(GOLDEN_BATCHES)) {
        assert_eq!(&decode_batch(&bytes).unwrap(), batch, "{label}");
    }
}

#[test]
fn batch_v2_golden_bytes() {
    let command = |body| Command { request: Some((request_id(), [7; 32])), actor: every_actor()[1].clone(), body };
    let batch = |bodies: Vec<Body>| Batch { proposed_at: NOW, commands: bodies.into_iter().map(command).collect() };
    let raise = Body::RaiseClusterVersion { version: 2 };
    let earlier = Body::DeleteImage { name: "tiny".parse().unwrap() };
    let batches = [
        ("Bootstrap", batch(vec![Body::Bootstrap { cluster: berth_model::testing::cluster_id(), version: 2 }])),
        ("RaiseClusterVersion", batch(vec![earlier, raise])),
        ("ResizeVm", batch(vec![samples::resize_vm()])),
        ("RenameVm", batch(vec![samples::rename_vm()])),
        ("AttachNic", batch(vec![samples::attach_nic_with_address()])),
        ("CreateToken", batch(vec![samples::create_token_for_hosts()])),
    ];
    let written: Vec<_> =
        batches.iter().map(|(name, batch)| ((*name).to_owned(), encode_batch(batch).unwrap())).collect();
    assert_golden("v2-batches.hex", GOLDEN_BATCHES_V2, &written);
    for ((_, batch), (name, bytes)) in batches.iter().zip(parse_golden(GOLDEN_BATCHES_V2)) {
        assert_eq!(&decode_batch(&bytes).unwrap(), batch, "{name}");
    }
}

/// A member of release 0.1 reads version 1 of a log entry and version 2 of a snapshot's head, and halts at anything else.
#[test]
fn release_0_1_reads_all_records_until_version_is_raised() {
    let version = |record: &[u8]| berth_frame::decode(record).unwrap().header.version;
    for batch in every_batch() {
        assert_eq!(version(&encode_batch(&batch).unwrap()), 1, "{}", batch.commands[0].body.name());
    }
    let mut cluster = cluster_with_v2_fields();
    assert_eq!(cluster.info.unwrap().version, 1);
    assert_eq!(version(&encode_snapshot(&cluster).unwrap()), 2);
    cluster.info.as_mut().unwrap().version = 2;
    let raised = encode_snapshot(&cluster).unwrap();
    assert_eq!(version(&raised), 3);
    assert!(decode_snapshot(&raised).unwrap() == cluster);
}

#[test]
fn newer_cluster_version_is_an_error() {
    let newer = crate::Cluster::NEWEST_VERSION + 1;
    let batch = |body| {
        let command = Command { request: None, actor: every_actor()[0].clone(), body };
        encode_batch(&Batch { proposed_at: NOW, commands: vec![command] }).unwrap()
    };
    let mut cluster = cluster_with_v2_fields();
    cluster.info.as_mut().unwrap().version = newer;
    for error in [
        decode_batch(&batch(Body::RaiseClusterVersion { version: newer })).unwrap_err(),
        decode_batch(&batch(Body::Bootstrap { cluster: berth_model::testing::cluster_id(), version: newer }))
            .unwrap_err(),
        decode_snapshot(&encode_snapshot(&cluster).unwrap()).unwrap_err(),
    ] {
        assert!(
            matches!(error, RecordError::UnsupportedClusterVersion { cluster_version: cluster, .. } if cluster == newer),
            "{error}"
        );
    }
}

#[test]
fn answers_v1_golden_bytes() {
    let answers = every_answer();
    let label = |answer: &CommandAnswer| {
        let shown = match &answer.result {
            Ok(outcome) => format!("{outcome:?}"),
            Err(Rejection::DoesNotFit(shortage)) => format!("{shortage:?}"),
            Err(rejection) => format!("{rejection:?}"),
        };
        shown.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap().to_owned()
    };
    let written: Vec<_> = answers
        .iter()
        .map(|answer| (label(answer), encode_command_answers(std::slice::from_ref(answer)).unwrap()))
        .collect();
    assert_golden("v1-answers.hex", GOLDEN_ANSWERS, &written);
    for (answer, (label, bytes)) in answers.iter().zip(parse_golden(GOLDEN_ANSWERS)) {
        assert_eq!(decode_command_answers(&bytes).unwrap(), std::slice::from_ref(answer), "{label}");
    }
}

#[test]
fn rejections_are_stored_as_by_release_0_1() {
    let cases = String::from_utf8(zstd::decode_all(GOLDEN_REJECTIONS).unwrap()).unwrap();
    for case in cases.lines() {
        let parts: Vec<_> = case.split(' ').collect();
        let [state, batch, answers, digest] = parts[..] else { panic!("{} parts", parts.len()) };
        let mut cluster = decode_snapshot(&from_hex(state)).unwrap();
        let (given, _) = apply(&mut cluster, &decode_batch(&from_hex(batch)).unwrap());
        let shown = format!("{:?}", given[0].result);
        assert_eq!(to_hex(&encode_command_answers(&given).unwrap()), answers, "{shown}");
        assert_eq!(cluster.digest().to_string(), digest, "{shown}");
        assert_eq!(decode_command_answers(&from_hex(answers)).unwrap(), given);
    }
}

#[test]
fn unplaced_reasons_are_stored_as_by_release_0_1() {
    let (current, stored) = ("which is stored on host h1", "which lies on host h1");
    let refusals = vec![(name("h2"), format!("does not have volume data, {current}"))];
    let contains = |bytes: &[u8], text: &str| bytes.windows(text.len()).any(|part| part == text.as_bytes());
    let mut vm = berth_model::vm::Vm::clone(&cluster_with_all_objects().vms[&vm_uid(1)]);
    vm.unplaced = Some(Unplaced { since: NOW, hosts: 1, refusals: refusals.clone() });
    let bytes = StoredObject::Vm(Box::new(vm.clone())).encode();
    assert!(contains(&bytes, stored) && !contains(&bytes, current));
    let StoredObject::Vm(decoded) = decode_body(ObjectKind::Vm, &bytes).unwrap() else { panic!("not a VM") };
    assert_eq!(*decoded, vm);
    let body = Body::NoteUnplaced { vm: vm_uid(1), checked_host_count: 1, refusals };
    let command = Command { request: None, actor: every_actor()[0].clone(), body };
    let bytes = encode_batch(&Batch { proposed_at: NOW, commands: vec![command] }).unwrap();
    assert!(contains(&bytes, stored) && !contains(&bytes, current));
}

#[test]
fn snapshot_v2_golden_bytes() {
    let cluster = cluster_with_v2_fields();
    let written = split_records(&encode_snapshot(&cluster).unwrap());
    assert_golden("v2-snapshot.hex", GOLDEN_SNAPSHOT, &written);
    let kinds: std::collections::BTreeSet<_> = written.into_iter().map(|(label, _)| label).collect();
    assert_eq!(kinds.len(), 20, "every kind of record is in it but the sealed block: {kinds:?}");
    let stored: Vec<u8> = parse_golden(GOLDEN_SNAPSHOT).flat_map(|(_, bytes)| bytes).collect();
    assert!(decode_snapshot(&stored).unwrap() == cluster);
}

#[test]
fn history_block_golden_bytes() {
    let stored: Vec<u8> = parse_golden(GOLDEN_HISTORY_BLOCK).flat_map(|(_, bytes)| bytes).collect();
    let read = decode_snapshot(&stored).unwrap();
    let mut expected_state = cluster_with_v2_fields();
    let (listed, _) = history::list_changes(&read, &history::Query::default(), 10).unwrap();
    let (expected, _) = history::list_changes(&expected_state, &history::Query::default(), 10).unwrap();
    assert_eq!((listed.len(), &listed), (10, &expected));
    // The compressor may change, but the compressed data must stay readable.
    expected_state.history.seal_block();
    let again = decode_snapshot(&encode_snapshot(&expected_state).unwrap()).unwrap();
    assert_eq!(history::list_changes(&again, &history::Query::default(), 10).unwrap().0, expected);
    assert_eq!(again.history.uncompressed_bytes(), read.history.uncompressed_bytes());
}

#[test]
fn digest_golden_bytes() {
    assert_eq!(cluster_with_all_objects().digest().to_string(), GOLDEN_DIGEST.trim());
}

#[test]
fn unknown_record_kind_or_version_is_an_error() {
    let batch = encode_batch(&every_batch()[0]).unwrap();
    assert!(matches!(decode_command_answers(&batch), Err(RecordError::Frame(_))), "another kind");
    let body = &batch[HEADER_BYTES..];
    let newer = berth_frame::encode(kind::BATCH, 3, body).unwrap();
    assert!(matches!(decode_batch(&newer), Err(RecordError::Frame(_))), "a newer version");

    let records: Vec<_> = parse_golden(GOLDEN_SNAPSHOT).map(|(_, bytes)| bytes).collect();
    let with = |at: usize, record: Vec<u8>| {
        let mut records = records.clone();
        records[at] = record;
        decode_snapshot(&records.concat())
    };
    let unknown = berth_frame::encode(0x02f0, 1, b"").unwrap();
    let newer = berth_frame::encode(0x0202, 2, b"").unwrap();
    let old_head = berth_frame::encode(kind::SNAPSHOT_HEAD, 1, b"").unwrap();
    assert!(matches!(with(0, old_head), Err(RecordError::UnknownRecord { kind: kind::SNAPSHOT_HEAD, version: 1 })));
    assert!(matches!(with(1, unknown), Err(RecordError::UnknownRecord { kind: 0x02f0, version: 1 })));
    assert!(matches!(with(1, newer), Err(RecordError::UnknownRecord { kind: 0x0202, version: 2 })));
    let headless = records[1..].concat();
    assert!(matches!(decode_snapshot(&headless), Err(RecordError::UnknownRecord { .. })));
}

#[test]
fn incomplete_snapshot_is_an_error() {
    let records: Vec<_> = parse_golden(GOLDEN_SNAPSHOT).map(|(_, bytes)| bytes).collect();
    for lost in 1..records.len() {
        let mut kept = records.clone();
        kept.remove(lost);
        assert!(matches!(decode_snapshot(&kept.concat()), Err(RecordError::Incomplete(_))), "record {lost}");
    }
    let mut more = records.concat();
    more.extend_from_slice(&records[1]);
    assert!(matches!(decode_snapshot(&more), Err(RecordError::Incomplete(_))));
    assert!(decode_snapshot(b"").is_err());
}

#[test]
fn unknown_variant_is_an_error() {
    let batch = encode_batch(&Batch { proposed_at: NOW, commands: Vec::new() }).unwrap();
    let mut body = batch[HEADER_BYTES..].to_vec();
    // One command without a request, with role 3, which does not exist.
    *body.last_mut().unwrap() = 1;
    body.extend([0, 3]);
    let unknown = berth_frame::encode(kind::BATCH, 1, &body).unwrap();
    assert!(matches!(decode_batch(&unknown), Err(RecordError::Frame(_))));
}

proptest! {
    #[test]
    fn flipped_bit_is_an_error(record_index in any::<prop::sample::Index>(), at in any::<prop::sample::Index>()) {
        let records: Vec<_> = parse_golden(GOLDEN_BATCHES).chain(parse_golden(GOLDEN_ANSWERS)).map(|(_, bytes)| bytes).collect();
        let flipped = |mut bytes: Vec<u8>| {
            let bit = at.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        };
        let record = flipped(records[record_index.index(records.len())].clone());
        prop_assert!(decode_batch(&record).is_err() && decode_command_answers(&record).is_err());
        for stored in [GOLDEN_SNAPSHOT, GOLDEN_HISTORY_BLOCK] {
            let snapshot = flipped(parse_golden(stored).flat_map(|(_, bytes)| bytes).collect());
            prop_assert!(decode_snapshot(&snapshot).is_err());
        }
    }

    #[test]
    fn truncated_record_is_an_error(record in any::<prop::sample::Index>(), at in any::<prop::sample::Index>()) {
        let records: Vec<_> = parse_golden(GOLDEN_BATCHES).map(|(_, bytes)| bytes).collect();
        let record = &records[record.index(records.len())];
        prop_assert!(decode_batch(&record[..at.index(record.len())]).is_err());
        let snapshot: Vec<u8> = parse_golden(GOLDEN_SNAPSHOT).flat_map(|(_, bytes)| bytes).collect();
        prop_assert!(decode_snapshot(&snapshot[..at.index(snapshot.len())]).is_err());
    }

    #[test]
    fn decoding_random_bodies_never_panics(body in prop::collection::vec(any::<u8>(), 0..200)) {
        let framed = |kind| berth_frame::encode(kind, 1, &body).unwrap();
        let _ = decode_batch(&framed(kind::BATCH));
        let _ = decode_command_answers(&framed(kind::ANSWERS));
        let head = parse_golden(GOLDEN_SNAPSHOT).next().unwrap().1;
        for kind in 0x0202..=0x0224 {
            let _ = decode_snapshot(&[head.clone(), framed(kind)].concat());
        }
    }
}

#[test]
fn decoded_snapshot_shares_no_objects() {
    let cluster = cluster_with_all_objects();
    let restored = decode_snapshot(&encode_snapshot(&cluster).unwrap()).unwrap();
    let (original, again) = (&cluster.vms[&vm_uid(1)], &restored.vms[&vm_uid(1)]);
    assert!(original == again && !Arc::ptr_eq(original, again));
}
