//! Tests that every rejection and failure has its code.

use berth_model::Revision;
use berth_model::host::ThreadId;
use berth_model::project::QuotaResource;
use berth_model::testing::{NOW, host_uid, name, vm_uid};
use berth_state::{Rejection, Shortage};

use super::{Error, ErrorKind};
use crate::ports::ConsensusError;

#[test]
fn rejections_map_to_kind_code_and_hint() {
    let text = || String::from("x");
    let table = [
        (Rejection::NotBootstrapped, ErrorKind::Unavailable, "BE-5001", true),
        (Rejection::NameTaken { kind: text(), name: text() }, ErrorKind::AlreadyExists, "BE-2001", true),
        (Rejection::NotFound { kind: text(), name: text() }, ErrorKind::NotFound, "BE-2002", false),
        (
            Rejection::RevisionMismatch { kind: text(), name: text(), expected: Revision(1), actual: Revision(2) },
            ErrorKind::Conflict,
            "BE-2003",
            true,
        ),
        (Rejection::VmBeingDeleted { name: text() }, ErrorKind::Precondition, "BE-2004", true),
        (Rejection::RequestReused { id: text() }, ErrorKind::Conflict, "BE-2005", true),
        (Rejection::RequestExpired { id: text(), horizon: NOW }, ErrorKind::Conflict, "BE-2006", true),
        (Rejection::RequestFromFuture { id: text(), ahead_seconds: 1 }, ErrorKind::Invalid, "BE-2007", true),
        (Rejection::VmHalted { name: text() }, ErrorKind::Precondition, "BE-2008", true),
        (Rejection::ImageInUse { name: name("a"), vm: text() }, ErrorKind::Precondition, "BE-2009", true),
        (
            Rejection::TooManyLabels { kind: text(), name: text(), count: 65, max: 64 },
            ErrorKind::Invalid,
            "BE-1013",
            true,
        ),
        (Rejection::OrphanNotFound { host: text(), vm: vm_uid(1) }, ErrorKind::NotFound, "BE-5034", true),
        (Rejection::OrphanResourcesUnknown { host: text(), vm: vm_uid(1) }, ErrorKind::Precondition, "BE-5035", true),
        (Rejection::OrphanVmExists { vm: vm_uid(1), name: text() }, ErrorKind::Precondition, "BE-5036", true),
        (Rejection::SubnetRefused { subnet: text(), reason: text() }, ErrorKind::Invalid, "BE-1041", true),
        (Rejection::NetworkFull { name: name("a"), subnet: text() }, ErrorKind::Exhausted, "BE-2040", true),
        (
            Rejection::MacTaken { network: name("a"), mac: text(), used_by: text() },
            ErrorKind::AlreadyExists,
            "BE-2041",
            true,
        ),
        (Rejection::NetworkInUse { name: name("a"), vm: text() }, ErrorKind::Precondition, "BE-2042", true),
        (Rejection::NoSubnetLeft { pool: text() }, ErrorKind::Exhausted, "BE-2043", true),
        (Rejection::HostNameTaken { name: name("h1"), owner: host_uid(1) }, ErrorKind::AlreadyExists, "BE-2001", true),
        (Rejection::VmMigrating { name: text(), migration: vm_uid(1).0 }, ErrorKind::Precondition, "BE-2060", true),
        (Rejection::MigrationRefused { name: text(), reason: text() }, ErrorKind::Precondition, "BE-2061", true),
        (Rejection::MigrationSwitched { migration: vm_uid(1).0, vm: text() }, ErrorKind::Precondition, "BE-2062", true),
        (Rejection::ProjectNotFound { name: name("a") }, ErrorKind::NotFound, "BE-2050", true),
        (Rejection::ProjectInUse { name: name("a"), contents: text() }, ErrorKind::Precondition, "BE-2051", true),
        (
            Rejection::PermissionDenied { actor: text(), right: text(), project: None },
            ErrorKind::Denied,
            "BE-4005",
            true,
        ),
        (Rejection::InternalCommand { actor: text() }, ErrorKind::Denied, "BE-4003", false),
        (Rejection::FirstAccountNotAdmin { name: text() }, ErrorKind::Precondition, "BE-2055", true),
        (Rejection::LastAdmin { name: text() }, ErrorKind::Precondition, "BE-2056", true),
        (Rejection::TokenRefused { reason: text() }, ErrorKind::Denied, "BE-4006", true),
        (Rejection::SealedWithOldKey, ErrorKind::Unavailable, "BE-5001", true),
        (Rejection::DoesNotFit(Shortage::NoSuchThread(ThreadId(1))), ErrorKind::Precondition, "BE-2003", true),
        (Rejection::AuthorityUnchanged { reason: text() }, ErrorKind::Precondition, "BE-5039", true),
        (Rejection::RoleInUse { name: name("a"), account: name("b") }, ErrorKind::Precondition, "BE-2057", true),
        (
            Rejection::QuotaExceeded {
                project: name("a"),
                quantity: QuotaResource::Vms,
                quota: 1,
                used: 1,
                additional: 1,
            },
            ErrorKind::Exhausted,
            "BE-2052",
            true,
        ),
    ];
    for (rejection, kind, code, has_advice) in table {
        let message = rejection.to_string();
        let error = Error::from(rejection);
        assert_eq!((error.kind, error.code, &error.message), (kind, code, &message));
        assert_eq!(error.hint.is_some(), has_advice, "{message}");
    }
}

#[test]
fn consensus_errors_say_whether_anything_changed() {
    let table = [
        (ConsensusError::NoLeader, ErrorKind::Unavailable, "BE-5001", "nothing was changed"),
        (ConsensusError::OutcomeUnknown("x".into()), ErrorKind::Unknown, "BE-5002", "is not known"),
        (ConsensusError::Diverged("x".into()), ErrorKind::Unavailable, "BE-5031", "does not serve"),
        (ConsensusError::Stopped("x".into()), ErrorKind::Unavailable, "BE-5003", "cannot serve"),
        (ConsensusError::Behind("x".into()), ErrorKind::Unavailable, "BE-5003", "not caught up"),
        (ConsensusError::UnsupportedByMembers("needs".into()), ErrorKind::Precondition, "BE-5062", "needs"),
        (ConsensusError::Full("x".into()), ErrorKind::Exhausted, "BE-5018", "nothing was changed"),
        (ConsensusError::TooLarge { bytes: 9, limit: 8 }, ErrorKind::Invalid, "BE-1009", "takes 9 bytes"),
    ];
    for (failure, kind, code, says) in table {
        let error = Error::from(failure);
        assert_eq!((error.kind, error.code), (kind, code));
        assert!(error.message.contains(says), "{}", error.message);
    }
}
