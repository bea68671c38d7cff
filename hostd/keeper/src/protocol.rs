//! The messages between daemon and keeper: one line of JSON each, on a Unix socket.
//!
//! The keeper outlives upgrades of the daemon, so fields may be added but not changed.

use std::path::{Path, PathBuf};

use berth_model::failover::{KeeperOrder, KeeperStatus};
use serde::{Deserialize, Serialize};

/// Everything that the daemon has for the keeper. Each message replaces the one before.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ToKeeper {
    /// 0 until the daemon has heard the leader: the keeper then keeps the order that it has.
    pub order_number: u64,
    pub order: Option<KeeperOrder>,
    /// When the host is last known to have had no fence, in milliseconds of the boot clock.
    pub proof_at: Option<u64>,
}

/// Sent to a new connection, and after each change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FromKeeper {
    /// Of the last order from this connection, which the keeper has stored.
    pub order_number: u64,
    pub status: KeeperStatus,
}

pub fn socket_path(keeper_dir: &Path) -> PathBuf {
    keeper_dir.join("socket")
}

pub fn encode_line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("plain values can be encoded as JSON");
    line.push(b'\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_form() {
        let line = r#"{"order_number":3,"order":{"version":9,"lease":30000,"stops_vms":true,"slots":[{"pool":"san","place":{"Lun":{"device":"a"}},"index":9,"id":9}],"vms":["vm-1"]},"proof_at":5}"#;
        assert_eq!(encode_line(&serde_json::from_str::<ToKeeper>(line).unwrap()).trim_ascii(), line.as_bytes());
        let line = r#"{"order_number":3,"status":{"Armed":{"version":9}}}"#;
        assert_eq!(encode_line(&serde_json::from_str::<FromKeeper>(line).unwrap()).trim_ascii(), line.as_bytes());
    }
}
