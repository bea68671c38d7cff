//! Counts how often each kind of event occurred, to show that the histories really test it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use berth_host::step::Step;
use berth_model::session::{ToController, ToHost};
use berth_state::Rejection;
use berth_state::claims::Operation;

use crate::history::Scope;
use crate::plan::FaultKind;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EventGroup {
    Fault,
    Command,
    /// Commands that apply rejected.
    Rejection,
    /// Steps started on hosts.
    Step,
    MessageToHost,
    MessageToController,
    /// Rejections by admission, by error code.
    Admission,
    /// Jobs, tasks and pools.
    Storage,
    /// Directories, and the packets of guests.
    Network,
    /// States of migrations, transfers and promises.
    Migration,
    /// Keepers, watchdogs, BMCs and fences.
    Failover,
    /// Two operations that were under way on one host at once.
    Meeting,
    /// Other events of interest.
    Other,
}

impl EventGroup {
    const fn name(self) -> &'static str {
        match self {
            Self::Fault => "fault",
            Self::Command => "command",
            Self::Rejection => "rejection",
            Self::Step => "step",
            Self::MessageToHost => "to host",
            Self::MessageToController => "to controller",
            Self::Admission => "admission",
            Self::Storage => "storage",
            Self::Network => "network",
            Self::Migration => "migration",
            Self::Failover => "failover",
            Self::Meeting => "meeting",
            Self::Other => "other",
        }
    }
}

/// Counts by group and name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EventCounts(BTreeMap<(EventGroup, &'static str), u64>);

/// Commands that must occur in a run. `NoteProposals` is not included: no history is as long as the pause before a
/// leader searches for better placements.
const EXPECTED_COMMANDS: [&str; 58] = [
    "Bootstrap",
    "CreateVm",
    "SetRun",
    "RestartVm",
    "StartVm",
    "StopVm",
    "ResetVm",
    "PauseVm",
    "ResumeVm",
    "DeleteVm",
    "CreateImage",
    "DeleteImage",
    "ReportHost",
    "SetLiveness",
    "Assign",
    "NoteUnplaced",
    "SetLabels",
    "NoteHoldings",
    "AdoptOrphan",
    "RemoveOrphan",
    "SetSpec",
    "UpdateHost",
    "ConfirmDead",
    "RemoveHost",
    "CreateInstanceType",
    "DeleteInstanceType",
    "CreatePreference",
    "DeletePreference",
    "CreateNetwork",
    "DeleteNetwork",
    "CreateVolume",
    "UpdateVolume",
    "DeleteVolume",
    "AttachDisk",
    "DetachDisk",
    "AttachNic",
    "DetachNic",
    "CreateProject",
    "UpdateProject",
    "DeleteProject",
    "CreateAccount",
    "UpdateAccount",
    "DeleteAccount",
    "CreateRole",
    "UpdateRole",
    "DeleteRole",
    "ReplaceAuthority",
    "RetireAuthority",
    "ReplaceSealingKey",
    "Reseal",
    "ForgetSealingKey",
    "EndCertificates",
    "CreateToken",
    "DeleteToken",
    "Join",
    "CreateSecret",
    "UpdateSecret",
    "DeleteSecret",
];

/// Rejections that must occur in a run. Not included: `NeedsClusterVersion`, because all simulated programs have the
/// same version; `NoSubnetLeft`, because it needs two thousand projects; `AlreadyBootstrapped`, because only leaders
/// send this command and check first whether it was done; `SealedBefore`, because it needs a controller that lags
/// behind by the whole replacement of a key.
const EXPECTED_REJECTIONS: [&str; 40] = [
    "AuthorityStays",
    "TokenRefused",
    "NotBootstrapped",
    "NameTaken",
    "NotFound",
    "Changed",
    "Deleting",
    "Halted",
    "ImageInUse",
    "RequestReused",
    "RequestExpired",
    "RequestFromFuture",
    "PlanOutdated",
    "DoesNotFit",
    "HostNotTaking",
    "HostNameTaken",
    "TooManyLabels",
    "NoOrphan",
    "NothingHeld",
    "OrphanIsVm",
    "Placed",
    "HostHeardOf",
    "HostInUse",
    "BuiltIn",
    "TooMany",
    "NotNow",
    "SubnetRefused",
    "NetworkFull",
    "MacTaken",
    "NetworkInUse",
    "VolumeHeld",
    "Volume",
    "NoProject",
    "ProjectInUse",
    "QuotaExceeded",
    "Denied",
    "NotForAsking",
    "FirstAccount",
    "LastAdmin",
    "RoleInUse",
];

