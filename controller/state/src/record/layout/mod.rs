//! Layouts of the replicated state, by topic. Golden tests fix their bytes (invariant: Stored formats are frozen).
//!
//! Never insert, remove, reorder or retype a field or a variant that a release contains. Append a variant with
//! `#[since(VERSION)]`, and add a field after a semicolon with `#[tag(NUMBER, since = VERSION)]`.

pub(crate) mod access;
pub(crate) mod answer;
pub(crate) mod backup;
pub(crate) mod catalog;
pub(crate) mod ceph;
pub(crate) mod command;
pub(crate) mod drain;
pub(crate) mod failover;
pub(crate) mod guest_cluster;
pub(crate) mod host;
pub(crate) mod kube;
pub(crate) mod login;
pub(crate) mod meta;
pub(crate) mod migration;
pub(crate) mod mobility;
pub(crate) mod network;
pub(crate) mod placement;
pub(crate) mod settings;
pub(crate) mod storage;
pub(crate) mod update;
pub(crate) mod vm;

use std::ops::Range;

/// The tags of the replicated state. Lower ones belong to the layouts that it shares with the ledger of a host.
pub(crate) enum Tags {}

impl Tags {
    pub(crate) const RANGE: Range<u32> = 1000..2000;
}
