//! The current members, according to confirmed changes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// The members by host number, shared by all parts of a simulation.
#[derive(Debug)]
pub(crate) struct Roster {
    last_host_number: Cell<u64>,
    members: RefCell<BTreeSet<u64>>,
    voters: RefCell<BTreeSet<u64>>,
}

impl Roster {
    /// Creates the list with the initial members.
    pub(crate) fn new(members: u64) -> Self {
        let first: BTreeSet<u64> = (1..=members).collect();
        Self { last_host_number: Cell::new(members), members: RefCell::new(first.clone()), voters: RefCell::new(first) }
    }

    /// The highest host number so far.
    pub(crate) fn last_host_number(&self) -> u64 {
        self.last_host_number.get()
    }

    /// Assigns the next host number.
    pub(crate) fn assign_host_number(&self) -> u64 {
        self.last_host_number.update(|existing| existing + 1);
        self.last_host_number.get()
    }

    /// Records a new member.
    pub(crate) fn add_member(&self, number: u64) {
        self.members.borrow_mut().insert(number);
    }

    /// Records that a member has a vote or will get one automatically.
    pub(crate) fn add_voter(&self, number: u64) {
        self.voters.borrow_mut().insert(number);
    }

    /// Records the removal of a member.
    pub(crate) fn remove_member(&self, number: u64) {
        self.members.borrow_mut().remove(&number);
        self.voters.borrow_mut().remove(&number);
    }

    pub(crate) fn is_voter(&self, number: u64) -> bool {
        self.voters.borrow().contains(&number)
    }

    pub(crate) fn is_member(&self, number: u64) -> bool {
        self.members.borrow().contains(&number)
    }

    pub(crate) fn members(&self) -> Vec<u64> {
        self.members.borrow().iter().copied().collect()
    }
}
