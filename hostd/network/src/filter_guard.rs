//! Restores the packet filter when another program removes it.
//!
//! Debian's own nftables service begins with `flush ruleset`, so a reload of the host's firewall removes the filter that
//! isolates guests. The kernel sends a notification for every change of its rules; after each one, this task checks whether
//! Berth's rules are still there.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Weak;
use std::time::Duration;

use netlink_sys::Socket;
use nix::libc::NETLINK_NETFILTER;
use tokio::net::UnixDatagram;
use tokio::time::sleep;
use tracing::{error, warn};

use crate::Error;
use crate::host::{HostNet, Shared};

/// Netlink multicast group for changes of nftables rules (`NFNLGRP_NFTABLES`).
const NFT_CHANGES_GROUP: u32 = 7;
/// Minimum time between two checks, each of which runs `nft`: most changes are made by Berth itself.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Protects the filter of one host until all its [`HostNet`] handles are dropped.
#[derive(Clone, Debug)]
pub(crate) struct FilterGuard(pub(crate) Weak<Shared>);

impl FilterGuard {
    pub(crate) async fn run(self) {
        while let Err(error) = self.restore_on_changes().await {
            error!(%error, "cannot watch the packet filter for guests; its removal would go unnoticed");
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns when all [`HostNet`] handles are dropped.
    async fn restore_on_changes(&self) -> io::Result<()> {
        let changes = subscribe_rule_changes()?;
        while let Some(shared) = self.0.upgrade() {
            let restored = tokio::task::spawn_blocking(move || HostNet { shared }.restore_filter()).await?;
            match restored {
                Ok(false) => {}
                Ok(true) => warn!("another program removed or changed the packet filter for guests; loaded it again"),
                Err(error) => {
                    error!(%error, "cannot check or reload the packet filter for guests, which may run unfiltered; retrying");
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            sleep(MIN_CHECK_INTERVAL).await;
            changes.readable().await?;
            // The content of the notifications does not matter, and neither do lost ones.
            while changes.try_recv(&mut [0; 64]).is_ok() {}
        }
        Ok(())
    }
}

/// Tokio has no type for netlink sockets, but a `UnixDatagram` receives from any datagram socket in the same way.
fn subscribe_rule_changes() -> io::Result<UnixDatagram> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.set_nonblocking(true)?;
    socket.bind_auto()?;
    socket.add_membership(NFT_CHANGES_GROUP)?;
    UnixDatagram::from_std(socket.as_fd().try_clone_to_owned()?.into())
}

impl HostNet {
    /// Reloads the filter if it is missing or was changed. Returns whether it was reloaded.
    fn restore_filter(&self) -> Result<bool, Error> {
        let state = self.lock_state();
        state.rules.as_ref().map_or(Ok(false), crate::nft::ensure_loaded)
    }
}
