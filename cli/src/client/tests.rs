//! Retries and errors of requests, with scripted controllers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use berth_pki::{Authority, Role};
use berth_proto::status::to_status;
use berth_proto::v1::vm_service_client::VmServiceClient;
use berth_proto::v1::vm_service_server::{VmService, VmServiceServer};
use tonic::Code;
use tonic::service::Routes;

use super::testing::{issue_credentials, new_authority, new_client, operator_client, unused_address};
use super::*;
use crate::exit::ExitStatus;

enum ScriptedReply {
    Answer,
    Fail(Status),
    Hang,
}

/// A controller with scripted answers.
#[derive(Clone, Default)]
struct ScriptedController {
    replies: Arc<Mutex<VecDeque<ScriptedReply>>>,
    /// The request ids that arrived.
    request_ids: Arc<Mutex<Vec<String>>>,
}

type Events = tokio_stream::Pending<Result<v1::WatchVmsEvent, Status>>;

impl VmService for ScriptedController {
    type WatchVmsStream = Events;

    async fn start_vm(&self, request: Request<v1::StartVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        let request_id = request.into_inner().write.unwrap_or_default().request_id;
        self.request_ids.lock().unwrap().push(request_id.clone());
        let reply = self.replies.lock().unwrap().pop_front();
        match reply {
            None | Some(ScriptedReply::Answer) => {
                Ok(Response::new(v1::VmAnswer { request_id, ..v1::VmAnswer::default() }))
            }
            Some(ScriptedReply::Fail(status)) => Err(status),
            Some(ScriptedReply::Hang) => std::future::pending().await,
        }
    }

