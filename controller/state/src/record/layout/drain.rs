//! Layouts of drains and disruption budgets, and of the commands about them.

use berth_model as model;
use berth_model::{HostUid, Millis, Name, Timestamp, Uid, VmUid};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::meta::{Meta, Precondition};
use super::placement::Selector;

stored_enum! {
    Evacuation = model::mobility::Evacuation { LiveMigration, PausedCopy, ColdMove, Stop, TellOwner }
    DrainState = model::mobility::DrainState { Running, Done, Expired, Cancelled }
    VmShare = model::mobility::VmShare { Count(count: u32), Percent(percent: u32) }
    BudgetLimit = model::mobility::BudgetLimit { MinAvailable(share: VmShare), MaxUnavailable(share: VmShare) }
    DrainCommand = crate::drains::DrainCommand {
        Start { host: HostUid, uid: Uid, deadline: Millis, expect: Precondition },
        Cancel { host: HostUid, expect: Precondition },
        EvictVm { vm: VmUid },
        CreateBudget { uid: Uid, project: Name, name: Name, vms: Selector, limit: BudgetLimit },
        UpdateBudget { project: Name, name: Name, vms: Selector, limit: BudgetLimit, expect: Precondition },
        DeleteBudget { project: Name, name: Name, expect: Precondition },
        Review { host: HostUid, waits: Vec<(VmUid, String)> },
        Evacuate { host: HostUid, vm: VmUid, evacuation: Evacuation, migration: Uid },
        MoveStopped { host: HostUid, vm: VmUid, job: Uid, target: Result<HostUid, String> },
    }
}

stored_struct! {
    DrainedVm = model::mobility::DrainedVm {
        vm: VmUid,
        evacuation: Option<Evacuation>,
        attempts: u32,
        cold_moves: u32,
        job: Option<Uid>,
        last_failure: Option<(Timestamp, String)>,
        is_stopped_by_drain: bool,
        waits_for: String,
    }
    Drain = model::mobility::Drain {
        meta: Meta,
        host: HostUid,
        is_partial: bool,
        deadline: Timestamp,
        state: DrainState,
        state_since: Timestamp,
        remaining: Vec<DrainedVm>,
        evacuated: u32;
        #[tag(1410, since = 3)] waits_for: String,
        #[tag(1624, since = 4)] given_up: Vec<(VmUid, String)>,
        #[tag(1625, since = 4)] has_let_go: bool,
    }
    DisruptionBudget = model::mobility::DisruptionBudget { meta: Meta, vms: Selector, limit: BudgetLimit }
}
