//! How often the provider is asked, and which keys are used meanwhile; with a simulated clock.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::json;

use super::*;
use crate::token::tests::{Signer, client};

fn token(signer: &Signer) -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    signer.token(now.as_secs(), &json!({}))
}

/// A provider that returns the keys in `shown`, and the number of requests to it.
fn start_key_cache(shown: &Arc<Mutex<Result<KeySet, ProviderError>>>) -> (KeyCache, Arc<AtomicU32>) {
    let fetches = Arc::<AtomicU32>::default();
    let (shown, counted) = (Arc::clone(shown), Arc::clone(&fetches));
    let (keys, refresh_task) = create_key_cache(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        std::future::ready(shown.lock().unwrap().clone())
    });
    tokio::spawn(refresh_task);
    (keys, fetches)
}

#[tokio::test(start_paused = true)]
async fn key_reads_are_rate_limited() {
    let (old, new) = (Signer::new("k1"), Signer::new("k2"));
    let shown = Arc::new(Mutex::new(Ok(old.keys())));
    let (keys, fetches) = start_key_cache(&shown);
    for _ in 0..3 {
        assert!(keys.verify_token(&client(), &token(&old)).await.is_ok());
    }
    assert_eq!(fetches.load(Ordering::Relaxed), 1);

    tokio::time::sleep(MIN_READ_INTERVAL).await;
    *shown.lock().unwrap() = Ok(new.keys());
    assert!(keys.verify_token(&client(), &token(&new)).await.is_ok());
    assert_eq!(fetches.load(Ordering::Relaxed), 2);
    // Anonymous clients present tokens with an unknown key.
    for _ in 0..100 {
        assert!(keys.verify_token(&client(), &token(&old)).await.is_err());
    }
    let max = 3 + 100 * KEY_WAIT_TIMEOUT.as_secs() / MIN_READ_INTERVAL.as_secs();
    assert!(u64::from(fetches.load(Ordering::Relaxed)) <= max, "{fetches:?}");
    assert!(keys.verify_token(&client(), &token(&new)).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn cached_keys_are_used_while_provider_is_down() {
    let (known, unknown) = (Signer::new("k1"), Signer::new("k2"));
    let shown = Arc::new(Mutex::new(Ok(known.keys())));
    let (keys, _) = start_key_cache(&shown);
    assert!(keys.verify_token(&client(), &token(&known)).await.is_ok());

    tokio::time::sleep(MIN_READ_INTERVAL).await;
    *shown.lock().unwrap() = Err(ProviderError::NoAnswer { address: "https://x".into(), reason: "it is off".into() });
    let refused = keys.verify_token(&client(), &token(&unknown)).await.unwrap_err();
    assert!(refused.to_string().contains("it is off"), "{refused}");
    assert!(keys.verify_token(&client(), &token(&known)).await.is_ok());
    tokio::time::sleep(KEY_CACHE_TTL).await;
    assert!(
        matches!(keys.verify_token(&client(), &token(&known)).await, Err(IdTokenError::NoKeys(_))),
        "the key may have been withdrawn"
    );
}
