//! Results of `apply`: answers for callers, and changed objects for watches.

use berth_model::project::QuotaResource;
use berth_model::{HostUid, ImageUid, Name, Revision, Timestamp, Uid, VmUid, VolumeUid};

use crate::kinds::ObjectVersions;
use crate::ledger::Shortage;

/// Answer to one command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommandAnswer {
    /// Revision of the state after the command.
    pub revision: Revision,
    pub result: Result<Outcome, Rejection>,
}

/// Result of a command that was executed, with the object that it concerned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Executed, or there was nothing to do.
    Done,
    Vm(VmUid),
    Image(ImageUid),
    Host(HostUid),
    Volume(VolumeUid),
    Job(Uid),
    Migration(Uid),
}

/// Why a command was rejected; the same on every member.
///
/// Rejections of client requests are remembered in the replicated state. Below cluster version 3, the texts in their fields,
/// such as `reason`, are part of its digest, and members diverge during an upgrade unless they store the same. So to
/// reword a text that release 0.1 or 0.2 contains, put the new wording into `record/wording_v1.txt`. Later texts may
/// change freely, and so may the messages here, which are not stored.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Rejection {
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
    #[error(
        "the command {command} requires cluster version {required_version}, but the cluster has version {current_version}"
    )]
    NeedsClusterVersion { command: String, required_version: u32, current_version: u32 },
    #[error("{kind} {name:?} already exists")]
    NameTaken {
        /// Kind of object, such as `VM`.
        kind: String,
        name: String,
    },
    #[error("there is no {kind} {name:?}")]
    NotFound {
        kind: String,
        /// Name or UID of the object.
        name: String,
    },
    #[error("{kind} {name:?} has changed: expected revision {expected}, but it has revision {actual}")]
    RevisionMismatch {
        kind: String,
        name: String,
        /// Revision that the client expects.
        expected: Revision,
        actual: Revision,
    },
    #[error("VM {name:?} is being deleted")]
    VmBeingDeleted { name: String },
    #[error("VM {name:?} cannot be restarted: it is halted")]
    VmHalted { name: String },
    #[error("image {name:?} is used by VM {vm:?}")]
    ImageInUse {
        name: Name,
        /// Name of the first VM that uses it.
        vm: String,
    },
    #[error("request ID {id} was already used for a different request")]
    RequestReused { id: String },
    #[error("request ID {id} is too old: only IDs created after {horizon} are accepted")]
    RequestExpired {
        id: String,
        /// IDs created at this time or earlier may be repetitions.
        horizon: Timestamp,
    },
    #[error("request ID {id} was created {ahead_seconds} s in the future")]
    RequestFromFuture { id: String, ahead_seconds: u64 },
    /// The planner used an older state, or its resources do not match the spec.
    #[error("the planned placement is outdated: the VM has changed, or the plan does not match its spec")]
    PlanOutdated,
    #[error("the host cannot provide the resources: {0}")]
    DoesNotFit(Shortage),
    /// This host prevents the placement. It is not always the chosen host: another one may still run the VM.
    #[error("the VM cannot be placed because of host {name:?}: {reason}")]
    PlacementBlockedByHost {
        name: String,
        /// Such as `it is cordoned`.
        reason: String,
    },
    #[error("the name {name:?} belongs to host {owner}")]
    HostNameTaken { name: Name, owner: HostUid },
    #[error("{kind} {name:?} would have {count} labels, at most {max} are allowed")]
    TooManyLabels { kind: String, name: String, count: u64, max: u64 },
    #[error("host {host:?} reports no orphan {vm}")]
    OrphanNotFound { host: String, vm: VmUid },
    #[error("host {host:?} does not know the resources of orphan {vm}, so it cannot be adopted")]
    OrphanResourcesUnknown { host: String, vm: VmUid },
    #[error("orphan {vm} belongs to the existing VM {name:?}")]
    OrphanVmExists { vm: VmUid, name: String },
    /// The change would need other resources than those that were booked when the VM was placed.
    #[error(
        "VM {name:?} is placed on a host: its rules, run strategy and grace period can still be changed, and its CPUs and memory unless it uses the template high"
    )]
    NotChangeableWhilePlaced { name: String },
    #[error("host {name:?} is {liveness}: a host that still sends heartbeats cannot be confirmed dead or removed")]
    HostAlive { name: String, liveness: String },
    #[error("host {name:?} cannot be removed: {reason}")]
    HostInUse { name: String, reason: String },
    #[error("{kind} {name:?} is built in and cannot be changed or deleted")]
    BuiltIn { kind: String, name: String },
    #[error("{name:?} would have {count} {items}, at most {max} are allowed")]
    LimitExceeded {
        name: String,
        /// What there is too much of, such as `taints`.
        items: String,
        count: u64,
        max: u64,
    },
    #[error("VM {name:?} cannot be {action}: {reason}")]
    InvalidVmState {
        name: String,
        /// What cannot be done, such as `paused`.
        action: String,
        /// Such as `it does not run`.
        reason: String,
    },
    #[error("subnet {subnet} cannot be used for a network: {reason}")]
    SubnetRefused { subnet: String, reason: String },
    /// All subnets for automatic assignment are in use.
    #[error("no free subnet is left in {pool}")]
    NoSubnetLeft {
        /// Range from which subnets are assigned.
        pool: String,
    },
    #[error("network {name:?} has no free address left in {subnet}")]
    NetworkFull { name: Name, subnet: String },
    #[error("MAC address {mac} is already used by {used_by} in network {network:?}")]
    MacTaken {
        network: Name,
        mac: String,
        /// Owner, such as `VM "web-1"`.
        used_by: String,
    },
    #[error("network {name:?} is used by VM {vm:?}")]
    NetworkInUse {
        name: Name,
        /// Name of one VM with a NIC in it.
        vm: String,
    },
    #[error("volume {name:?} can be attached only once, and is already used by {used_by}")]
    VolumeInUse {
        name: String,
        /// Name of the VM that has it.
        used_by: String,
    },
    #[error("volume {name:?} cannot be {action}: {reason}")]
    VolumeOperationRejected {
        name: String,
        /// What cannot be done, such as `deleted`.
        action: String,
        reason: String,
    },
    #[error("there is no project {name:?}")]
    ProjectNotFound { name: Name },
    #[error("project {name:?} is not empty: {contents}")]
    ProjectInUse {
        name: Name,
        /// Such as `vms: 3, volumes: 1`.
        contents: String,
    },
    #[error(
        "project {project:?} has a quota of {} for {quantity}; it uses {}, and this takes {} more",
        quantity.format_amount(*quota),
        quantity.format_amount(*used),
        quantity.format_amount(*additional)
    )]
    QuotaExceeded {
        project: Name,
        quantity: QuotaResource,
        quota: u64,
        /// Amount in use before the request.
        used: u64,
        /// Amount that the request would add.
        additional: u64,
    },
    #[error("{actor} is not allowed to do this: it requires the right {right} {}", scope_text(project.as_ref()))]
    PermissionDenied {
        /// Such as `operator/ada`.
        actor: String,
        right: String,
        /// Project in which the right is missing; none: the whole cluster.
        project: Option<Name>,
    },
    /// Only controllers send this command, or the host that it is about.
    #[error(
        "{actor} is not allowed to do this: it requires the certificate of a controller, or of the host that it is about"
    )]
    InternalCommand {
        /// Such as `operator/ada`.
        actor: String,
    },
    /// The first account must belong to the caller and have every right, or the caller would be locked out.
    #[error(
        "the first account must be your own, {name:?}, with the role cluster-admin: as soon as there is an account, a certificate without one permits nothing"
    )]
    FirstAccountNotAdmin { name: String },
    /// No account would have every right any more.
    #[error("{name:?} is the last administrator of the cluster and must keep its access")]
    LastAdmin { name: String },
    #[error("the token was rejected: {reason}")]
    TokenRefused { reason: String },
    /// The certificate authority or the sealing key cannot be changed now.
    #[error("the certificate authority or the sealing key was not changed: {reason}")]
    AuthorityUnchanged { reason: String },
    /// The data was sealed with a key that was replaced between admission and `apply`.
    #[error("the data was encrypted with a sealing key that has just been replaced")]
    SealedWithOldKey,
    #[error("role {name:?} is still granted to account {account:?}")]
    RoleInUse {
        name: Name,
        /// Name of the first account that has it.
        account: Name,
    },
    /// A pool, a class or a host does not permit what was requested.
    #[error("{reason}")]
    StorageRefused { reason: String },
    #[error("job {job} ({description}) must end first")]
    JobRunning { job: Uid, description: String },
    /// A setting of a network or of a network object conflicts with other objects.
    #[error("{field}: {reason}")]
    NetworkRefused { field: String, reason: String },
    #[error("VM {name:?} is being migrated: migration {migration} must end first")]
    VmMigrating { name: String, migration: Uid },
    #[error("VM {name:?} cannot be migrated: {reason}")]
    MigrationRefused { name: String, reason: String },
    #[error("migration {migration} cannot be cancelled: VM {vm:?} has already been handed to the target")]
    MigrationSwitched { migration: Uid, vm: String },
    #[error("{reason}")]
    FailoverRefused { reason: String },
    #[error("{reason}")]
    GuestClusterRefused { reason: String },
    #[error("{reason}")]
    UpdateRefused { reason: String },
    #[error("{reason}")]
    CephRefused { reason: String },
    #[error("{reason}")]
    SettingRefused { reason: String },
}

fn scope_text(project: Option<&Name>) -> String {
    project.map_or_else(|| "for the whole cluster".to_owned(), |project| format!("in project {project:?}"))
}

/// A changed object and its revision.
#[derive(Clone, PartialEq, Debug)]
pub struct Change {
    /// Each change has a revision of its own.
    pub revision: Revision,
    pub object: ObjectVersions,
}