const EXPECTED_STEPS: [&str; 13] = [
    "prepare",
    "start",
    "shutdown",
    "force-off",
    "repin",
    "read-back",
    "plug",
    "unplug",
    "adjust",
    "pause",
    "resume",
    "reset",
    "remove",
];
const EXPECTED_MESSAGES_TO_HOST: [&str; 8] =
    ["Redirect", "Refuse", "Welcome", "DesiredSet", "DesiredDelta", "HeartbeatAck", "ReportAck", "Controllers"];
const EXPECTED_MESSAGES_TO_CONTROLLER: [&str; 3] = ["Hello", "Heartbeat", "Report"];

/// These and the following must occur with [`Scope::Everything`].
const EXPECTED_JOB_AND_POLICY_COMMANDS: [&str; 16] = [
    "CreatePool",
    "NotePools",
    "NotePoolImages",
    "MoveVolume",
    "MoveVm",
    "CreateSnapshot",
    "RestoreSnapshot",
    "DeleteSnapshot",
    "CancelJob",
    "FinishJob",
    "NoteDamage",
    "AdoptDisks",
    "CreateNetworkObject",
    "UpdateNetworkObject",
    "DeleteNetworkObject",
    "ObserveNetworkObject",
];
const EXPECTED_STORAGE_EVENTS: [&str; 27] = [
    "backup written",
    "backup restored",
    "snapshot written",
    "snapshot restored",
    "VM cloned",
    "VM moved",
    "volume copied",
    "volume moved",
    "job failed",
    "live copy",
    "live move",
    "layer sealed",
    "layer merged",
    "revert to layer",
    "snapshots carried",
    "read from other host",
    "shared disk opened",
    "image stored in pool",
    "task waits for VM",
    "copy interrupted",
    "result found on disk",
    "result repeated",
    "removal failed",
    "call lost",
    "answer of host lost",
    "share unmounted",
    "pool unavailable",
];
const EXPECTED_NETWORK_EVENTS: [&str; 6] = [
    "whole directory",
    "directory changed",
    "directory removed",
    "packet held back",
    "packet under policy",
    "packet without policy",
];
/// These and the following must occur with [`Scope::Everything`] and [`Scope::Migrations`].
const EXPECTED_MOBILITY_COMMANDS: [&str; 15] = [
    "MigrateVm",
    "BookMigration",
    "NoteMigrationWaiting",
    "AbortMigration",
    "SetClusterMobility",
    "SetVmMobility",
    "StartDrain",
    "CancelDrain",
    "EvictVm",
    "ReviewDrain",
    "EvacuateVm",
    "MoveDrainedVm",
    "CreateDisruptionBudget",
    "UpdateDisruptionBudget",
    "DeleteDisruptionBudget",
];
const EXPECTED_MIGRATION_STEPS: [&str; 8] = [
    "migration-prepare",
    "migration-finish",
    "migration-discard",
    "migration-send",
    "migration-pause",
    "migration-stay",
    "migration-release",
    "migration-ask",
];
const EXPECTED_MIGRATION_EVENTS: [&str; 14] = [
    "Switched",
    "Done",
    "Aborting",
    "Aborted",
    "switch undone",
    "target given up",
    "guest sent",
    "guest arrived",
    "transfer failed",
    "link silent",
    "promise given",
    "promise refused",
    "request lost",
    "drain given up",
];
/// These and the following must occur with [`Scope::Failover`].
const EXPECTED_FAILOVER_COMMANDS: [&str; 13] = [
    "SetHold",
    "BeginShutdown",
    "NotePowerOff",
    "EndShutdown",
    "ConfigureFailover",
    "SuspendFailover",
    "EndSuspension",
    "SetBmc",
    "NoteBmc",
    "UpdateGuard",
    "NoteFenceDelay",
    "FenceHost",
    "CompleteFence",
];
const EXPECTED_FAILOVER_EVENTS: [&str; 17] = [
    "host turned away",
    "host reinstalled",
    "VM given up",
    "host switched on",
    "fenced by lease",
    "fenced by BMC",
    "fence cancelled",
    "migration fenced",
    "VM evicted",
    "VM killed",
    "failover in time",
    "revocation read",
    "watchdog fed late",
    "watchdog disarmed",
    "host reset",
    "host switched off",
    "power-off ignored",
];

const EXPECTED_SITE_EVENTS: [&str; 9] = [
    "message received",
    "message repeated",
    "connections handed over",
    "dry run tried",
    "forecast of failover tried",
    "Ceph consents",
    "Ceph objects",
    "guest cluster ready",
    "guest cluster upgraded",
];

