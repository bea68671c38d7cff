//! Backups of etcd, restores from them, and the token of the add-ons.

use berth_control::admit::{EtcdBackupRequest, GuestClusterRequest};
use berth_control::guest_cluster::account_of_token;
use berth_model::guest_cluster::EtcdBackup;
use berth_model::storage::{PoolKind, PoolSpec};
use berth_state::Body;
use berth_state::storage::StorageCommand;
use berth_state::testing::storage::new_object;

use super::{Simulation, target};

const POOL: &str = "vault";

pub(super) fn create_backup_pool() -> Body {
    let kind = PoolKind::BackupDirectory { path: "/srv/vault".into() };
    let spec = PoolSpec { kind, overcommit_percent: 100, preallocates: false, server: None };
    StorageCommand::CreatePool { pool: new_object(POOL), spec }.into()
}

impl Simulation {
    /// Changes a request so that etcd is backed up every hour.
    pub fn with_backups(request: &mut GuestClusterRequest) {
        request.etcd_backups = Some(EtcdBackupRequest { pool: POOL.into(), ..EtcdBackupRequest::default() });
    }

    pub fn last_backup(&self) -> Result<EtcdBackup, String> {
        self.guest_cluster()?.observed.backups.last.clone().ok_or_else(|| "there is no backup".into())
    }

    pub fn backup_count(&self) -> usize {
        self.port.model().backups.len()
    }

    pub fn set_pool_full(&mut self, is_full: bool) {
        self.port.model().is_pool_full = is_full;
    }

    pub fn restore_etcd(&mut self, backup: &EtcdBackup) -> Result<(), String> {
        let uid = self.guest_cluster()?.meta.uid;
        self.ask(async |control, caller| control.restore_guest_cluster(caller, &target(), uid, backup).await)
    }

    /// The token that the add-ons were given last.
    pub fn addon_token(&self) -> String {
        self.port.model().addon_token.clone()
    }

    pub fn accepts_token(&self, token: &str) -> bool {
        account_of_token(&self.state, self.services.control.seal(), token).is_some()
    }
}
