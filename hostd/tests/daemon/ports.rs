//! Connections to guest ports. The guest is a listener on the loopback.

use std::io::ErrorKind;

use berth_pki::ticket::Right;
use berth_proto::v1;
use berth_proto::v1::AttachEndReason as Reason;
use berth_proto::v1::attach_output::Output;
use berth_proto::v1::door::Door;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::access::{AttachedStream, TestServer, error_text, open_input};

/// More than fits into all queues and buffers between client and guest.
const LARGE_PAYLOAD_BYTES: usize = 32 << 20;

fn port_door(port: u16) -> Door {
    Door::Port(v1::PortDoor { port: port.into() })
}

/// Connects a client to a port of the guest. Returns both ends.
async fn connect_to_guest_port(port: &TestServer) -> (AttachedStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut client = port
        .attach_with_ticket(Right::Port, port_door(listener.local_addr().unwrap().port()), "operator/ann")
        .await
        .unwrap();
    let guest = listener.accept().await.unwrap().0;
    guest.set_nodelay(true).unwrap();
    assert_eq!(client.expect_opened().await.vm, "vm1");
    (client, guest)
}

/// Data whose pattern reveals missing or reordered parts.
fn large_payload() -> Vec<u8> {
    (0..=250).cycle().take(LARGE_PAYLOAD_BYTES).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn half_closed_client_receives_all_data() {
    let port = TestServer::start().await;
    let (mut client, mut guest) = connect_to_guest_port(&port).await;
    let answering = tokio::spawn(async move {
        let mut requested = Vec::new();
        guest.read_to_end(&mut requested).await.unwrap();
        guest.write_all(&large_payload()).await.unwrap();
        requested
    });
    client.send_data(b"give me all").await;
    client.finish().await;
    let mut received = Vec::new();
    loop {
        match client.next().await {
            Output::Data(bytes) => received.extend(bytes),
            last => break assert_eq!(last, Output::Finished(v1::AttachFinished {})),
        }
    }
    assert_eq!(answering.await.unwrap(), b"give me all");
    assert!(received == large_payload(), "received {} bytes", received.len());
    assert_eq!(client.wait_for_end().await.0, Reason::Done);
}

#[tokio::test(flavor = "multi_thread")]
async fn half_closed_guest_receives_all_data() {
    let port = TestServer::start().await;
    let (mut client, mut guest) = connect_to_guest_port(&port).await;
    guest.write_all(b"go on").await.unwrap();
    guest.shutdown().await.unwrap();
    assert_eq!(client.next().await, Output::Data(b"go on".to_vec()));
    assert_eq!(client.next().await, Output::Finished(v1::AttachFinished {}));
    let receive_task = tokio::spawn(async move {
        let mut taken = Vec::new();
        guest.read_to_end(&mut taken).await.unwrap();
        taken
    });
    for piece in large_payload().chunks(64 << 10) {
        client.send_data(piece).await;
    }
    client.finish().await;
    assert_eq!(client.wait_for_end().await.0, Reason::Done);
    assert!(receive_task.await.unwrap() == large_payload());
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_connection_is_reset_not_closed() {
    let port = TestServer::start().await;
    let (client, mut guest) = connect_to_guest_port(&port).await;
    client.send_data(b"half").await;
    let mut half = [0; 4];
    guest.read_exact(&mut half).await.unwrap();
    drop(client);
    assert_eq!(guest.read(&mut half).await.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));

    // The client keeps reading, but its input ends without the final message.
    let (mut client, mut guest) = connect_to_guest_port(&port).await;
    client.input_sender = tokio::sync::mpsc::channel(1).0;
    assert_eq!(client.wait_for_end().await, (Reason::Failed, "the client's input ended unexpectedly".into()));
    assert_eq!(guest.read(&mut half).await.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));

    let (mut client, guest) = connect_to_guest_port(&port).await;
    guest.set_zero_linger().unwrap();
    drop(guest);
    assert_eq!(client.wait_for_end().await.0, Reason::Failed);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_is_notified_when_vm_stops() {
    let port = TestServer::start().await;
    let qemu = port.connect_qemu().await;
    let (mut client, _guest) = connect_to_guest_port(&port).await;
    drop(qemu);
    assert_eq!(client.wait_for_end().await, (Reason::VmStopped, "the VM stopped".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_port_and_invalid_ticket_are_distinguished() {
    let port = TestServer::start().await;
    let refusal =
        async |number| port.attach_with_ticket(Right::Port, port_door(number), "").await.err().map(error_text).unwrap();
    let closed_port = {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        listener.local_addr().unwrap().port()
    };
    let message = refusal(closed_port).await;
    let expected = format!("BE-6024: port {closed_port} of VM vm1 cannot be reached: 127.0.0.2: Connection refused");
    assert!(message.starts_with(&expected), "{message}");
    assert_eq!(refusal(0).await, "BE-1007: 0 is not a TCP port");

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let number = listener.local_addr().unwrap().port();
    let ticket = port.ticket(Right::Port, |_| {});
    drop(port.attach(open_input(ticket.clone(), port_door(number), "")).await.unwrap());
    assert!(port.attach_error(open_input(ticket, port_door(number), "")).await.contains("used before"));
    let other = port.ticket(Right::Port, |ticket| ticket.vm_uid = "vm2".into());
    assert!(port.attach_error(open_input(other, port_door(number), "")).await.contains("host h1 is none"));
    let other = port.ticket(Right::Console, |_| {});
    assert!(port.attach_error(open_input(other, port_door(number), "")).await.starts_with("BE-4004"));
}
