//! Decides which connection shakes hands next.
//!
//! After an election, thousands of hosts connect at once, and each waits for three seconds. In the order of arrival, an
//! overloaded server would spend all its time on clients that give up before it has finished. So those that have waited
//! long stand aside, and those that have left cost no cryptography.

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::slots::{ConnectionSlots, SlotPermit};

/// A client that gets its turn within this time can finish its handshake.
const LATE_AFTER: Duration = Duration::from_millis(500);
/// How soon the place of a client that has left is free again.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct HandshakeTurns {
    handshakes: ConnectionSlots,
    /// These late connections wait among the new ones, which thus cannot keep a patient client out for ever.
    late_in_line: ConnectionSlots,
}

impl HandshakeTurns {
    pub(crate) fn new(max_handshakes: usize) -> Self {
        Self {
            handshakes: ConnectionSlots::new(max_handshakes, max_handshakes / 2),
            late_in_line: ConnectionSlots::new(max_handshakes / 4, max_handshakes / 8),
        }
    }

    /// None if the client has left meanwhile.
    pub(crate) async fn wait<F: Future<Output = bool>>(
        &self,
        address: IpAddr,
        has_left: impl Fn() -> F,
    ) -> Option<SlotPermit> {
        let mut turn = pin!(self.acquire(address));
        while !has_left().await {
            if let Ok(turn) = timeout(CHECK_INTERVAL, &mut turn).await {
                return (!has_left().await).then_some(turn);
            }
        }
        None
    }

    async fn acquire(&self, address: IpAddr) -> SlotPermit {
        if let Ok(turn) = timeout(LATE_AFTER, self.handshakes.acquire(address)).await {
            return turn;
        }
        let _in_line = self.late_in_line.acquire(address).await;
        self.handshakes.acquire(address).await
    }
}

/// Does not wait, because a connection is writable as long as nothing was written.
pub(crate) async fn is_closed_by_client(tcp: &TcpStream) -> bool {
    !tcp.ready(Interest::READABLE | Interest::WRITABLE).await.is_ok_and(|state| !state.is_read_closed())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use tokio::io::AsyncWriteExt as _;
    use tokio::task::JoinSet;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Offers 200 clients a second, for 30 s, to a server that manages 100. Returns how many were served in time.
    async fn served_in_overload(patience: Duration) -> usize {
        let (turns, mut clients) = (Arc::new(HandshakeTurns::new(20)), JoinSet::new());
        for number in 0..6000 {
            let (turns, leaves_at) = (Arc::clone(&turns), Instant::now() + patience);
            clients.spawn(async move {
                let address = Ipv4Addr::from_bits(number).into();
                let turn = turns.wait(address, || std::future::ready(Instant::now() >= leaves_at)).await;
                sleep(Duration::from_millis(200)).await;
                turn.is_some() && Instant::now() < leaves_at
            });
            sleep(Duration::from_millis(5)).await;
        }
        clients.join_all().await.into_iter().filter(|was_served| *was_served).count()
    }

    #[tokio::test(start_paused = true)]
    async fn overloaded_server_works_for_clients_that_still_wait() {
        let served = served_in_overload(Duration::from_secs(3)).await;
        assert!(served >= 2900, "{served}");
    }

    #[tokio::test(start_paused = true)]
    async fn patient_clients_are_all_served() {
        assert_eq!(served_in_overload(Duration::from_secs(100)).await, 6000);
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_has_left_neither_waits_nor_gets_a_turn() {
        let (turns, address) = (HandshakeTurns::new(1), Ipv4Addr::LOCALHOST.into());
        assert!(turns.wait(address, || std::future::ready(true)).await.is_none());
        let _only_turn = turns.acquire(address).await;
        let leaves_at = Instant::now() + Duration::from_secs(3);
        let waiting = turns.wait(address, || std::future::ready(Instant::now() >= leaves_at));
        assert!(timeout(Duration::from_secs(5), waiting).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn close_is_noticed_behind_unread_data() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        assert!(!is_closed_by_client(&server).await);
        client.write_all(b"hello").await.unwrap();
        server.readable().await.unwrap();
        assert!(!is_closed_by_client(&server).await);
        drop(client);
        while !is_closed_by_client(&server).await {
            tokio::task::yield_now().await;
        }
    }
}