/// The name of each pair of operations of which at least one takes time, the stronger first.
pub(crate) static MEETINGS: LazyLock<BTreeMap<(Operation, Operation), String>> = LazyLock::new(|| {
    let pairs = Operation::ALL.into_iter().flat_map(|first| Operation::ALL.map(|second| (first, second)));
    let can_meet = |(first, second): &(Operation, Operation)| first < second && (first.lasts() || second.lasts());
    pairs.filter(can_meet).map(|pair| (pair, format!("{} + {}", pair.0.name(), pair.1.name()))).collect()
});

impl EventCounts {
    pub(crate) fn count_event(&mut self, group: EventGroup, name: &'static str) {
        *self.0.entry((group, name)).or_default() += 1;
    }

    /// How often this event occurred.
    pub fn get(&self, group: EventGroup, name: &'static str) -> u64 {
        self.0.get(&(group, name)).copied().unwrap_or(0)
    }

    /// Total number of events of this group.
    pub fn sum(&self, group: EventGroup) -> u64 {
        self.0.iter().filter(|((other_group, _), _)| *other_group == group).map(|(_, count)| count).sum()
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (key, count) in &other.0 {
            *self.0.entry(*key).or_default() += count;
        }
    }

    /// Expected events that never occurred.
    pub fn missing(&self, scope: Scope) -> Vec<String> {
        let expected = Self::expected(scope).filter(|(group, name)| self.get(*group, name) == 0);
        expected.map(|(group, name)| format!("{} {name}", group.name())).collect()
    }

    fn expected(scope: Scope) -> impl Iterator<Item = (EventGroup, &'static str)> {
        let of = |group: EventGroup, names: &'static [&'static str]| names.iter().map(move |name| (group, *name));
        let beyond_vms = of(EventGroup::Command, &EXPECTED_JOB_AND_POLICY_COMMANDS)
            .chain(of(EventGroup::Storage, &EXPECTED_STORAGE_EVENTS))
            .chain(of(EventGroup::Network, &EXPECTED_NETWORK_EVENTS));
        let of_migrations = of(EventGroup::Command, &EXPECTED_MOBILITY_COMMANDS)
            .chain(of(EventGroup::Step, &EXPECTED_MIGRATION_STEPS))
            .chain(of(EventGroup::Migration, &EXPECTED_MIGRATION_EVENTS))
            .chain([(EventGroup::Fault, FaultKind::PeerLinkCut.name())]);
        let of_failover = of(EventGroup::Command, &EXPECTED_FAILOVER_COMMANDS)
            .chain(of(EventGroup::Failover, &EXPECTED_FAILOVER_EVENTS))
            .chain(FaultKind::OF_FAILOVER.map(|(kind, _)| (EventGroup::Fault, kind.name())));
        let meetings = MEETINGS.values().map(|name| (EventGroup::Meeting, name.as_str()));
        let of_site = meetings.chain(of(EventGroup::Other, &EXPECTED_SITE_EVENTS));
        FaultKind::ALL
            .into_iter()
            .map(|(kind, _)| (EventGroup::Fault, kind.name()))
            .chain(of(EventGroup::Command, &EXPECTED_COMMANDS))
            .chain(of(EventGroup::Rejection, &EXPECTED_REJECTIONS))
            .chain(of(EventGroup::Step, &EXPECTED_STEPS))
            .chain(of(EventGroup::MessageToHost, &EXPECTED_MESSAGES_TO_HOST))
            .chain(of(EventGroup::MessageToController, &EXPECTED_MESSAGES_TO_CONTROLLER))
            .chain(beyond_vms.filter(move |_| scope == Scope::Everything))
            .filter(move |_| scope != Scope::Migrations)
            .chain(of_migrations.filter(move |_| scope != Scope::Vms))
            .filter(move |_| scope != Scope::Failover)
            .chain(of_failover.filter(move |_| scope == Scope::Failover))
            .filter(move |_| scope != Scope::Site)
            .chain(of_site.filter(move |_| scope == Scope::Site))
    }
}

impl fmt::Display for EventCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut all: BTreeMap<EventGroup, Vec<(&str, u64)>> = BTreeMap::new();
        for (group, name) in Self::expected(Scope::Everything) {
            if self.get(group, name) == 0 {
                all.entry(group).or_default().push((name, 0));
            }
        }
        for ((group, name), count) in &self.0 {
            all.entry(*group).or_default().push((name, *count));
        }
        for (group, counts) in all {
            for (number, (name, count)) in counts.iter().enumerate() {
                let title = if number == 0 { group.name() } else { "" };
                writeln!(f, "  {title:<14}{name:<22}{count:>12}")?;
            }
        }
        Ok(())
    }
}

