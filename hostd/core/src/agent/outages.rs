//! What the agent does about a lost pool, and about a leader that it has not found.

use berth_model::session::Invitation;
use berth_model::{Uid, VmUid};

use super::Agent;
use crate::clock::Now;
use crate::session::Effect;

impl Agent {
    /// The VMs with a disk in a pool that this host cannot use.
    pub fn vms_without_pool(&self) -> Vec<VmUid> {
        self.progress.iter().filter(|(_, progress)| progress.lost_pool.is_some()).map(|(vm, _)| *vm).collect()
    }

    pub(super) fn note_lost_pools(&mut self, lost: &[Uid]) {
        for (vm, storage) in &self.storage {
            let mut pools = storage.locations.values().map(|location| &location.pool);
            let lost_pool = pools.find(|pool| lost.contains(&pool.uid)).map(|pool| &pool.name);
            if self.progress.get(vm).and_then(|progress| progress.lost_pool.as_ref()) != lost_pool {
                self.progress.entry(*vm).or_default().lost_pool = lost_pool.cloned();
                self.vms_to_plan.insert(*vm, false);
            }
        }
    }

    /// What keeps this host from a session, if it is not the network.
    pub fn refusal(&self) -> Option<&str> {
        self.session.refusal.as_deref()
    }

    pub(super) fn follow_invitation(&mut self, invitation: Invitation, now: Now, effects: &mut Vec<Effect>) {
        let offered = (invitation.incarnation, invitation.term);
        let known = self.ledger.cluster().map_or(offered, |(_, incarnation, term)| (incarnation, term));
        if offered.0 > known.0 && !invitation.is_recall {
            let reason = "it knows only the controllers from before the restore; unless this is a rehearsal, run 'berth host recall'";
            self.session.refusal = Some(reason.into());
        } else if offered > known || offered == known && !self.session.is_open() {
            self.session.turn_to(invitation.address, now.boot, effects);
        }
    }
}
