//! Fuzz tests of every decoder that reads untrusted input.
//!
//! Each target processes its input as the program does, as far as an attacker can get. It must end soon, without a
//! panic, and use at most [`MOST_MEMORY`]. Accepted input must be the same after encoding and decoding again. `./x soak
//! fuzz` searches for input that violates this, for any length of time. Interesting inputs are stored in `corpus`, and
//! replayed in every test run.

mod admin;
mod agent;
mod archive;
mod description;
mod guest;
mod image;
mod join;
mod kube;
mod manifest;
mod packet;
mod raft;
mod records;
mod source;
mod test_controller;

use std::alloc::System;

use cap::Cap;

/// A decoder, or several that the same client can reach.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Name of the target and of its directory in `corpus`.
    pub name: &'static str,
    pub take: fn(&[u8]),
}

pub const TARGETS: [Target; 13] = [
    Target { name: "admin", take: admin::take },
    Target { name: "agent", take: agent::take },
    Target { name: "archive", take: archive::take },
    Target { name: "description", take: description::take },
    Target { name: "guest", take: guest::take },
    Target { name: "image", take: image::take },
    Target { name: "join", take: join::take },
    Target { name: "kube", take: kube::take },
    Target { name: "manifest", take: manifest::take },
    Target { name: "packet", take: packet::take },
    Target { name: "raft", take: raft::take },
    Target { name: "records", take: records::take },
    Target { name: "source", take: source::take },
];

/// Maximum memory of a target, in bytes. The largest record has 64 MiB, and briefly exists twice.
pub const MOST_MEMORY: usize = 256 << 20;

/// Ends the program when an input needs more memory.
#[global_allocator]
static MEMORY: Cap<System> = Cap::new(System, MOST_MEMORY);

/// Processes an input with the target of this name.
///
/// # Panics
/// If there is no such target, or the input violates a rule.
pub fn take(name: &str, bytes: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name).expect("the target is in TARGETS");
    (target.take)(bytes);
}

/// Splits an input into messages. Each one follows its length in two bytes; the last one may be shorter.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = bytes.split_first_chunk::<2>()?;
        let (message, rest) = rest.split_at(usize::from(u16::from_le_bytes(*length)).min(rest.len()));
        bytes = rest;
        Some(message)
    })
}

/// Builds records from an input. The first two bytes of each message are the kind of the record, the third is its
/// version, and the rest is its body. Checksums are valid, because an attacker would send valid ones.
fn framed(bytes: &[u8]) -> Vec<u8> {
    let record = |message: &[u8]| {
        let ([low, high, version], body) = message.split_first_chunk()?;
        berth_frame::encode(u16::from_le_bytes([*low, *high]), u16::from(*version), body).ok()
    };
    messages(bytes).filter_map(record).flatten().collect()
}
