//! Redfish: JSON over HTTPS, with the password in each request.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use berth_http::{Client, HttpError, Response, basic_authorization, printable, system_authorities};
use berth_model::failover::{BmcReading, PowerAction};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION};
use http::{HeaderMap, HeaderValue, Method};
use serde_json::{Value, json};
use url::Url;

use crate::certificate::{Fingerprint, Verifier};
use crate::credentials::Credentials;
use crate::endpoint::SYSTEMS_PATH;
use crate::error::Error;
use crate::machine_uuid;

/// The largest systems have some tens of KiB.
const MAX_BODY_BYTES: usize = 1 << 20;
/// BMCs redirect to add or remove a final slash.
const MAX_REDIRECTS: usize = 3;
const ACCOUNTS_PATH: &str = "/redfish/v1/AccountService/Accounts";
/// BMCs have at most this many, and each costs a request.
const MAX_ACCOUNTS: usize = 16;

pub(crate) struct Redfish {
    /// Of a system, or of their collection.
    url: Url,
    client: Client,
    verifier: Arc<Verifier>,
    authorization: HeaderValue,
}

impl Redfish {
    pub(crate) async fn new(url: Url, fingerprint: Option<Fingerprint>, credentials: &Credentials) -> Self {
        let verifier = Arc::new(match fingerprint {
            Some(fingerprint) => Verifier::pinned(fingerprint),
            None => Verifier::trusting(tokio::task::spawn_blocking(system_authorities).await.unwrap_or_default()),
        });
        let authorization = basic_authorization(format!("{}:{}", credentials.user, credentials.password).as_bytes());
        Self { url, client: Client::verifying(verifier.clone()), verifier, authorization }
    }

    pub(crate) async fn read(&self) -> Result<BmcReading, Error> {
        reading_of(&self.get(self.system_url().await?).await?)
    }

    /// Fails for a system that offers no way to cut its power. Some offer none while it is off.
    pub(crate) async fn read_switchable(&self) -> Result<BmcReading, Error> {
        let system = self.get(self.system_url().await?).await?;
        let reading = reading_of(&system)?;
        if !reading.is_off {
            reset_request(&system, PowerAction::Off)?;
        }
        Ok(reading)
    }

    /// Only the standard role says so for certain: vendors tie the power to privileges of their own.
    pub(crate) async fn is_read_only(&self, user: &str) -> Result<bool, Error> {
        let accounts = self.get(link(&self.url, ACCOUNTS_PATH)?).await?;
        for path in members_of(&accounts).take(MAX_ACCOUNTS) {
            let account = self.get(link(&self.url, path)?).await.unwrap_or_default();
            if account["UserName"] == user {
                // HPE names the nearest standard role, whatever else the account may do.
                let may_switch = account["Oem"]["Hpe"]["Privileges"]["VirtualPowerAndResetPriv"] == true;
                return Ok(account["RoleId"] == "ReadOnly" && !may_switch);
            }
        }
        Ok(false)
    }

