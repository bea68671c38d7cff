//! Consoles that continue through another controller.

use std::pin::Pin;
use std::sync::{Arc, Mutex};

use berth_proto::v1::access_service_server::{AccessService, AccessServiceServer};
use tonic::service::Routes;
use tonic::{Request as Question, Response, Status};

use super::*;
use crate::client::testing::{new_authority, operator_client, start_controller};

type OutputStream = Pin<Box<dyn tokio_stream::Stream<Item = Result<v1::AttachOutput, Status>> + Send>>;

/// A controller that opens a console, sends these outputs, and ends the stream.
#[derive(Clone)]
struct ScriptedController {
    outputs: Vec<Output>,
    /// Whether the stream ends with a connection error.
    ends_with_error: bool,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
}

/// What was requested: name, expected UID, and position.
type ReceivedRequest = (String, Option<String>, Option<(String, u64)>);

fn scripted_controller(outputs: impl IntoIterator<Item = Output>) -> ScriptedController {
    ScriptedController { outputs: outputs.into_iter().collect(), ends_with_error: false, requests: Arc::default() }
}

impl AccessService for ScriptedController {
    type AttachStream = OutputStream;

    async fn attach(&self, request: Question<Streaming<v1::AttachInput>>) -> Result<Response<OutputStream>, Status> {
        let first = request.into_inner().message().await?.unwrap();
        let Some(Input::Target(target)) = first.input else { return Err(Status::invalid_argument("no target")) };
        let Some(v1::door::Door::Console(door)) = target.door.unwrap().door else { panic!("another door") };
        let from = door.position.map(|position| (door.host, position));
        self.requests.lock().unwrap().push((target.name, target.expected_uid, from));
        let outputs = self.outputs.clone().into_iter();
        let outputs = outputs.map(|output| Ok(v1::AttachOutput { output: Some(output) }));
        let end = self.ends_with_error.then(|| Err(Status::unavailable("gone")));
        Ok(Response::new(Box::pin(tokio_stream::iter(outputs.chain(end)))))
    }

    async fn operate(&self, _: Question<v1::OperateRequest>) -> Result<Response<v1::OperateResponse>, Status> {
        Err(Status::unimplemented("not used by these tests"))
    }
}

fn opened_output() -> Output {
    opened_output_at(100)
}

fn opened_output_at(position: u64) -> Output {
    Output::Opened(v1::AttachOpened { vm: "u1".into(), host: "h1".into(), position: Some(position) })
}

fn data_output(text: &str) -> Output {
    Output::Data(text.into())
}

fn end_output(reason: v1::AttachEndReason, message: &str) -> Output {
    Output::End(v1::AttachEnd { reason: reason.into(), message: message.into() })
}

/// Runs a console through these controllers in turn; returns its result and what was printed.
async fn run_console(
    controllers: &[&ScriptedController],
    until: Option<&str>,
) -> (Result<ExitStatus, Failure>, String) {
    let authority = new_authority();
    let mut addresses = Vec::new();
    for controller in controllers {
        let service = AccessServiceServer::new((*controller).clone());
        addresses.push(start_controller(&authority, Routes::new(service)).await);
    }
    let addresses: Vec<_> = addresses.iter().map(String::as_str).collect();
    let mut client = operator_client(&authority, &addresses);
    let args = Console { name: "web-1".into(), until: until.map(Into::into), ..Console::default() };
    let request = ConsoleRequest { project: "default".into(), args, timeout: None };
    let (mut printer, out, _) = Printer::to_memory();
    let (_typing, mut input) = mpsc::channel(1);
    let mut needle = until.map(TextWatcher::new);
    let outcome =
        run_session(&mut client, &mut printer, &request, false, &mut input, needle.as_mut(), &mut String::new()).await;
    (outcome, out.text())
}

#[tokio::test]
async fn text_is_found_across_controller_loss() {
    let first = scripted_controller([
        opened_output(),
        data_output("web-1 lo"),
        end_output(v1::AttachEndReason::GoingAway, "restarting"),
    ]);
    let second = scripted_controller([opened_output_at(108), data_output("gin: "), data_output("never printed")]);
    let (outcome, printed) = run_console(&[&first, &second], Some("login:")).await;
    assert_eq!(outcome, Ok(ExitStatus::Ok));
    assert_eq!(printed, "web-1 login: ");
    assert_eq!(*first.requests.lock().unwrap(), [("web-1".into(), None, None)]);
    assert_eq!(*second.requests.lock().unwrap(), [("web-1".into(), Some("u1".into()), Some(("h1".into(), 108)))]);
}

#[tokio::test]
async fn broken_stream_is_reconnected() {
    let breaking =
        ScriptedController { ends_with_error: true, ..scripted_controller([opened_output(), data_output("a")]) };
    let ending = scripted_controller([opened_output_at(101), Output::Lost(9), data_output("b")]);
    let last = scripted_controller([
        opened_output_at(111),
        data_output("c"),
        end_output(v1::AttachEndReason::VmStopped, "the VM was shut down"),
    ]);
    let (outcome, printed) = run_console(&[&breaking, &ending, &last], None).await;
    assert_eq!(outcome, Ok(ExitStatus::Ok));
    assert_eq!(printed, "abc");
    assert_eq!(last.requests.lock().unwrap()[0].2, Some(("h1".into(), 111)), "what is lost counts, too");
}

#[tokio::test]
async fn stopped_vm_ends_search_for_text() {
    let only = scripted_controller([
        opened_output(),
        data_output("panic"),
        end_output(v1::AttachEndReason::VmStopped, "the VM was shut down"),
    ]);
    let (outcome, _) = run_console(&[&only], Some("login:")).await;
    let failure = outcome.unwrap_err();
    assert_eq!(failure.status(), ExitStatus::Failed);
    assert_eq!(failure.to_string(), "the VM stopped before the text appeared: the VM was shut down");
}

#[tokio::test]
async fn failed_console_has_error_code() {
    let only = scripted_controller([opened_output(), end_output(v1::AttachEndReason::Failed, "the pty is gone")]);
    let failure = run_console(&[&only], None).await.0.unwrap_err();
    assert_eq!(failure.code_text(), Some("BE-6005"));
}

#[tokio::test]
async fn console_taken_over_is_not_taken_back() {
    let message = "operator/bob took the console over";
    let only = scripted_controller([opened_output(), end_output(v1::AttachEndReason::TakenOver, message)]);
    let failure = run_console(&[&only], None).await.0.unwrap_err();
    assert_eq!((failure.to_string().as_str(), failure.code_text()), (message, Some("BE-6020")));
    assert_eq!(only.requests.lock().unwrap().len(), 1);
}
