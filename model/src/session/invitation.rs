//! The call by which a leader tells a host where it is.

use crate::{Incarnation, Term};

/// Only a hint where to connect: the session has all its checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Invitation {
    /// `address:port` of the leader.
    pub address: String,
    pub incarnation: Incarnation,
    pub term: Term,
    /// Whether an operator has asked for it. Otherwise a restored cluster, which may be a rehearsal, gets no host by it.
    pub is_recall: bool,
}