    pub(crate) async fn switch(&self, action: PowerAction) -> Result<(), Error> {
        let url = self.system_url().await?;
        let system = self.get(url.clone()).await?;
        if has_reached(&system, action) {
            return Ok(());
        }
        let (target, body) = reset_request(&system, action)?;
        match self.send(Method::POST, link(&url, target)?, body.into()).await {
            Ok(_) => Ok(()),
            // Many BMCs refuse a request for the state that the machine has reached meanwhile.
            Err(Error::Status(_)) if self.get(url).await.is_ok_and(|system| has_reached(&system, action)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn system_url(&self) -> Result<Url, Error> {
        if self.url.path() != SYSTEMS_PATH {
            return Ok(self.url.clone());
        }
        let systems = self.get(self.url.clone()).await?;
        let mut paths: Vec<&str> = members_of(&systems).collect();
        paths.sort_unstable();
        match paths[..] {
            [] => Err(Error::NotRedfish),
            [path] if systems["Members@odata.nextLink"].is_null() => link(&self.url, path),
            _ => Err(Error::SeveralSystems(printable(&paths.join(", ")))),
        }
    }

    async fn get(&self, url: Url) -> Result<Value, Error> {
        let response = self.send(Method::GET, url, Bytes::new()).await?;
        let body = response.bytes(MAX_BODY_BYTES).await.map_err(|error| match error {
            HttpError::Permanent(_) => Error::NotRedfish,
            HttpError::Transient(_) | HttpError::Cancelled => self.explain(&error),
        })?;
        serde_json::from_slice(&body).map_err(|_| Error::NotRedfish)
    }

    async fn send(&self, method: Method, mut url: Url, body: Bytes) -> Result<Response, Error> {
        let json = HeaderValue::from_static("application/json");
        let mut headers = HeaderMap::from_iter([(AUTHORIZATION, self.authorization.clone()), (ACCEPT, json.clone())]);
        headers.insert("odata-version", HeaderValue::from_static("4.0"));
        if method == Method::POST {
            headers.insert(CONTENT_TYPE, json);
        }
        for _ in 0..=MAX_REDIRECTS {
            let sent = self.client.send(method.clone(), &url, headers.clone(), body.clone()).await;
            let response = sent.map_err(|error| self.explain(&error))?;
            match (response.status().as_u16(), response.header(LOCATION)) {
                (200..=299, _) => return Ok(response),
                (301 | 302 | 307 | 308, Some(location)) => url = link(&url, location)?,
                (401, _) => return Err(Error::Login),
                (403, _) => return Err(Error::Rights),
                (404, _) => return Err(Error::NotFound(printable(url.path()))),
                (status, _) => return Err(Error::Status(status)),
            }
        }
        Err(Error::Redirect)
    }

    fn explain(&self, error: &HttpError) -> Error {
        self.verifier.rejection().unwrap_or_else(|| match error {
            HttpError::Permanent(_) => Error::Http(error.to_string()),
            HttpError::Transient(_) | HttpError::Cancelled => Error::Unreachable(error.to_string()),
        })
    }
}

fn members_of(collection: &Value) -> impl Iterator<Item = &str> {
    collection["Members"].as_array().into_iter().flatten().filter_map(|member| member["@odata.id"].as_str())
}

fn reading_of(system: &Value) -> Result<BmcReading, Error> {
    // A chassis has a power state too, but it need not be that of the machine.
    if system["@odata.type"].as_str().is_some_and(|kind| !kind.contains("ComputerSystem.")) {
        return Err(Error::NotRedfish);
    }
    let machine_uuids = machine_uuid::from_redfish(system["UUID"].as_str().unwrap_or_default());
    Ok(BmcReading { machine_uuids, is_off: has_reached(system, PowerAction::Off) })
}

/// Its path and its body.
fn reset_request(system: &Value, action: PowerAction) -> Result<(&str, String), Error> {
    let reset = &system["Actions"]["#ComputerSystem.Reset"];
    let target = reset["target"].as_str().ok_or(Error::Unsupported("ComputerSystem.Reset"))?;
    Ok((target, json!({ "ResetType": reset_type(reset, action)? }).to_string()))
}

/// Resolves a reference. It must stay on the server, because the next request has the password.
fn link(from: &Url, reference: &str) -> Result<Url, Error> {
    from.join(reference).ok().filter(|url| url.origin() == from.origin()).ok_or(Error::Redirect)
}

fn has_reached(system: &Value, action: PowerAction) -> bool {
    match action {
        PowerAction::On => system["PowerState"] == "On",
        PowerAction::Off => system["PowerState"] == "Off",
        PowerAction::Reset => false,
    }
}

/// Never a graceful type, or the power button: those need the help of a system that may hang.
fn reset_type(reset: &Value, action: PowerAction) -> Result<&'static str, Error> {
    let choices: &[&str] = match action {
        PowerAction::On => &["On", "ForceOn"],
        PowerAction::Off => &["ForceOff"],
        PowerAction::Reset => &["ForceRestart", "PowerCycle"],
    };
    let Some(allowed) = reset["ResetType@Redfish.AllowableValues"].as_array() else { return Ok(choices[0]) };
    let choice = choices.iter().copied().find(|choice| allowed.iter().any(|value| value == choice));
    choice.ok_or(Error::Unsupported(choices[0]))
}
