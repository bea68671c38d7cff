//! Passes connections of a guest cluster's add-ons from their gateway on to the controllers (decision 35).
//!
//! The filter keeps guests from their host and from the `management` subnets, where controllers usually are. The relay knows
//! only the API ports of the controllers, and TLS passes through it.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use berth_model::NetworkUid;
use berth_model::network::NetworkRules;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::guests::Networks;
use crate::service::open_tcp_listener;

/// Of one network. Each add-on needs one or two, and the controllers count them as connections of this host.
const MAX_CONNECTIONS: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct Relay {
    pub(crate) gateway: Ipv4Addr,
    pub(crate) bridge: String,
    /// Each as `address:port`.
    pub(crate) controllers: watch::Receiver<Vec<String>>,
}

impl Relay {
    /// Serves while the directory of the network asks for it. Its failure does not concern DHCP and DNS.
    pub(crate) async fn follow(&self, uid: NetworkUid, mut networks: watch::Receiver<Networks>) {
        let is_wanted = |networks: &Networks| {
            let directory = networks.get(&uid).and_then(|guests| guests.directory.as_ref());
            directory.is_some_and(|directory| directory.rules.has_relay)
        };
        while networks.wait_for(is_wanted).await.is_ok() {
            let until_unwanted = async { drop(networks.wait_for(|networks| !is_wanted(networks)).await) };
            tokio::select! {
                () = until_unwanted => {}
                Err(error) = self.serve() => {
                    tracing::warn!("add-ons in {} cannot reach the controllers at {}: {error}", self.bridge, self.gateway);
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(&self) -> io::Result<()> {
        let listener = open_tcp_listener((self.gateway, NetworkRules::RELAY_PORT).into(), &self.bridge)?;
        let (places, mut connections) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), JoinSet::new());
        for turn in 0_usize.. {
            let place = Arc::clone(&places).acquire_owned().await.expect("the semaphore is never closed");
            while connections.try_join_next().is_some() {}
            let (guest, _) = listener.accept().await?;
            let mut controllers = self.controllers.borrow().clone();
            // A client that connects again gets another one, in case the last was cut off from its majority.
            let first = turn.checked_rem(controllers.len()).unwrap_or_default();
            controllers.rotate_left(first);
            connections.spawn(async move {
                // The client sees an error as the end of its connection.
                _ = pass_on(guest, &controllers).await;
                drop(place);
            });
        }
        Ok(())
    }
}

async fn pass_on(mut guest: TcpStream, controllers: &[String]) -> io::Result<()> {
    for address in controllers {
        let Ok(Ok(mut controller)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await else { continue };
        guest.set_nodelay(true)?;
        controller.set_nodelay(true)?;
        let ((mut from_guest, mut to_guest), (mut from_controller, mut to_controller)) =
            (guest.split(), controller.split());
        // The end of either side ends both, so that a guest that has vanished keeps no place.
        return tokio::select! {
            sent = tokio::io::copy(&mut from_guest, &mut to_controller) => sent.map(drop),
            received = tokio::io::copy(&mut from_controller, &mut to_guest) => received.map(drop),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn connection_reaches_the_next_controller_that_listens() {
        let dead = TcpSocket::new_v4().unwrap();
        dead.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let living = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let controllers = [dead.local_addr(), living.local_addr()].map(|address| address.unwrap().to_string());
        let gateway = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut guest = TcpStream::connect(gateway.local_addr().unwrap()).await.unwrap();
        tokio::spawn(async move { pass_on(gateway.accept().await.unwrap().0, &controllers).await });

        guest.write_u8(1).await.unwrap();
        let (mut controller, _) = living.accept().await.unwrap();
        assert_eq!(controller.read_u8().await.unwrap(), 1);
        controller.write_u8(2).await.unwrap();
        drop(controller);
        let mut answer = Vec::new();
        guest.read_to_end(&mut answer).await.unwrap();
        assert_eq!(answer, [2]);
    }
}
