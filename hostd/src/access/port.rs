//! Connections to a TCP port of a guest.
//!
//! The daemon only uses the addresses that the cluster assigned to the VM's NICs, not what the guest claims. It binds the
//! connection to the bridge of the NIC's network. So it cannot reach the host itself or another network, whatever the
//! host's routes are.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use berth_model::VmUid;
use berth_proto::status::to_status;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{OpenStream, OutputSender, copy};
use crate::console::ConsoleState;
use crate::placements::GuestAddress;

/// How long connecting may take, for all addresses of the guest together. Its network is a bridge on this host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);

async fn connect_to(target: &GuestAddress, port: u16) -> io::Result<TcpStream> {
    let socket = if target.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.bind_device(Some(target.bridge.as_bytes()))?;
    // Send typed characters immediately.
    socket.set_nodelay(true)?;
    socket.connect(SocketAddr::new(target.address, port)).await
}

/// Connects to a port at the first address that accepts the connection.
pub(super) async fn connect(vm: VmUid, addresses: &[GuestAddress], port: u32) -> Result<TcpStream, Status> {
    let Some(port) = u16::try_from(port).ok().filter(|port| *port != 0) else {
        let message = format!("{port} is not a TCP port");
        return Err(to_status(Code::InvalidArgument, "BE-1007", message, Some("ports are 1 to 65535")));
    };
    let each = CONNECT_TIMEOUT / u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let mut reason = None;
    for target in addresses {
        let outcome = match timeout(each, connect_to(target, port)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        reason.get_or_insert_with(|| format!("{}: {outcome}", target.address));
    }
    let (reason, hint) = match reason {
        Some(reason) => (
            reason,
            "check that a program listens on this port, not only on the guest's loopback address, and that the guest's \
             firewall allows the connection",
        ),
        None => ("the VM has no NIC".to_owned(), "attach a NIC with 'berth vm nic attach'"),
    };
    let message = format!("port {port} of VM {vm} cannot be reached: {reason}");
    Err(to_status(Code::FailedPrecondition, "BE-6024", message, Some(hint)))
}

/// Forwards data between a client and a port until both sides have finished.
///
/// If the connection breaks, or this daemon is killed, the guest sees a reset and not a regular end. Otherwise a
/// truncated file would look complete.
pub(super) async fn forward(
    opened: OpenStream,
    mut guest: TcpStream,
    port: u32,
    console: Option<watch::Receiver<ConsoleState>>,
    shown: OutputSender,
) {
    let _ = guest.set_zero_linger();
    if copy::run(opened, &mut guest, &format!("port {port}"), wait_until_vm_stopped(console), shown).await {
        #[expect(deprecated, reason = "a close blocks only if it is given a time, and this takes that away")]
        let _ = guest.set_linger(None);
    }
}

/// Waits until the VM's QEMU has ended, because its network connections do not close by themselves.
async fn wait_until_vm_stopped(console: Option<watch::Receiver<ConsoleState>>) {
    let Some(mut console) = console else { return std::future::pending().await };
    // After its start, the daemon needs a moment to notice each running QEMU.
    let _ = console.wait_for(|state| state.is_running).await;
    let _ = console.wait_for(|state| !state.is_running).await;
}
