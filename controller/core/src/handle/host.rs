//! Changes to hosts and orphans.

use std::sync::{Mutex, PoisonError};

use berth_model::access::Right;
use berth_state::Body;

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, HostTarget, OrphanTarget, UpdateHost};
use crate::error::Error;

impl Control {
    /// Changes labels, taints, groups, location and overcommit of a host.
    pub async fn update_host(
        &self,
        caller: &Caller,
        target: &HostTarget,
        request: &UpdateHost,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::HostUpdate), |view| {
            admit::update_host(view, target, request)
        })
        .await
    }

    /// Confirms that a host is dead, which evicts its VMs.
    pub async fn confirm_dead(&self, caller: &Caller, target: &HostTarget, name_again: &str) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::HostConfirmDead), |view| {
            admit::confirm_dead(view, target, name_again)
        })
        .await
    }

    /// Removes a host to which nothing is bound. Also returns what only that host had.
    pub async fn remove_host(
        &self,
        caller: &Caller,
        target: &HostTarget,
        never_returns: bool,
    ) -> Result<(Answer, Vec<String>), Error> {
        let lost = Mutex::new(Vec::new());
        let removal = self.propose_change(caller, RequiredRight::ClusterWide(Right::HostRemove), |view| {
            *lost.lock().unwrap_or_else(PoisonError::into_inner) = view.last_copies_on(admit::find_host(view, target)?);
            admit::remove_host(view, target, never_returns)
        });
        let answer = removal.await?;
        Ok((answer, lost.into_inner().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Turns an orphan on a host into a VM.
    pub async fn adopt_orphan(&self, caller: &Caller, target: &OrphanTarget) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::HostOrphans), |view| {
            let (host, vm) = admit::resolve_orphan_target(view, target)?;
            Ok(Body::AdoptOrphan { host, vm, expect: target.precondition() })
        })
        .await
    }

    /// Removes an orphan and its disk from a host.
    pub async fn remove_orphan(&self, caller: &Caller, target: &OrphanTarget) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::ClusterWide(Right::HostOrphans), |view| {
            let (host, vm) = admit::resolve_orphan_target(view, target)?;
            Ok(Body::RemoveOrphan { host, vm, expect: target.precondition() })
        })
        .await
    }
}