pub(crate) const fn rejection_name(rejection: &Rejection) -> &'static str {
    match rejection {
        Rejection::AlreadyBootstrapped => "AlreadyBootstrapped",
        Rejection::NotBootstrapped => "NotBootstrapped",
        Rejection::NeedsClusterVersion { .. } => "NeedsClusterVersion",
        Rejection::NameTaken { .. } => "NameTaken",
        Rejection::NotFound { .. } => "NotFound",
        Rejection::RevisionMismatch { .. } => "Changed",
        Rejection::VmBeingDeleted { .. } => "Deleting",
        Rejection::VmHalted { .. } => "Halted",
        Rejection::ImageInUse { .. } => "ImageInUse",
        Rejection::RequestReused { .. } => "RequestReused",
        Rejection::RequestExpired { .. } => "RequestExpired",
        Rejection::RequestFromFuture { .. } => "RequestFromFuture",
        Rejection::PlanOutdated => "PlanOutdated",
        Rejection::DoesNotFit(_) => "DoesNotFit",
        Rejection::PlacementBlockedByHost { .. } => "HostNotTaking",
        Rejection::HostNameTaken { .. } => "HostNameTaken",
        Rejection::TooManyLabels { .. } => "TooManyLabels",
        Rejection::OrphanNotFound { .. } => "NoOrphan",
        Rejection::OrphanResourcesUnknown { .. } => "NothingHeld",
        Rejection::OrphanVmExists { .. } => "OrphanIsVm",
        Rejection::NotChangeableWhilePlaced { .. } => "Placed",
        Rejection::HostAlive { .. } => "HostHeardOf",
        Rejection::HostInUse { .. } => "HostInUse",
        Rejection::BuiltIn { .. } => "BuiltIn",
        Rejection::LimitExceeded { .. } => "TooMany",
        Rejection::InvalidVmState { .. } => "NotNow",
        Rejection::SubnetRefused { .. } => "SubnetRefused",
        Rejection::NoSubnetLeft { .. } => "NoSubnetLeft",
        Rejection::NetworkFull { .. } => "NetworkFull",
        Rejection::MacTaken { .. } => "MacTaken",
        Rejection::NetworkInUse { .. } => "NetworkInUse",
        Rejection::VolumeInUse { .. } => "VolumeHeld",
        Rejection::VolumeOperationRejected { .. } => "Volume",
        Rejection::ProjectNotFound { .. } => "NoProject",
        Rejection::ProjectInUse { .. } => "ProjectInUse",
        Rejection::QuotaExceeded { .. } => "QuotaExceeded",
        Rejection::PermissionDenied { .. } => "Denied",
        Rejection::InternalCommand { .. } => "NotForAsking",
        Rejection::FirstAccountNotAdmin { .. } => "FirstAccount",
        Rejection::LastAdmin { .. } => "LastAdmin",
        Rejection::RoleInUse { .. } => "RoleInUse",
        Rejection::TokenRefused { .. } => "TokenRefused",
        Rejection::AuthorityUnchanged { .. } => "AuthorityStays",
        Rejection::SealedWithOldKey => "SealedBefore",
        Rejection::NetworkRefused { .. } => "NetworkRefused",
        Rejection::StorageRefused { .. } => "StorageRefused",
        Rejection::JobRunning { .. } => "JobRunning",
        Rejection::VmMigrating { .. } => "VmMigrating",
        Rejection::MigrationRefused { .. } => "MigrationRefused",
        Rejection::MigrationSwitched { .. } => "MigrationSwitched",
        Rejection::FailoverRefused { .. } => "FailoverRefused",
        Rejection::CephRefused { .. } => "CephRefused",
        Rejection::SettingRefused { .. } => "SettingRefused",
        Rejection::GuestClusterRefused { .. } => "GuestClusterRefused",
        Rejection::UpdateRefused { .. } => "UpdateRefused",
    }
}

pub(crate) const fn step_name(step: &Step) -> &'static str {
    step.name()
}

pub(crate) const fn to_host_message_name(message: &ToHost) -> &'static str {
    match message {
        ToHost::Redirect { .. } => "Redirect",
        ToHost::Refuse { .. } => "Refuse",
        ToHost::Welcome(_) => "Welcome",
        ToHost::DesiredSet { .. } => "DesiredSet",
        ToHost::DesiredDelta { .. } => "DesiredDelta",
        ToHost::HeartbeatAck { .. } => "HeartbeatAck",
        ToHost::ReportAck { .. } => "ReportAck",
        ToHost::Controllers { .. } => "Controllers",
        ToHost::Trust(_) => "Trust",
        ToHost::Keeper(_) => "Keeper",
        ToHost::Proof { .. } => "Proof",
    }
}

pub(crate) const fn to_controller_message_name(message: &ToController) -> &'static str {
    match message {
        ToController::Hello(_) => "Hello",
        ToController::Heartbeat { .. } => "Heartbeat",
        ToController::Report(_) => "Report",
    }
}
