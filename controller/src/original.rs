//! Keeps a copy of a controller's disk from starting while its original runs (invariant: One machine per controller).
//!
//! Two processes with one identity could each vote in the same term, and so elect two leaders.

use std::time::Duration;

use berth_pki::{Credentials, ExpectedPeer, Role};
use berth_raft::Member;

/// Far more than a handshake within a site takes. Usually the machine itself refuses the connection at once.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if this member answers at its address. The caller does not listen yet, so that answer is from another process.
pub(crate) async fn check_is_not_running(own: &Member, credentials: &Credentials) -> anyhow::Result<()> {
    let config = credentials.client_config(ExpectedPeer::with_name(Role::Controller, own.name.clone()));
    anyhow::ensure!(
        berth_pki::connect(&own.raft_addr, config, TIMEOUT).await.is_err(),
        "BE-5071: controller {} already runs at {}; if this machine has a copy of its disk, switch the copy off",
        own.name,
        own.raft_addr
    );
    Ok(())
}
