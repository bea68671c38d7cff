//! Tells the daemon which NICs need a tap device.

use std::collections::BTreeSet;

use berth_model::VmUid;

use super::{Agent, Output};
use crate::expected_nics::{ExpectedNic, NicChanges};
use crate::ledger::LedgerEntry;

/// What the daemon has not been told about taps yet.
#[derive(Clone, Debug, Default)]
pub(super) enum TapChanges {
    /// It knows no NICs, because it has just started.
    #[default]
    All,
    /// Taps must be created or removed. The NICs of these VMs may have changed; there may be no such VM.
    Of(BTreeSet<VmUid>),
    None,
}

impl TapChanges {
    pub(super) fn add(&mut self, vms: impl IntoIterator<Item = VmUid>) {
        match self {
            Self::All => {}
            Self::Of(existing) => existing.extend(vms),
            Self::None => *self = Self::Of(vms.into_iter().collect()),
        }
    }
}

impl Agent {
    pub(super) fn sync_taps(&mut self, outputs: &mut Vec<Output>) {
        let (is_complete, vms) = match std::mem::replace(&mut self.tap_changes, TapChanges::None) {
            TapChanges::All => {
                (true, self.ledger.entries().keys().chain(self.ledger.orphaned().keys()).copied().collect())
            }
            TapChanges::Of(vms) => (false, vms),
            TapChanges::None => return,
        };
        let vms = vms.into_iter().map(|vm| (vm, self.expected_nics(vm))).collect();
        outputs.push(Output::SyncTaps(NicChanges { is_complete, vms }));
    }

    /// The NICs of a VM that should or may be on this host.
    fn expected_nics(&self, vm: VmUid) -> Vec<ExpectedNic> {
        let desired_vm = match self.ledger.entries().get(&vm) {
            Some(LedgerEntry::Present(desired_vm)) => Some(&**desired_vm),
            Some(LedgerEntry::Absent(_)) | None => self.ledger.orphaned().get(&vm),
        };
        let nics = desired_vm.into_iter().flat_map(|desired_vm| desired_vm.placed.host_nics());
        nics.map(|(network, nic)| (network.clone(), nic)).collect()
    }
}
