//! Runs commands against a controller that answers as each test prescribes.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex};

use berth_proto::status::to_status;
use clap::Parser as _;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Code, Request, Response, Status};

use crate::args::Args;
use crate::client::testing::{new_authority, start_catch_all};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::printer::Printer;
use crate::released::{RawCodec, write_config};

/// The method that must be called next, and the messages of its response.
pub(super) type Step = (&'static str, Vec<Result<Vec<u8>, Status>>);

/// What a command did.
pub(super) struct Run {
    pub(super) result: Result<ExitStatus, Failure>,
    /// One for each step.
    pub(super) requests: Vec<Vec<u8>>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Run {
    pub(super) fn request<T: Message + Default>(&self, step: usize) -> T {
        T::decode(&*self.requests[step]).unwrap()
    }

    /// Both streams, the failure and the exit code.
    pub(super) fn transcript(&self) -> String {
        let (failure, status) = match &self.result {
            Ok(status) => (String::new(), *status),
            Err(failure) => (failure.render(false), failure.status()),
        };
        format!("[stdout]\n{}[stderr]\n{}{failure}[exit {}]\n", self.stdout, self.stderr, status.exit_code())
    }
}

pub(super) fn answer(method: &'static str, message: &impl Message) -> Step {
    (method, vec![Ok(message.encode_to_vec())])
}

pub(super) fn error(method: &'static str, grpc: Code, code: &'static str) -> Step {
    (method, vec![Err(to_status(grpc, code, "not now".to_owned(), None))])
}

/// The answer of a controller of an earlier release.
pub(super) fn unknown(method: &'static str) -> Step {
    (method, vec![Err(Status::unimplemented(""))])
}

/// Runs a command, in which `FILE` stands for `file`, and checks that it calls exactly these methods.
pub(super) async fn run(command: &str, file: &Path, steps: Vec<Step>) -> Run {
    let expected: Vec<_> = steps.iter().map(|(method, _)| *method).collect();
    let (steps, calls) = (Arc::new(Mutex::new(VecDeque::from(steps))), Arc::new(Mutex::new(Vec::new())));
    let recorded = Arc::clone(&calls);
    let service = tower::service_fn(move |call: http::Request<Body>| {
        let method = call.uri().path().rsplit('/').next().unwrap().to_owned();
        let (_, messages) = steps.lock().unwrap().pop_front().unwrap_or_else(|| error("", Code::Aborted, "BE-9001"));
        let calls = Arc::clone(&calls);
        let respond = tower::service_fn(move |request: Request<Vec<u8>>| {
            calls.lock().unwrap().push((method.clone(), request.into_inner()));
            std::future::ready(Ok::<_, Status>(Response::new(tokio_stream::iter(messages.clone()))))
        });
        async move { Ok::<_, Infallible>(tonic::server::Grpc::new(RawCodec).server_streaming(respond, call).await) }
    });
    let (dir, authority) = (tempfile::tempdir().unwrap(), new_authority());
    write_config(dir.path(), &authority, &start_catch_all(&authority, |_| service).await);
    let config = dir.path().join("config.yaml");
    let words = command.split(' ').map(|word| if word == "FILE" { file.to_str().unwrap() } else { word });
    let args = Args::try_parse_from(["berth", "--config", config.to_str().unwrap()].into_iter().chain(words)).unwrap();
    let (mut printer, stdout, stderr) = Printer::to_memory();
    let result = Box::pin(super::run(args, &mut printer)).await;
    let (methods, requests): (Vec<_>, Vec<_>) = recorded.lock().unwrap().drain(..).unzip();
    assert_eq!(methods, expected, "{result:?}");
    Run { result, requests, stdout: stdout.text(), stderr: stderr.text() }
}

/// The same for a command that reads no file.
pub(super) async fn run_line(command: &str, steps: Vec<Step>) -> Run {
    run(command, Path::new(""), steps).await
}

/// The same for a command that reads this text from `FILE`.
pub(super) async fn run_with_text(command: &str, text: &str, steps: Vec<Step>) -> Run {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    run(command, file.path(), steps).await
}
