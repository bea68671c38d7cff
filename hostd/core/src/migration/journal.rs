//! What a host stores about a migration.
//!
//! It is a record of its own, because it must outlive the VM's entry: after a restore, the cluster may know neither the
//! migration nor that the VM is here, while a paused copy of the guest exists.

use berth_model::mobility::{
    MigrationFigures, MigrationOrder, MigrationPeer, MigrationReport, MigrationRole, MigrationStage, MigrationState,
};
use berth_model::session::DesiredVm;
use berth_model::{Stamp, Timestamp, Uid, VmUid};

/// How far this host has come. It never returns to an earlier stage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Source: it waits for the target, and completes earlier changes of the VM.
    Settling,
    /// Source: it may still give up by itself.
    Sending,
    /// Source: the guest is paused, and may have continued on the target.
    Sent,
    /// Source: the target never runs the guest, which has not continued here yet.
    Staying {
        reason: String,
    },
    Stayed {
        reason: String,
    },
    /// Target: it waits for images, and creates disks and taps.
    Preparing,
    /// Target: it accepts the transfer.
    Ready,
    /// Target: the guest may have continued here.
    Finishing,
    Arrived,
    Lost {
        reason: String,
    },
    /// Target: it has promised never to run the guest, and may still have a domain for it.
    Refusing {
        reason: String,
    },
    Refused {
        reason: String,
    },
}

impl Stage {
    /// Whether only the migration may change the VM's domain, even without an order.
    pub(crate) const fn controls_domain(&self) -> bool {
        match self {
            Self::Sending
            | Self::Sent
            | Self::Staying { .. }
            | Self::Ready
            | Self::Finishing
            | Self::Refusing { .. } => true,
            Self::Settling
            | Self::Stayed { .. }
            | Self::Preparing
            | Self::Arrived
            | Self::Lost { .. }
            | Self::Refused { .. } => false,
        }
    }

    /// What the leader is told; nothing while the outcome of a step is open.
    fn reported(&self) -> Option<MigrationStage> {
        Some(match self {
            Self::Settling | Self::Staying { .. } | Self::Preparing | Self::Finishing => return None,
            Self::Sending => MigrationStage::Sending,
            Self::Sent => MigrationStage::Sent,
            Self::Stayed { reason } => MigrationStage::Stayed { reason: reason.clone() },
            Self::Ready => MigrationStage::Ready,
            Self::Arrived => MigrationStage::Arrived,
            Self::Lost { reason } => MigrationStage::Lost { reason: reason.clone() },
            Self::Refusing { reason } | Self::Refused { reason } => MigrationStage::Refused { reason: reason.clone() },
        })
    }
}

/// What is remembered about one migration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationJournal {
    pub migration: Uid,
    pub vm: VmUid,
    /// Of the entry that brought the order.
    pub stamp: Stamp,
    pub peer: MigrationPeer,
    /// When the guest began to run.
    pub running_since: Timestamp,
    pub stage: Stage,
    /// As they were when the stage was entered.
    pub figures: MigrationFigures,
}

impl MigrationJournal {
    /// The journal for an order that this host does not know.
    pub(crate) fn begin(desired_vm: &DesiredVm, order: &MigrationOrder) -> Self {
        let stage = match order.role {
            MigrationRole::Source => Stage::Settling,
            // The host has lost its ledger since it was ready, so it cannot promise that it has not finished.
            MigrationRole::Target if order.state == MigrationState::Switched => Stage::Finishing,
            MigrationRole::Target => Stage::Preparing,
        };
        Self {
            migration: order.migration,
            vm: desired_vm.placed.vm,
            stamp: desired_vm.stamp,
            peer: order.peer.clone(),
            running_since: order.running_since,
            stage,
            figures: MigrationFigures::default(),
        }
    }

    pub(crate) fn report(&self, figures: MigrationFigures) -> Option<MigrationReport> {
        Some(MigrationReport { migration: self.migration, vm: self.vm, stage: self.stage.reported()?, figures })
    }
}
