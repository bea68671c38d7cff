//! Follows the files of the operator's own certificate, which other programs renew every few weeks.

use std::time::{Duration, SystemTime};

use berth_pki::BrowserCertificate;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Reloads the certificate for ever, and logs each new problem once.
pub(crate) async fn follow(certificate: BrowserCertificate) {
    let mut last_problem = None;
    loop {
        let reloading = certificate.clone();
        let problem = match tokio::task::spawn_blocking(move || reloading.reload()).await {
            Ok(Ok(changed)) => {
                if changed {
                    tracing::info!("browsers now get the new certificate in web.cert");
                }
                let has_expired = certificate.expires_at() < SystemTime::now();
                has_expired.then(|| "the certificate in web.cert has expired".to_owned())
            }
            Ok(Err(error)) => Some(format!("cannot reload web.cert, so browsers still get the old one: {error}")),
            Err(_) => None,
        };
        if let Some(problem) = problem.as_ref().filter(|_| problem != last_problem) {
            tracing::warn!("{problem}");
        }
        last_problem = problem;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
