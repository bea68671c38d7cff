//! Answers for interactive clients, whose size and time hardly depend on the size of the cluster (decision 23).
//!
//! Each member keeps an [`Index`] of its state. It is a cache: the same state gives the same answers, however the index got
//! there.

mod bits;
mod changes;
mod hosts;
mod outage;
mod rights;
mod summary;
mod text;
mod vms;

use std::sync::Arc;

use berth_model::Name;
use berth_model::access::Right;
use berth_state::Cluster;

pub use changes::{ChangeLog, ChangeWatch, Changes};
pub(crate) use hosts::REQUIRED_CONDITIONS;
pub use hosts::{Bookings, HostOrder, HostQuery, HostRow};
pub use outage::{FailureDomain, Outage, outage};
pub use rights::Rights;
pub use summary::{Attention, Finding, HostSummary, Summary};
pub(crate) use summary::{of_pools, of_quota};
pub use text::SearchText;
pub use vms::{PhaseCounts, VmOrder, VmQuery, VmWindow};

use crate::error::Error;
use crate::reader::Reader;

/// Which part of a sorted list is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Window {
    pub is_descending: bool,
    pub offset: usize,
    pub limit: usize,
}

/// VMs and hosts, prepared for searches. Its answers show the newest state that it has seen, which is at least that of the
/// reader.
#[derive(Debug, Default)]
pub struct Index {
    view: Arc<Cluster>,
    vms: vms::VmIndex,
    hosts: hosts::HostRows,
}

impl Index {
    /// Follows the state. The work is in proportion to what has changed.
    pub fn advance(&mut self, view: &Arc<Cluster>) {
        if Arc::ptr_eq(view, &self.view) || view.revision < self.view.revision {
            return;
        }
        self.vms.advance(&self.view, view);
        self.hosts.advance(view, &self.vms);
        self.view = Arc::clone(view);
    }

    /// The state that the last answer shows.
    pub const fn view(&self) -> &Arc<Cluster> {
        &self.view
    }

    pub fn search_vms(&mut self, reader: &Reader, query: &VmQuery) -> Result<VmWindow, Error> {
        let (view, _) = reader.authorise_list(Right::VmRead, query.project.as_ref())?;
        self.advance(view);
        Ok(self.vms.search(self.vms.readable(reader, query.project.as_ref()), query))
    }

    /// The window, and the number of all hosts that match.
    pub fn search_hosts(&mut self, reader: &Reader, query: &HostQuery) -> Result<(Vec<HostRow>, usize), Error> {
        self.advance(reader.authorise_cluster_wide(Right::HostRead)?);
        Ok(self.hosts.search(query))
    }

    /// Without a project, of all projects. It leaves out what the caller may not read.
    pub fn summary(&mut self, reader: &Reader, project: Option<&Name>) -> Result<Summary, Error> {
        self.advance(reader.authorise_any_role()?);
        Ok(summary::summarise(self, reader, project))
    }
}

#[cfg(test)]
mod tests;
