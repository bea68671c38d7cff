//! `berth vm port-forward` and `berth vm vnc`: forward local connections to a VM.

use std::io;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};

use berth_proto::v1;
use berth_proto::v1::door::Door;
use berth_view::VmView;
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::super::{Session, require_field};
use super::service_client;
use crate::args::access::{PortForward, Vnc};
use crate::attach;
use crate::client::{Client, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::stdio;

/// A local listener, and the endpoint of the VM to which it forwards.
struct Forward {
    listener: TcpListener,
    target: v1::AttachTarget,
}

#[derive(Serialize)]
struct ForwardView {
    listen: SocketAddr,
    port: u16,
}

/// Forwards local ports to the guest, or standard input and output to one port.
pub(in crate::commands) async fn forward_ports(
    mut session: Session<'_>,
    forward: PortForward,
) -> Result<ExitStatus, Failure> {
    let PortForward { name, ports, address, stdio, expected_uid } = forward;
    let target_port = |port: u16| Door::Port(v1::PortDoor { port: port.into() });
    if let Some(port) = stdio {
        let target = attach_target(&session, name, expected_uid, target_port(port));
        let joined = attach::attach_with_retry(&mut session.client, &target).await?;
        attach::copy_both_ways(joined, stdio::stdio_stream()).await?;
        return Ok(ExitStatus::Ok);
    }
    // From now on, only this VM is meant, and not a later one with the same name.
    let uid = running_vm_uid(&mut session, &name, expected_uid).await?;
    let (mut routes, mut served) = (Vec::new(), Vec::new());
    for (local, port) in ports {
        let listener = bind((address, local).into()).await?;
        served.push(ForwardView { listen: listener.local_addr()?, port });
        routes.push(Forward {
            listener,
            target: attach_target(&session, name.clone(), Some(uid.clone()), target_port(port)),
        });
    }
    session.print(&served, |_| {
        let lines = served.iter().map(|ForwardView { listen, port }| format!("{listen} -> {name}:{port}\n"));
        lines.collect::<Vec<_>>().concat()
    })?;
    session.printer.print_note("Press Ctrl-C to stop.");
    serve(&mut session, routes).await
}

pub(in crate::commands) async fn forward_vnc(mut session: Session<'_>, vnc: Vnc) -> Result<ExitStatus, Failure> {
    let Vnc { name, listen, viewer } = vnc;
    let target = attach_target(&session, name, None, Door::Vnc(v1::VncDoor {}));
    // Checks that there is a console before a viewer connects, because a viewer could not show the reason.
    drop(attach::attach_with_retry(&mut session.client, &target).await?);
    let listener = bind(listen).await?;
    let address = listener.local_addr()?;
    session.printer.print_data(&format!("{address}\n"))?;
    session.printer.print_note(&format!("Connect a VNC client to {address}; press Ctrl-C to stop."));
    let routes = vec![Forward { listener, target }];
    let Some(viewer) = viewer else { return serve(&mut session, routes).await };
    // Two colons mean a port instead of a display number.
    let started = Command::new(&viewer)
        .arg(match address {
            SocketAddr::V4(address) => format!("{}::{}", address.ip(), address.port()),
            SocketAddr::V6(address) => format!("[{}]::{}", address.ip(), address.port()),
        })
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn();
    let mut started =
        started.map_err(|error| Failure::failed(format!("cannot start {}: {error}", viewer.display())))?;
    tokio::select! {
        served = serve(&mut session, routes) => served,
        _ = started.wait() => Ok(ExitStatus::Ok),
    }
}

/// Returns the UID of a running VM. A stopped VM is reported here instead of to every client that connects.
pub(super) async fn running_vm_uid(
    session: &mut Session<'_>,
    name: &str,
    expected_uid: Option<String>,
) -> Result<String, Failure> {
    let project = session.global.project.clone();
    let request = v1::GetVmRequest { consistency: session.consistency(), project, name: name.to_owned() };
    let answer =
        session
            .client
            .call(&RequestKind::Read, request, |channel, request| async move {
                service_client(channel).get_vm(request).await
            })
            .await?;
    let VmView { metadata, status, .. } = require_field(answer.vm, "VM")?.into();
    if status.phase == "Running" {
        return Ok(expected_uid.unwrap_or(metadata.uid));
    }
    let what = format!("cannot connect to VM {name:?}: it is {}", status.phase);
    let check = crate::wait::check_command(&session.global.project, name);
    Err(Failure::failed(what).code("BE-6005").hint(format!("'{check}' shows the reason")))
}

fn attach_target(session: &Session<'_>, name: String, expected_uid: Option<String>, door: Door) -> v1::AttachTarget {
    let door = Some(v1::Door { door: Some(door) });
    v1::AttachTarget { project: session.global.project.clone(), name, expected_uid, door }
}

async fn bind(address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).await.map_err(|error| Failure::failed(format!("cannot listen on {address}: {error}")))
}

/// Forwards connections until the process is interrupted.
async fn serve(session: &mut Session<'_>, routes: Vec<Forward>) -> Result<ExitStatus, Failure> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let (sender, mut receiver) = mpsc::channel(1);
    let client = Arc::new(Mutex::new(session.client.clone()));
    let mut listening = JoinSet::new();
    for route in routes {
        listening.spawn(route.accept_connections(Arc::clone(&client), sender.clone()));
    }
    loop {
        tokio::select! {
            Some(failure) = receiver.recv() => session.printer.print_failure(&failure),
            Some(Ok(error)) = listening.join_next() => return Err(error.into()),
            _ = interrupt.recv() => return Ok(ExitStatus::Interrupted),
            _ = terminate.recv() => return Ok(ExitStatus::Interrupted),
        }
    }
}

impl Forward {
    /// Accepts any number of connections, until that fails. Failures of single connections go to `tell`.
    async fn accept_connections(self, client: Arc<Mutex<Client>>, sender: mpsc::Sender<Failure>) -> io::Error {
        loop {
            let local = match self.listener.accept().await {
                Ok((local, _)) => local,
                Err(error) => return error,
            };
            let (client, target, sender) = (Arc::clone(&client), self.target.clone(), sender.clone());
            tokio::spawn(async move {
                if let Err(failure) = forward_connection(&client, &target, local).await {
                    let _ = sender.send(failure).await;
                }
            });
        }
    }
}

/// Forwards one connection, beginning with the controller that served the previous one.
async fn forward_connection(
    client: &Mutex<Client>,
    target: &v1::AttachTarget,
    mut local: TcpStream,
) -> Result<(), Failure> {
    local.set_nodelay(true)?;
    // A connection that breaks is reset, so that the client does not take partial data for complete.
    local.set_zero_linger()?;
    let mut own_client = client.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let joined = attach::attach_with_retry(&mut own_client, target).await?;
    *client.lock().unwrap_or_else(PoisonError::into_inner) = own_client;
    attach::copy_both_ways(joined, &mut local).await?;
    #[expect(deprecated, reason = "a close blocks only if it is given a time, and this takes that away")]
    local.set_linger(None)?;
    Ok(())
}

#[cfg(test)]
mod tests;
