//! The commands of drains and budgets.

use berth_model::host::Orphan;
use berth_model::mobility::{BudgetLimit, Drain, DrainedVm};
use berth_model::placement::Selector;
use berth_model::session::Report;
use berth_model::testing::{host_uid, name};
use berth_model::{Millis, Name, VmUid};

use super::World;
use super::storage::new_object;
use crate::drains::DrainCommand;
use crate::{Body, Precondition};

/// The deadline that [`start_drain`] gives a drain.
pub const DEADLINE: Millis = Millis::seconds(600);

/// Command that drains host number `host`.
pub fn start_drain(host: u32) -> Body {
    let (uid, expect) = (new_object(&format!("drain-{host}")).uid, Precondition::default());
    DrainCommand::Start { host: host_uid(host.into()), uid, deadline: DEADLINE, expect }.into()
}

pub fn cancel_drain(host: u32) -> Body {
    DrainCommand::Cancel { host: host_uid(host.into()), expect: Precondition::default() }.into()
}

/// Command that creates a budget for all VMs of the default project.
pub fn create_budget(object_name: &str, limit: BudgetLimit) -> Body {
    let (uid, project) = (new_object(object_name).uid, Name::default_project());
    DrainCommand::CreateBudget { uid, project, name: name(object_name), vms: Selector::default(), limit }.into()
}

impl World {
    pub fn drain(&self, host: u32) -> &Drain {
        self.cluster.drain_of(host_uid(host.into())).expect("the host has a drain")
    }

    pub fn drained_vm(&self, host: u32, vm: VmUid) -> &DrainedVm {
        self.drain(host).remaining.iter().find(|entry| entry.vm == vm).expect("the drain lists the VM")
    }
}

/// A host reports this VM as its only orphan.
pub fn report_orphan_command(host: u32, vm: VmUid, running: bool) -> Body {
    let orphans = Some(vec![Orphan::new(vm, "default/lost".into(), running)]);
    super::report_host_command(host, Report { orphans, ..Report::default() })
}
