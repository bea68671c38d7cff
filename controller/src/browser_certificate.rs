//! Follows the files of the operator's own certificate, which other programs renew every few weeks.

use std::time::{Duration, SystemTime};

use berth_pki::BrowserCertificate;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Fails if no browser would get the certificate. `addresses` are those of this controller, as `host:port`.
pub(crate) fn check_names(certificate: &BrowserCertificate, addresses: &[String]) -> anyhow::Result<()> {
    let names: Vec<_> = addresses.iter().filter_map(|address| Some(address.rsplit_once(':')?.0)).collect();
    anyhow::ensure!(
        names.iter().any(|name| certificate.has_name(name)),
        "web.cert is valid for none of this controller's names ({}); add its name to `api_names`",
        names.join(", ")
    );
    Ok(())
}

/// Reloads the certificate for ever, and logs each new problem once.
pub(crate) async fn follow(certificate: BrowserCertificate, addresses: Vec<String>) {
    let mut last_problem = None;
    loop {
        let reloading = certificate.clone();
        let problem = match tokio::task::spawn_blocking(move || reloading.reload()).await {
            Ok(Ok(changed)) => {
                if changed {
                    tracing::info!("loaded the new certificate in web.cert");
                }
                let has_expired = certificate.expires_at() < SystemTime::now();
                let has_no_name = check_names(&certificate, &addresses).err().map(|error| error.to_string());
                has_no_name.or_else(|| has_expired.then(|| "the certificate in web.cert has expired".to_owned()))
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
