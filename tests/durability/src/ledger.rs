//! Tests the ledger of a host, with entries for a few VMs whose epochs increase.

use std::path::Path;

use anyhow::{Context, ensure};
use berth_host::ledger::Ledger;
use berth_hostd::ledger_store::LedgerStore;
use berth_model::session::{Absent, DesiredEntry};
use berth_model::{Epoch, HostUid, Incarnation, Stamp, VmUid};

use crate::AcknowledgedWrites;
use crate::acknowledged::WriterLine;

/// Number of VMs: few, so that most records are outdated and the ledger is compacted now and then.
const VM_COUNT: u64 = 40;

fn host_uid() -> HostUid {
    "host1".parse().expect("the host UID is valid")
}

fn vm_uid(number: u64) -> VmUid {
    format!("vm{number}").parse().expect("the VM UID is valid")
}

fn epoch_of(ledger: &Ledger, number: u64) -> u64 {
    ledger.entries().get(&vm_uid(number)).map_or(0, |entry| entry.stamp().epoch.0)
}

fn print_line(word: WriterLine) {
    println!("{word}");
}

pub(crate) fn write_until_killed(dir: &Path) -> anyhow::Result<()> {
    let (mut store, mut ledger) = LedgerStore::open(dir, host_uid)?;
    print_line(WriterLine::Ready);
    let mut epoch = (0..VM_COUNT).map(|number| epoch_of(&ledger, number)).max().unwrap_or_default();
    loop {
        epoch += 1;
        let number = epoch % VM_COUNT;
        let stamp = Stamp { incarnation: Incarnation(1), epoch: Epoch(epoch) };
        ledger
            .accept_desired_delta(&[DesiredEntry::Absent(Absent { vm: vm_uid(number), stamp, with_disk: true })], &[]);
        store.append(ledger.take_unsaved())?;
        print_line(WriterLine::Acknowledged { lane: number, number: epoch });
    }
}

pub(crate) fn verify(dir: &Path, acknowledged: &AcknowledgedWrites) -> anyhow::Result<()> {
    let (_store, ledger) = LedgerStore::open(dir, host_uid).context("cannot open the ledger")?;
    for (&lane, &number) in &acknowledged.lanes {
        let found = epoch_of(&ledger, lane);
        ensure!(found >= number, "VM {lane}: epoch {number} was acknowledged, but the ledger has epoch {found}");
    }
    Ok(())
}
