//! Commands about failover, with the rights that they need.

use berth_model::access::Right;
use berth_model::failover::{Bmc, BmcCheck, FailoverSettings, FenceDelay, FenceProof, Protection};
use berth_model::host::OtherMachine;
use berth_model::vm::Hold;
use berth_model::{HostUid, Millis, Name, Revision, Timestamp, VmUid};

use crate::{Body, Precondition};

/// What a keeper confirms is not a command of its own: it is part of [`Body::ReportHost`].
#[derive(Clone, PartialEq, Debug)]
pub enum FailoverCommand {
    Configure {
        settings: FailoverSettings,
        /// About the object that also has the settings of migrations. It has the revision 0 until its first change.
        expect: Precondition,
    },
    /// An operator suspends failover from now on, or with no duration resumes it.
    Suspend {
        duration: Option<Millis>,
    },
    SetBmc {
        host: HostUid,
        bmc: Option<Bmc>,
        expect: Precondition,
    },
    SetWitnessLun {
        pool: Name,
        device: Option<String>,
        expect: Precondition,
    },
    SetProjectDefault {
        project: Name,
        protection: Protection,
        expect: Precondition,
    },
    /// The leader ends the suspension that lasts until this time.
    EndSuspension {
        until: Timestamp,
    },
    /// The leader brings the guard of a host up to date with the settings and its VMs.
    UpdateGuard {
        host: HostUid,
    },
    /// The leader has checked this BMC.
    NoteBmc {
        host: HostUid,
        bmc: Bmc,
        check: BmcCheck,
    },
    NoteDelay {
        host: HostUid,
        delay: FenceDelay,
    },
    /// The leader has had no sign of life from a host.
    Fence {
        host: HostUid,
    },
    /// The leader has the proof for the fence with this ID. Evicts the protected VMs.
    CompleteFence {
        host: HostUid,
        fence: Revision,
        proof: FenceProof,
    },
    /// The leader has refused a machine that claims to be this host, or no longer hears from one.
    NoteOtherMachine {
        host: HostUid,
        machine: Option<OtherMachine>,
    },
    /// The leader switches a machine off that it is to switch on again, or has done the latter.
    NoteAwaitsPower {
        host: HostUid,
        awaits_power: bool,
    },
    /// The leader has called a host without a session.
    NoteTurnedAway {
        host: HostUid,
        reason: Option<String>,
    },
    /// The leader keeps a VM down, or lets it run. Rejected unless its hold is `from`.
    SetHold {
        vm: VmUid,
        from: Option<Hold>,
        to: Option<Hold>,
    },
    /// The leader takes a VM from a host that has given it up, and has confirmed its end.
    ReleaseVm {
        vm: VmUid,
    },
    /// An operator shuts all guests down. A second request can only shorten their time.
    BeginShutdown {
        within: Millis,
        is_for_guests_only: bool,
    },
    /// An operator is about to have the machines switched off. Rejected while the guests have time left, and need it.
    NotePowerOff,
    /// The leader ends the shutdown that began at this time, or an operator any.
    EndShutdown {
        since: Option<Timestamp>,
    },
}

impl From<FailoverCommand> for Body {
    fn from(command: FailoverCommand) -> Self {
        Self::Failover(Box::new(command))
    }
}

impl FailoverCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Configure { .. } => "ConfigureFailover",
            Self::Suspend { .. } => "SuspendFailover",
            Self::SetBmc { .. } => "SetBmc",
            Self::SetWitnessLun { .. } => "SetWitnessLun",
            Self::SetProjectDefault { .. } => "SetDefaultProtection",
            Self::EndSuspension { .. } => "EndSuspension",
            Self::UpdateGuard { .. } => "UpdateGuard",
            Self::NoteBmc { .. } => "NoteBmc",
            Self::NoteDelay { .. } => "NoteFenceDelay",
            Self::Fence { .. } => "FenceHost",
            Self::CompleteFence { .. } => "CompleteFence",
            Self::NoteOtherMachine { .. } => "NoteOtherMachine",
            Self::NoteAwaitsPower { .. } => "NoteAwaitsPower",
            Self::NoteTurnedAway { .. } => "NoteTurnedAway",
            Self::SetHold { .. } => "SetHold",
            Self::ReleaseVm { .. } => "ReleaseVm",
            Self::BeginShutdown { .. } => "BeginShutdown",
            Self::NotePowerOff => "NotePowerOff",
            Self::EndShutdown { .. } => "EndShutdown",
        }
    }

    /// Rights that it needs, each in a project or in the whole cluster. None: no operator may send it.
    ///
    /// Whoever configures fencing decides when hosts count as dead. A BMC's address gets the secret.
    pub(crate) fn required_rights(&self) -> Option<Vec<(Right, Option<Name>)>> {
        Some(match self {
            Self::Configure { .. }
            | Self::BeginShutdown { .. }
            | Self::NotePowerOff
            | Self::EndShutdown { since: None } => vec![(Right::HostConfirmDead, None)],
            Self::Suspend { .. } => vec![(Right::HostUpdate, None)],
            Self::SetBmc { bmc, .. } => {
                let of_secret = bmc.as_ref().map(|bmc| (Right::SecretUse, Some(bmc.secret.project.clone())));
                [(Right::HostConfirmDead, None)].into_iter().chain(of_secret).collect()
            }
            Self::SetWitnessLun { .. } => vec![(Right::ClusterUpdate, None)],
            Self::SetProjectDefault { .. } => vec![(Right::ProjectUpdate, None)],
            Self::EndSuspension { .. }
            | Self::UpdateGuard { .. }
            | Self::NoteBmc { .. }
            | Self::NoteDelay { .. }
            | Self::NoteOtherMachine { .. }
            | Self::NoteAwaitsPower { .. }
            | Self::NoteTurnedAway { .. }
            | Self::SetHold { .. }
            | Self::ReleaseVm { .. }
            | Self::EndShutdown { since: Some(_) }
            | Self::Fence { .. }
            | Self::CompleteFence { .. } => return None,
        })
    }
}
