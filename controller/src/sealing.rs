//! The sealing key of this member: its file, and the trait `Seal` of berth-control.
//!
//! When the key is replaced, the state contains the new key, sealed with the former one. So every member that can read a value
//! in the state can also decrypt it, and updates its file afterwards.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use anyhow::Context;
use berth_control::sealing::WRAPPED_KEY_CONTEXT;
use berth_control::{Control, Seal};
use berth_model::Sealed;
use berth_model::credential::SealingKey as Replaced;
use berth_model::session::UserData;
use berth_pki::{SealError, SealingKey, fresh_nonce};
use berth_proto::v1;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_raft::Handle;
use berth_state::Cluster;
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::authority::wait_until_caught_up;
use crate::peers::PeerConnector;

/// The key of a file, or during a replacement the new key from this state.
pub(crate) fn resolve_sealing_key(stored: SealingKey, state: &Cluster) -> Result<SealingKey, SealError> {
    match state.wrapped_sealing_key() {
        Some((id, wrapped_key)) if stored.key_id() != id => {
            let text =
                stored.open(&wrapped_key.key_id, &wrapped_key.nonce, &wrapped_key.ciphertext, WRAPPED_KEY_CONTEXT)?;
            Ok(SealingKey::parse(text.as_bytes())?.with_former(&stored))
        }
        Some(_) | None => Ok(stored),
    }
}

/// The key in this member's file. All clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SealingKeyFile {
    path: PathBuf,
    key: Arc<RwLock<SealingKey>>,
    state: watch::Receiver<Arc<Cluster>>,
}

impl SealingKeyFile {
    /// Loads the key from this file. `state` is what this member has applied.
    pub(crate) fn load(path: PathBuf, state: watch::Receiver<Arc<Cluster>>) -> Result<Self, SealError> {
        let stored = Arc::new(RwLock::new(SealingKey::load(&path)?));
        Ok(Self { path, key: stored, state })
    }

    /// The key as it is in the file.
    fn stored_key(&self) -> SealingKey {
        self.key.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// ID of the key in this member's file.
    pub(crate) fn stored_key_id(&self) -> String {
        self.stored_key().key_id().to_owned()
    }

    /// The key that decrypts everything in the current state.
    pub(crate) fn current_key(&self) -> Result<SealingKey, SealError> {
        let state = Arc::clone(&self.state.borrow());
        resolve_sealing_key(self.stored_key(), &state)
    }

    /// The key as text, for a controller that joins.
    pub(crate) fn key_text(&self) -> Result<Zeroizing<String>, SealError> {
        Ok(self.current_key()?.to_text())
    }

    fn store_key(&self, key: SealingKey) -> Result<(), SealError> {
        key.save(&self.path)?;
        tracing::info!(key = key.key_id(), file = %self.path.display(), "updated the sealing key file");
        *self.key.write().unwrap_or_else(PoisonError::into_inner) = key;
        Ok(())
    }

    /// Updates the file to the key of the cluster, and removes the former key once nothing needs it.
    fn update_key_file(&self, replaced: &Replaced) -> anyhow::Result<()> {
        let stored = self.stored_key();
        match &replaced.wrapped {
            Some(_) if stored.key_id() != replaced.id => self.store_key(self.current_key()?)?,
            None if stored.key_id() != replaced.id => {
                anyhow::bail!(
                    "{} contains key {}, but the cluster uses key {}; copy this file from another controller, then restart \
                     this one",
                    self.path.display(),
                    stored.key_id(),
                    replaced.id
                )
            }
            None if stored.has_former() => self.store_key(stored.without_former())?,
            Some(_) | None => {}
        }
        Ok(())
    }
}

impl Seal for SealingKeyFile {
    fn seal(&self, secret: &[u8], context: &[u8]) -> Result<Sealed, String> {
        let sealed = fresh_nonce().and_then(|nonce| self.current_key()?.seal(secret, context, nonce));
        let sealed = sealed.map_err(|error| error.to_string())?;
        Ok(Sealed { key_id: sealed.key_id, nonce: sealed.nonce.to_vec(), ciphertext: sealed.ciphertext })
    }

    fn open(&self, sealed: &Sealed, context: &[u8]) -> Result<UserData, String> {
        let stored = self.stored_key();
        let key = if stored.can_open(&sealed.key_id) { Ok(stored) } else { self.current_key() };
        let plaintext = key.and_then(|key| key.open(&sealed.key_id, &sealed.nonce, &sealed.ciphertext, context));
        plaintext.map(|plaintext| UserData(plaintext.into_bytes())).map_err(|error| error.to_string())
    }

    fn keyed_hash(&self, hash: [u8; 32]) -> [u8; 32] {
        self.stored_key().keyed_hash(hash)
    }
}

/// Pause before a failed attempt is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Timeout for another member to report the ID of its key.
const KEY_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Follows replacements of the key for as long as the member runs. The leader seals all secrets with the new key.
pub(crate) async fn follow_key_replacements(key: SealingKeyFile, control: Control, log: Handle, peers: PeerConnector) {
    let mut last_seen = None;
    while let Some(authority) = control.wait_authority_change(last_seen.as_ref()).await {
        wait_until_caught_up(&control).await;
        let authority = control.applied_state().authority.clone().unwrap_or(authority);
        if let Some(replaced) = &authority.sealing {
            let done = match key.update_key_file(replaced) {
                Ok(()) if replaced.wrapped.is_some() => {
                    complete_replacement(&control, &log, &peers, &replaced.id).await
                }
                done => done.map(|()| true),
            };
            match done {
                Ok(true) => {}
                Ok(false) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => {
                    tracing::error!("cannot complete the replacement of the sealing key, retrying: {error:#}");
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            }
        }
        last_seen = Some(authority);
    }
}

/// If this member is the leader, seals all secrets with the new key and removes the former one. Returns whether this is
/// complete.
async fn complete_replacement(
    control: &Control,
    log: &Handle,
    peers: &PeerConnector,
    id: &str,
) -> anyhow::Result<bool> {
    if !control.leadership().is_leader {
        // It may become the leader later.
        return Ok(false);
    }
    while !control.reseal_next_batch().await.context("cannot seal all secrets with the new key")? {}
    for member in log.status().members {
        let mut client = PeerServiceClient::new(peers.controller_channel(&member.member.api_addr));
        let answer = tokio::time::timeout(KEY_QUERY_TIMEOUT, client.get_own_status(v1::GetOwnStatusRequest {})).await;
        let has_key = answer.is_ok_and(|response| response.is_ok_and(|response| response.get_ref().sealing_key == id));
        if !has_key {
            tracing::info!(
                "keeping the former sealing key until controller {} confirms that it has stored the new one",
                member.member.name
            );
            return Ok(false);
        }
    }
    control.remove_former_sealing_key().await?;
    tracing::info!(key = id, "all secrets are sealed with the new key");
    Ok(true)
}
