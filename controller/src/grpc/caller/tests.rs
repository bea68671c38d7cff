//! Callers, and the IDs and hashes of requests.

use berth_model::ActorRole;
use berth_pki::{Identity, Role};
use berth_proto::v1;
use tonic::{Code, Request};

use super::{actor, parse_write_request, target};
use crate::grpc::AuthenticatedCaller;

const ID: &str = "0192f0c1-2c5e-7d4a-8f00-0123456789ab";

fn request<T>(role: Role, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let identity = Identity::new("lab", role, "ada").unwrap();
    request.extensions_mut().insert(AuthenticatedCaller { identity });
    request
}

fn start(name: &str, write: Option<v1::Write>) -> v1::StartVmRequest {
    v1::StartVmRequest { write, name: name.into(), ..v1::StartVmRequest::default() }
}

fn write(id: &str) -> v1::Write {
    v1::Write { request_id: id.into(), ..v1::Write::default() }
}

fn hash(method: &str, message: v1::StartVmRequest) -> [u8; 32] {
    parse_write_request(method, request(Role::Operator, message)).unwrap().0.request.unwrap().1
}

#[test]
fn request_hash_excludes_request_id() {
    let first = hash("StartVm", start("web", Some(write(ID))));
    assert_eq!(first, hash("StartVm", start("web", Some(write("0192f0c1-2c5e-7d4a-8f00-0123456789ac")))));
    assert_eq!(first, hash("StartVm", start("web", None)));
    assert_ne!(first, hash("StartVm", start("db", Some(write(ID)))));
    assert_ne!(first, hash("StopVm", start("web", Some(write(ID)))), "another method is another request");
    let expecting = v1::Write { expected_revision: Some(7), ..write(ID) };
    assert_ne!(first, hash("StartVm", start("web", Some(expecting))), "the expected revision is part of the request");
}

#[test]
fn request_id_is_kept_generated_or_rejected() {
    let (caller, id, _) =
        parse_write_request("StartVm", request(Role::Operator, start("web", Some(write(ID))))).unwrap();
    assert_eq!((&id[..], caller.request.unwrap().0.to_string()), (ID, ID.to_owned()));
    let generated = || parse_write_request("StartVm", request(Role::Operator, start("web", None))).unwrap().1;
    let (one, other) = (generated(), generated());
    assert!(one.parse::<berth_model::RequestId>().is_ok() && one != other);
    let refused = parse_write_request("StartVm", request(Role::Operator, start("web", Some(write("42"))))).unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(refused.metadata().get("berth-code").unwrap(), "BE-1010");
}

#[test]
fn actor_comes_from_certificate() {
    let identified = actor(&request(Role::Operator, ())).unwrap();
    assert_eq!((identified.role, &identified.name[..]), (ActorRole::Operator, "ada"));
    assert_eq!(actor(&Request::new(())).unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(actor(&request(Role::Scraper, ())).unwrap_err().code(), Code::PermissionDenied);
}

#[test]
fn target_has_expected_uid_and_revision() {
    let write = v1::Write { expected_uid: Some("u1".into()), expected_revision: Some(7), ..v1::Write::default() };
    let target = target(Some(&write), "p", "web");
    assert_eq!((&target.expected_uid[..], target.expected_revision, &target.project[..]), ("u1", Some(7), "p"));
}
