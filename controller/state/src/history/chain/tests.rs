//! Every manipulation of the history breaks its chain.

use std::sync::Arc;

use berth_model::Revision;

use super::*;
use crate::history::tests::{history_of_size, sample_record};
use crate::record::{decode_snapshot, encode_snapshot};
use crate::testing::World;

fn is_broken(history: &History) -> bool {
    verify_links(history, None).is_err()
}

#[test]
fn chain_covers_sealed_open_and_evicted_records() {
    let history = history_of_size(1000, 20);
    let complete = verify_links(&history, None).unwrap();
    assert_eq!(
        (complete.checked_record_count, complete.revision, complete.link),
        (1000, Revision(1000), history.head_link)
    );
    let then = verify_links(&history, Some(Revision(700))).unwrap();
    assert_eq!((then.revision, then.link), (Revision(700), history_of_size(700, 20).head_link));
    // Old records are dropped, and the chain continues from the last of them.
    let mut shorter = history.clone();
    shorter.evict_blocks(300, u64::MAX);
    assert!(shorter.len() < 1000);
    assert_eq!(verify_links(&shorter, Some(Revision(900))).unwrap().link, history_of_size(900, 20).head_link);
    assert_eq!(history.head_link.to_string().parse(), Ok(history.head_link));
}

#[test]
fn tampered_history_is_detected() {
    let history = history_of_size(600, 20);
    // Within a sealed block, changed by somebody who knows the format.
    let with_block = |change: fn(&mut Vec<crate::history::ChangeRecord>)| {
        let mut damaged = history.clone();
        let block = damaged.blocks[1].clone();
        let mut records = block.unpack().unwrap();
        change(&mut records);
        let raw: Vec<u8> = records.iter().flat_map(record::encode_history).collect();
        let packed = zstd::bulk::compress(&raw, 1).unwrap();
        damaged.blocks[1] =
            Arc::new(Block { compressed: packed, uncompressed_bytes: raw.len() as u64, ..Block::clone(&block) });
        damaged
    };
    assert!(!is_broken(&with_block(|_| {})));
    assert!(is_broken(&with_block(|records| records[7].actor.name = "eve".into())));
    assert!(is_broken(&with_block(|records| drop(records.remove(7)))));
    assert!(is_broken(&with_block(|records| records.swap(7, 8))));
    assert!(is_broken(&with_block(|records| records.insert(7, sample_record(7, 20)))));
    // Whole blocks, and the end of the history.
    let damage = |change: fn(&mut History)| {
        let mut damaged = history.clone();
        change(&mut damaged);
        is_broken(&damaged)
    };
    assert!(damage(|history| drop(history.blocks.remove(0))));
    assert!(damage(|history| history.blocks.swap(0, 1)));
    assert!(damage(|history| drop(history.unsealed_records.pop_back())));
    assert!(damage(|history| history.unsealed_records.clear()));
    // Data that describes the records.
    assert!(damage(|history| history.unsealed_records[3].0 = Revision(9)));
    assert!(damage(|history| history.blocks[0] =
        Arc::new(Block { last_revision: Revision(9), ..Block::clone(&history.blocks[0]) })));
}

#[test]
fn flipped_bit_in_open_record_is_detected() {
    let history = history_of_size(3, 4);
    for at in 0..history.unsealed_records[1].1.len() {
        let mut damaged = history.clone();
        let mut bytes = damaged.unsealed_records[1].1.to_vec();
        bytes[at] ^= 1;
        damaged.unsealed_records[1].1 = bytes.into();
        assert!(is_broken(&damaged), "byte {at}");
    }
}

#[test]
fn snapshot_and_restore_continue_the_chain() {
    let mut world = World::new();
    let before = world.cluster.history.head_link;
    assert_ne!(before, Link::default());
    let mut read = decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap();
    assert_eq!(read.history.head_link, before);
    read.history.push(&sample_record(90, 4));
    world.cluster.history.push(&sample_record(90, 4));
    assert_eq!(read.history.head_link, world.cluster.history.head_link);
    let renewed = crate::restore::start_next_incarnation(&read, world.now, 1, berth_model::Incarnation::default());
    assert_eq!(
        (renewed.history.base_link, renewed.history.head_link),
        (read.history.head_link, read.history.head_link)
    );
}
