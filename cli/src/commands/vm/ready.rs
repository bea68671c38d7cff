//! Waits for what the guest of a running VM does, after 'berth vm create'.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::door::Door;
use berth_view::VmView;
use tokio::time::{Instant, timeout_at};

use super::super::Session;
use super::{agent, get};
use crate::args::vm::Readiness;
use crate::attach;
use crate::failure::Failure;

/// Pause between two checks of the guest.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time that a guest has for one answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the guest until it is ready, or until `end`.
pub(super) async fn wait(
    session: &mut Session<'_>,
    vm: &VmView,
    readiness: Readiness,
    end: Instant,
) -> Result<(), Failure> {
    let name = &vm.metadata.name;
    // A manifest may be for another project than the command line.
    session.global.project.clone_from(&vm.metadata.project);
    let what = match readiness {
        Readiness::Address => "uses a network address",
        Readiness::Agent => "runs the guest agent",
        Readiness::Ssh => "accepts SSH connections",
    };
    session.printer.print_note(&format!("waiting until the guest of {name} {what}"));
    loop {
        let last_error = match timeout_at(end, check(session, vm, readiness)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failure)) => failure.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        if Instant::now() + CHECK_INTERVAL >= end {
            return Err(Failure::failed(format!("VM {name} runs, but its guest is not ready: {last_error}"))
                .code("BE-6005")
                .hint(format!("'berth vm console {name}' shows what the guest does")));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn check(session: &mut Session<'_>, vm: &VmView, readiness: Readiness) -> Result<(), Failure> {
    let name = vm.metadata.name.clone();
    match readiness {
        Readiness::Address => {
            let addresses = get(session, name).await?.status.addresses;
            // An assigned address shows nothing about the guest.
            let is_used = addresses.iter().any(|address| address.sources.iter().any(|source| source != "assigned"));
            if is_used { Ok(()) } else { Err(Failure::failed("it uses no network address yet")) }
        }
        Readiness::Agent => agent::request_guest_info(session, name, Some(ANSWER_TIMEOUT)).await.map(drop),
        Readiness::Ssh => check_ssh_greeting(session, vm).await,
    }
}

/// Reads the first bytes from the guest's SSH port, which every server sends unasked.
async fn check_ssh_greeting(session: &mut Session<'_>, vm: &VmView) -> Result<(), Failure> {
    let target = v1::AttachTarget {
        project: vm.metadata.project.clone(),
        name: vm.metadata.name.clone(),
        expected_uid: Some(vm.metadata.uid.clone()),
        door: Some(v1::Door { door: Some(Door::Port(v1::PortDoor { port: 22 })) }),
    };
    let (mut answers, _open) = attach::attach_with_retry(&mut session.client, &target).await?;
    let first = async {
        loop {
            match answers.message().await {
                Ok(Some(v1::AttachOutput { output: Some(Output::Data(bytes)) })) => return bytes.starts_with(b"SSH-"),
                Ok(Some(v1::AttachOutput { output: Some(Output::End(_) | Output::Finished(_)) }) | None) | Err(_) => {
                    return false;
                }
                Ok(Some(_)) => {}
            }
        }
    };
    match tokio::time::timeout(ANSWER_TIMEOUT, first).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(Failure::failed("no SSH server answers on port 22")),
    }
}
