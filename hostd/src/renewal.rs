//! Keeps the host's certificate and the certificate authorities that it trusts up to date.

use std::time::{Duration, Instant, SystemTime};

use berth_host::agent::Input;
use berth_model::condition::{Condition, ConditionStatus};
use berth_model::host::Host;
use berth_pki::Credentials;

use crate::driver::Handle;
use crate::known_controllers::ControllerInfo;
use crate::random::random;

/// How often the certificate is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// All hosts learn at the same time that the CA was replaced. Each waits up to this many milliseconds before it requests
/// a certificate.
const MAX_RENEWAL_JITTER_MS: u64 = 5000;
/// How often a certificate is requested because the current one lacks the host's address. Controllers of release 0.1 issue
/// certificates without it.
const ADDRESS_RETRY_INTERVAL: Duration = Duration::from_hours(24);

/// Loads certificates that were replaced on disk, trusts the CAs that the leader sends, and renews the certificate when
/// necessary. Runs as long as the daemon. `address` is what the host reports to controllers.
pub(crate) async fn maintain_certificates(
    credentials: Credentials,
    address: String,
    handle: Handle,
    configured: Vec<String>,
) {
    let (mut controller_info, mut is_failure_reported) = (handle.controllers(), false);
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    let mut address_requested_at: Option<Instant> = None;
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            changed = controller_info.changed() => if changed.is_err() { return },
        }
        match credentials.reload() {
            Ok(true) => tracing::info!("loaded a new certificate"),
            Ok(false) => {}
            Err(error) => tracing::warn!("cannot reload the certificate; keeping the old one: {error}"),
        }
        let ControllerInfo { controllers, authorities, .. } = controller_info.borrow_and_update().clone();
        let is_current = authorities.is_empty()
            || match credentials.set_trusted_cas(&authorities) {
                Ok(true) => {
                    tracing::info!("trusted certificate authorities changed");
                    true
                }
                Ok(false) => true,
                Err(error) => {
                    tracing::info!("a new certificate is needed: {error}");
                    false
                }
            };
        // The leader has sent something, so it knows the host's address.
        let lacks_address = !controllers.is_empty()
            && !credentials.is_valid_at(&address)
            && address_requested_at.is_none_or(|at| at.elapsed() > ADDRESS_RETRY_INTERVAL);
        if is_current && !lacks_address && !credentials.needs_renewal(SystemTime::now()) {
            if std::mem::take(&mut is_failure_reported) {
                report(&handle, ConditionStatus::True, "Renewed", "its certificate was renewed".into()).await;
            }
            continue;
        }
        address_requested_at = Some(Instant::now());
        tokio::time::sleep(Duration::from_millis(random() % MAX_RENEWAL_JITTER_MS)).await;
        let controllers = [controllers, configured.clone()].concat();
        match berth_join::renew(&controllers, &credentials).await {
            Ok(()) => tracing::info!("certificate renewed"),
            Err(error) => {
                if let Some(warning) = credentials.validity().expiry_warning(SystemTime::now()) {
                    let message = format!("its certificate {warning}, and cannot be renewed: {error}");
                    report(&handle, ConditionStatus::False, "RenewalFailed", message).await;
                    is_failure_reported = true;
                }
                let Ok(left) = credentials.expires_at().duration_since(SystemTime::now()) else {
                    tracing::error!(
                        "the host's certificate has expired and cannot be renewed; run 'berth host recall': {error}"
                    );
                    continue;
                };
                let days = left.as_secs() / (24 * 60 * 60);
                tracing::error!(days, "cannot renew the host's certificate, which expires in {days} days: {error}");
            }
        }
    }
}

async fn report(handle: &Handle, status: ConditionStatus, reason: &str, message: String) {
    let (kind, reason, since) = (Host::RENEWAL_CONDITION.into(), reason.into(), crate::clock::now().wall);
    handle.send(Input::Conditions(vec![Condition { kind, status, reason, message, since }])).await;
}