    async fn create_vm(&self, _: Request<v1::CreateVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn get_vm(&self, _: Request<v1::GetVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn list_vms(&self, _: Request<v1::ListVmsRequest>) -> Result<Response<v1::ListVmsResponse>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn watch_vms(&self, _: Request<v1::WatchVmsRequest>) -> Result<Response<Events>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn stop_vm(&self, _: Request<v1::StopVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn reset_vm(&self, _: Request<v1::ResetVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn pause_vm(&self, _: Request<v1::PauseVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn resume_vm(&self, _: Request<v1::ResumeVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn restart_vm(&self, _: Request<v1::RestartVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn update_labels(&self, _: Request<v1::UpdateLabelsRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn update_vm(&self, _: Request<v1::UpdateVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn set_notes(&self, _: Request<v1::SetNotesRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn rename_vm(&self, _: Request<v1::RenameVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn attach_disk(&self, _: Request<v1::AttachDiskRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn detach_disk(&self, _: Request<v1::DetachDiskRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn attach_nic(&self, _: Request<v1::AttachNicRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn detach_nic(&self, _: Request<v1::DetachNicRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn explain_vm(&self, _: Request<v1::ExplainVmRequest>) -> Result<Response<v1::ExplainVmResponse>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn clone_vm(&self, _: Request<v1::CloneVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn move_vm(&self, _: Request<v1::MoveVmRequest>) -> Result<Response<v1::JobAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
    async fn delete_vm(&self, _: Request<v1::DeleteVmRequest>) -> Result<Response<v1::VmAnswer>, Status> {
        Err(Status::unimplemented("this server is only asked to start VMs"))
    }
}

async fn start_scripted(authority: &Authority, scripted: &ScriptedController) -> String {
    testing::start_controller(authority, Routes::new(VmServiceServer::new(scripted.clone()))).await
}

const REQUEST_ID: &str = "0192f0c1-2c5e-7d4a-8f00-0123456789ab";

async fn send_start_vm(client: &mut Client) -> Result<v1::VmAnswer, Failure> {
    let write = v1::Write { request_id: REQUEST_ID.into(), ..v1::Write::default() };
    let request = v1::StartVmRequest { write: Some(write), name: "web-1".into(), ..v1::StartVmRequest::default() };
    let request_kind =
        RequestKind::Write { request_id: REQUEST_ID.into(), check_command: "berth vm show web-1".into() };
    client
        .call(&request_kind, request, |channel, request| async move {
            VmServiceClient::new(channel).start_vm(request).await
        })
        .await
}

fn scripted_controller(replies: impl IntoIterator<Item = ScriptedReply>) -> ScriptedController {
    ScriptedController { replies: Arc::new(Mutex::new(replies.into_iter().collect())), ..ScriptedController::default() }
}

fn no_leader_status() -> Status {
    to_status(Code::Unavailable, "BE-5001", "no leader at present", None)
}

#[tokio::test]
async fn request_skips_dead_and_leaderless_controllers() {
    let authority = new_authority();
    let (leaderless, leader) =
        (scripted_controller([ScriptedReply::Fail(no_leader_status())]), scripted_controller([ScriptedReply::Answer]));
    let endpoints = [
        unused_address().await,
        start_scripted(&authority, &leaderless).await,
        start_scripted(&authority, &leader).await,
    ];
    let endpoints: Vec<_> = endpoints.iter().map(String::as_str).collect();
    let mut client = operator_client(&authority, &endpoints);
    assert_eq!(send_start_vm(&mut client).await.unwrap().request_id, REQUEST_ID);
    assert_eq!(*leaderless.request_ids.lock().unwrap(), [REQUEST_ID]);
    assert_eq!(*leader.request_ids.lock().unwrap(), [REQUEST_ID]);
    assert_eq!(client.current_address(), endpoints[2], "the next request goes to the controller that answered");
}

#[tokio::test]
async fn controllers_are_retried_until_timeout() {
    let authority = new_authority();
    let scripted = scripted_controller([
        ScriptedReply::Fail(no_leader_status()),
        ScriptedReply::Fail(Status::unavailable("going down")),
        ScriptedReply::Answer,
    ]);
    let address = start_scripted(&authority, &scripted).await;
    let mut client = operator_client(&authority, &[&address]);
    send_start_vm(&mut client).await.unwrap();
    assert_eq!(*scripted.request_ids.lock().unwrap(), [REQUEST_ID, REQUEST_ID, REQUEST_ID]);
}

#[tokio::test]
async fn rejection_is_not_retried() {
    let authority = new_authority();
    let refusing = scripted_controller([ScriptedReply::Fail(to_status(
        Code::NotFound,
        "BE-2002",
        "no VM web-1",
        Some("see 'berth vm list'"),
    ))]);
    let other = scripted_controller([]);
    let endpoints = [start_scripted(&authority, &refusing).await, start_scripted(&authority, &other).await];
    let mut client = new_client(
        issue_credentials(&authority, Role::Operator, "o"),
        &[&endpoints[0], &endpoints[1]],
        Duration::from_secs(30),
    );
    let failure = send_start_vm(&mut client).await.unwrap_err();
    assert_eq!(failure.render(false), "error[BE-2002]: no VM web-1\nhint: see 'berth vm list'\n");
    assert_eq!(failure.status(), ExitStatus::Failed);
    assert!(other.request_ids.lock().unwrap().is_empty());
}

#[tokio::test]
async fn unconfirmed_write_has_unknown_outcome() {
    let authority = new_authority();
    let address = start_scripted(&authority, &scripted_controller([ScriptedReply::Hang])).await;
    let mut client =
        new_client(issue_credentials(&authority, Role::Operator, "o"), &[&address], Duration::from_secs(3));
    let failure = send_start_vm(&mut client).await.unwrap_err();
    assert_eq!(failure.status(), ExitStatus::OutcomeUnknown);
    let text = failure.render(false);
    assert!(
        text.starts_with("error[BE-5002]: the request was sent, but no controller confirmed it within 3 s"),
        "{text}"
    );
    assert!(text.contains("check with 'berth vm show web-1'") && text.contains(REQUEST_ID), "{text}");
}

#[tokio::test]
async fn unsent_write_is_unavailable() {
    let authority = new_authority();
    let address = unused_address().await;
    let mut client =
        new_client(issue_credentials(&authority, Role::Operator, "o"), &[&address], Duration::from_secs(1));
    let failure = send_start_vm(&mut client).await.unwrap_err();
    assert_eq!(failure.status(), ExitStatus::Unavailable);
    assert_eq!(failure.code_text(), Some("BE-5008"));
    assert!(failure.render(false).contains(&format!("{address}: connection refused")), "{}", failure.render(false));
}

#[tokio::test]
async fn missing_leader_is_reported() {
    let authority = new_authority();
    let scripted = scripted_controller((0..50).map(|_| ScriptedReply::Fail(no_leader_status())));
    let address = start_scripted(&authority, &scripted).await;
    let mut client =
        new_client(issue_credentials(&authority, Role::Operator, "o"), &[&address], Duration::from_secs(1));
    let failure = send_start_vm(&mut client).await.unwrap_err();
    assert_eq!((failure.status(), failure.code_text()), (ExitStatus::Unavailable, Some("BE-5001")));
}

#[tokio::test]
async fn certificate_of_other_authority_or_role_is_denied() {
    let (authority, other_authority) = (new_authority(), new_authority());
    let scripted = scripted_controller([]);
    let address = start_scripted(&authority, &scripted).await;
    let long = Duration::from_secs(300);

    let mut host = new_client(issue_credentials(&authority, Role::Host, "h1"), &[&address], long);
    let failure = send_start_vm(&mut host).await.unwrap_err();
    assert_eq!((failure.status(), failure.code_text()), (ExitStatus::Denied, Some("BE-4003")));

    let mut foreign_client = new_client(issue_credentials(&other_authority, Role::Operator, "o"), &[&address], long);
    let failure = send_start_vm(&mut foreign_client).await.unwrap_err();
    assert_eq!((failure.status(), failure.code_text()), (ExitStatus::Denied, Some("BE-4002")));
    assert!(scripted.request_ids.lock().unwrap().is_empty());
}
