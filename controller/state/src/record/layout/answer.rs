//! Layouts of the answers to commands.

use berth_model::host::{NodeId, ThreadId};
use berth_model::{Bytes, HostUid, ImageUid, Name, Revision, Timestamp, Uid, VmUid, VolumeUid};
use berth_stored::layout::vm::{PageSize, PciAddress};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::access::QuotaResource;
use super::meta::Actor;
use crate::record::wording::Text;

stored_enum! {
    Shortage = crate::ledger::Shortage {
        NoSuchThread(thread: ThreadId),
        ThreadTaken { thread: ThreadId, by: VmUid },
        Pages { node: NodeId, page: PageSize, wanted: u64, free: u64 },
        Ordinary { wanted: Bytes, free: Bytes },
        Shared { wanted: u64, capacity: u64 },
        NoSuchDevice(device: PciAddress),
        DeviceTaken { device: PciAddress, by: VmUid },
    }
    Outcome = crate::outcome::Outcome {
        Done, Vm(uid: VmUid), Image(uid: ImageUid), Host(uid: HostUid), Volume(uid: VolumeUid),
        #[since(2)] Job(uid: Uid),
        #[since(3)] Migration(uid: Uid),
    }
    Rejection = crate::outcome::Rejection {
        AlreadyBootstrapped,
        NotBootstrapped,
        NeedsClusterVersion { command: String, required_version: u32, current_version: u32 },
        NameTaken { kind: String, name: String },
        NotFound { kind: Text, name: String },
        RevisionMismatch { kind: String, name: String, expected: Revision, actual: Revision },
        VmBeingDeleted { name: String },
        VmHalted { name: String },
        ImageInUse { name: Name, vm: String },
        RequestReused { id: String },
        RequestExpired { id: String, horizon: Timestamp },
        RequestFromFuture { id: String, ahead_seconds: u64 },
        PlanOutdated,
        DoesNotFit(shortage: Shortage),
        PlacementBlockedByHost { name: String, reason: Text },
        HostNameTaken { name: Name, owner: HostUid },
        TooManyLabels { kind: String, name: String, count: u64, max: u64 },
        OrphanNotFound { host: String, vm: VmUid },
        OrphanResourcesUnknown { host: String, vm: VmUid },
        OrphanVmExists { vm: VmUid, name: String },
        NotChangeableWhilePlaced { name: String },
        HostAlive { name: String, liveness: String },
        HostInUse { name: String, reason: Text },
        BuiltIn { kind: String, name: String },
        LimitExceeded { name: String, items: String, count: u64, max: u64 },
        InvalidVmState { name: String, action: Text, reason: Text },
        SubnetRefused { subnet: String, reason: Text },
        NoSubnetLeft { pool: String },
        NetworkFull { name: Name, subnet: String },
        MacTaken { network: Name, mac: String, used_by: String },
        NetworkInUse { name: Name, vm: String },
        VolumeInUse { name: String, used_by: Text },
        VolumeOperationRejected { name: String, action: Text, reason: Text },
        ProjectNotFound { name: Name },
        ProjectInUse { name: Name, contents: String },
        QuotaExceeded { project: Name, quantity: QuotaResource, quota: u64, used: u64, additional: u64 },
        PermissionDenied { actor: String, right: String, project: Option<Name> },
        InternalCommand { actor: String },
        FirstAccountNotAdmin { name: String },
        LastAdmin { name: String },
        RoleInUse { name: Name, account: Name },
        TokenRefused { reason: Text },
        AuthorityUnchanged { reason: Text },
        SealedWithOldKey,
        #[since(2)] StorageRefused { reason: String },
        #[since(2)] JobRunning { job: Uid, description: String },
        #[since(2)] NetworkRefused { field: String, reason: String },
        #[since(3)] VmMigrating { name: String, migration: Uid },
        #[since(3)] MigrationRefused { name: String, reason: String },
        #[since(3)] MigrationSwitched { migration: Uid, vm: String },
        #[since(3)] FailoverRefused { reason: String },
        #[since(3)] GuestClusterRefused { reason: String },
        #[since(3)] UpdateRefused { reason: String },
        #[since(3)] CephRefused { reason: String },
        #[since(4)] SettingRefused { reason: String },
    }
}

stored_struct! {
    CommandAnswer = crate::outcome::CommandAnswer { revision: Revision, result: Result<Outcome, Rejection> }
    AnsweredRequest = crate::requests::AnsweredRequest {
        actor: Actor, body_hash: [u8; 32], answer: CommandAnswer, applied_at: Timestamp, sequence: u64,
    }
}
