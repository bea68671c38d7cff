//! Reads and switches the power of machines, by Redfish and IPMI.
//!
//! Calls keep no session: BMCs have few of them, and a leader that dies could not close its own. The addresses pass no guard,
//! because only administrators name them, and BMCs are on exactly the networks that a guard would refuse.

mod certificate;
mod credentials;
#[cfg(any(test, feature = "emulator"))]
pub mod emulator;
mod endpoint;
mod error;
mod ipmi;
mod machine_uuid;
mod redfish;
#[cfg(test)]
mod soak;

use std::time::Duration;

use berth_model::failover::{Bmc, BmcReading, PowerAction};

use crate::credentials::Credentials;
use crate::endpoint::Endpoint;
pub use crate::error::Error;
use crate::ipmi::Ipmi;
use crate::redfish::Redfish;

/// For all requests of a call together. A busy BMC needs ten seconds for each, and a switch takes up to four.
pub const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Checks URL and fingerprint, without I/O.
pub fn check_settings(bmc: &Bmc) -> Result<(), Error> {
    Endpoint::parse(bmc).map(drop)
}

/// Asks which machine the BMC controls, and whether that is off. `credentials` is the content of its secret.
pub async fn read(bmc: &Bmc, credentials: &[u8]) -> Result<BmcReading, Error> {
    let (endpoint, credentials) = (Endpoint::parse(bmc)?, Credentials::parse(credentials)?);
    in_time(async {
        match endpoint {
            Endpoint::Redfish { url, fingerprint } => Redfish::new(url, fingerprint, &credentials).await.read().await,
            Endpoint::Ipmi { host, port } => Ipmi::new(host, port, credentials)?.read().await,
        }
    })
    .await
}

/// Like [`read`], but fails if the BMC shows that this account cannot switch the machine off.
pub async fn check(bmc: &Bmc, credentials: &[u8]) -> Result<BmcReading, Error> {
    // Each session of IPMI asks for the privilege to switch.
    let Endpoint::Redfish { url, fingerprint } = Endpoint::parse(bmc)? else { return read(bmc, credentials).await };
    let credentials = Credentials::parse(credentials)?;
    let redfish = Redfish::new(url, fingerprint, &credentials).await;
    let reading = in_time(redfish.read_switchable()).await?;
    // Many BMCs show no account to one that is not an administrator.
    if in_time(redfish.is_read_only(&credentials.user)).await == Ok(true) { Err(Error::ReadOnly) } else { Ok(reading) }
}

/// Succeeds if the BMC accepts the request, or the machine is in that state already. Only a later [`read`] proves the effect.
pub async fn switch(bmc: &Bmc, credentials: &[u8], action: PowerAction) -> Result<(), Error> {
    let (endpoint, credentials) = (Endpoint::parse(bmc)?, Credentials::parse(credentials)?);
    in_time(async {
        match endpoint {
            Endpoint::Redfish { url, fingerprint } => {
                Redfish::new(url, fingerprint, &credentials).await.switch(action).await
            }
            Endpoint::Ipmi { host, port } => Ipmi::new(host, port, credentials)?.switch(action).await,
        }
    })
    .await
}

async fn in_time<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(TIME_LIMIT, Box::pin(call)).await.unwrap_or(Err(Error::Silent))
}

/// For a BMC whose credentials the test has at hand.
#[cfg(any(test, feature = "emulator"))]
fn settings(url: &str, fingerprint: Option<&str>) -> Bmc {
    let name: berth_model::Name = "unused".parse().expect("the name is valid");
    let secret = berth_model::storage::SecretRef { project: name.clone(), name };
    Bmc { url: url.to_owned(), secret, fingerprint: fingerprint.map(str::to_owned) }
}
