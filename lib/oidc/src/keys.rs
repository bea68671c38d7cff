//! Caches the provider's keys. One task reads them when a token needs a key that is not cached.
//!
//! A check uses the cached keys, and waits only if they do not suffice. Anonymous clients can present tokens that name
//! any key, so the task reads the keys at most once every few seconds, however many tokens arrive.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::token::{ClientRegistration, IdToken, IdTokenError};
use crate::{KeySet, ProviderError};

/// How long cached keys are used, so that a key that the provider has withdrawn is soon rejected.
const KEY_CACHE_TTL: Duration = Duration::from_mins(10);
/// Minimum interval between two reads.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(5);
/// How long the check of a token waits for keys: less than the five seconds that an anonymous client may stay
/// connected; it can try again.
const KEY_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of the last read.
#[derive(Clone, Debug, Default)]
struct LastRead {
    /// Number of reads so far.
    read_count: u64,
    keys: Arc<KeySet>,
    /// When the keys were last read successfully.
    succeeded_at: Option<Instant>,
    /// Error of the last read, if it failed.
    error: Option<ProviderError>,
}

impl LastRead {
    fn is_fresh(&self) -> bool {
        self.succeeded_at.is_some_and(|at| at.elapsed() < KEY_CACHE_TTL)
    }
}

/// Checks ID tokens with the provider's keys. Cheap to clone.
#[derive(Clone, Debug)]
pub struct KeyCache {
    last_read: watch::Receiver<LastRead>,
    read_requested: Arc<Notify>,
}

impl KeyCache {
    /// Verifies a token that the provider issued to this client within the last minutes.
    pub async fn verify_token(&self, client: &ClientRegistration, token: &str) -> Result<IdToken, IdTokenError> {
        let last_read = self.last_read.borrow().clone();
        if last_read.is_fresh() {
            match client.verify_token(token, &last_read.keys, SystemTime::now()) {
                Err(IdTokenError::UnknownKey) => {}
                done => return done,
            }
        }
        let mut read = self.last_read.clone();
        self.read_requested.notify_one();
        let later =
            tokio::time::timeout(KEY_WAIT_TIMEOUT, read.wait_for(|now| now.read_count > last_read.read_count)).await;
        let later = match later {
            Ok(Ok(later)) => later.clone(),
            Ok(Err(_)) | Err(_) => {
                return Err(IdTokenError::NoKeys(
                    "the identity provider's keys were not read in time; try again".into(),
                ));
            }
        };
        match later.error {
            Some(error) => Err(IdTokenError::NoKeys(error.to_string())),
            None => client.verify_token(token, &later.keys, SystemTime::now()),
        }
    }
}

/// Returns the cache and the task that reads the keys for it. The task ends when all clones of the cache are dropped.
pub fn create_key_cache<F, A>(fetch_keys: F) -> (KeyCache, impl Future<Output = ()> + Send)
where
    F: Fn() -> A + Send,
    A: Future<Output = Result<KeySet, ProviderError>> + Send,
{
    let (sender, read) = watch::channel(LastRead::default());
    let desired = Arc::new(Notify::new());
    let keys = KeyCache { last_read: read, read_requested: Arc::clone(&desired) };
    let refresh_task = async move {
        loop {
            tokio::select! {
                () = sender.closed() => return,
                () = desired.notified() => {}
            }
            let answer = fetch_keys().await;
            sender.send_modify(|read| {
                read.read_count += 1;
                match answer {
                    Ok(keys) => {
                        (read.keys, read.succeeded_at, read.error) = (Arc::new(keys), Some(Instant::now()), None);
                    }
                    // The older keys remain valid until their time is over.
                    Err(error) => read.error = Some(error),
                }
            });
            tokio::time::sleep(MIN_READ_INTERVAL).await;
        }
    };
    (keys, refresh_task)
}

#[cfg(test)]
mod tests;
