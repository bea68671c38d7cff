//! One sample of each outcome and rejection of release 0.1.

use super::*;

fn every_rejection() -> Vec<Rejection> {
    let text = || String::from("x");
    let node = NodeId(1);
    let shortages = [
        Shortage::NoSuchThread(ThreadId(300)),
        Shortage::ThreadTaken { thread: ThreadId(3), by: vm_uid(2) },
        Shortage::Pages { node, page: PageSize::Huge2M, wanted: 300, free: 2 },
        Shortage::Ordinary { wanted: Bytes::gib(2), free: Bytes(0) },
        Shortage::Shared { wanted: 4300, capacity: 4000 },
        Shortage::NoSuchDevice(pci_address(3)),
        Shortage::DeviceTaken { device: pci_address(3), by: vm_uid(2) },
    ];
    let mut rejections = vec![
        Rejection::AlreadyBootstrapped,
        Rejection::NotBootstrapped,
        Rejection::NeedsClusterVersion { command: text(), required_version: 2, current_version: 1 },
        Rejection::NameTaken { kind: "VM".into(), name: text() },
        Rejection::NotFound { kind: "VM".into(), name: text() },
        Rejection::RevisionMismatch { kind: "VM".into(), name: text(), expected: Revision(1), actual: Revision(2) },
        Rejection::VmBeingDeleted { name: text() },
        Rejection::VmHalted { name: text() },
        Rejection::ImageInUse { name: name("tiny"), vm: text() },
        Rejection::RequestReused { id: request_id().to_string() },
        Rejection::RequestExpired { id: text(), horizon: NOW },
        Rejection::RequestFromFuture { id: text(), ahead_seconds: 700 },
        Rejection::PlanOutdated,
        Rejection::PlacementBlockedByHost { name: text(), reason: "it is cordoned".into() },
        Rejection::HostNameTaken { name: name("h1"), owner: host_uid(2) },
    ];
    rejections.extend(shortages.map(Rejection::DoesNotFit));
    rejections.push(Rejection::TooManyLabels { kind: "VM".into(), name: text(), count: 300, max: 64 });
    rejections.push(Rejection::OrphanNotFound { host: "h1".into(), vm: vm_uid(1) });
    rejections.push(Rejection::OrphanResourcesUnknown { host: "h1".into(), vm: vm_uid(1) });
    rejections.push(Rejection::OrphanVmExists { vm: vm_uid(1), name: text() });
    rejections.push(Rejection::NotChangeableWhilePlaced { name: text() });
    rejections.push(Rejection::HostAlive { name: text(), liveness: "Alive".into() });
    rejections.push(Rejection::HostInUse { name: text(), reason: text() });
    rejections.push(Rejection::BuiltIn { kind: "preference".into(), name: text() });
    rejections.push(Rejection::LimitExceeded { name: text(), items: "taints".into(), count: 300, max: 16 });
    rejections.push(Rejection::SubnetRefused { subnet: text(), reason: text() });
    rejections.push(Rejection::NoSubnetLeft { pool: text() });
    rejections.push(Rejection::NetworkFull { name: name("lan"), subnet: text() });
    rejections.push(Rejection::MacTaken { network: name("lan"), mac: text(), used_by: text() });
    rejections.push(Rejection::NetworkInUse { name: name("lan"), vm: text() });
    rejections.push(Rejection::VolumeInUse { name: text(), used_by: "web-1".into() });
    rejections.push(Rejection::VolumeOperationRejected { name: text(), action: "deleted".into(), reason: text() });
    rejections.push(Rejection::ProjectNotFound { name: name("shop") });
    rejections.extend([None, Some(name("shop"))].map(|project| Rejection::PermissionDenied {
        actor: text(),
        right: text(),
        project,
    }));
    rejections.push(Rejection::InternalCommand { actor: text() });
    rejections.push(Rejection::FirstAccountNotAdmin { name: text() });
    rejections.push(Rejection::LastAdmin { name: text() });
    rejections.push(Rejection::RoleInUse { name: name("all"), account: name("ada") });
    rejections.push(Rejection::TokenRefused { reason: text() });
    rejections.extend([Rejection::AuthorityUnchanged { reason: text() }, Rejection::SealedWithOldKey]);
    rejections.push(Rejection::ProjectInUse { name: name("shop"), contents: text() });
    rejections.push(Rejection::QuotaExceeded {
        project: name("shop"),
        quantity: QuotaResource::HugePages,
        quota: 300,
        used: 2,
        additional: 299,
    });
    rejections.push(Rejection::InvalidVmState {
        name: text(),
        action: "paused".into(),
        reason: "it does not run".into(),
    });
    rejections
}

pub(crate) fn every_answer() -> Vec<CommandAnswer> {
    let outcomes = [
        Outcome::Done,
        Outcome::Vm(vm_uid(1)),
        Outcome::Image(image_uid(1)),
        Outcome::Host(host_uid(1)),
        Outcome::Volume(volume_uid(1)),
    ];
    let executed = outcomes.map(Ok).into_iter();
    let answer = |result| CommandAnswer { revision: Revision(300), result };
    executed.chain(every_rejection().into_iter().map(Err)).map(answer).collect()
}
