//! Parses the settings of a BMC.

use berth_model::failover::Bmc;
use url::Url;

use crate::certificate::Fingerprint;
use crate::error::Error;

pub(crate) const SYSTEMS_PATH: &str = "/redfish/v1/Systems";
const IPMI_PORT: u16 = 623;
/// The settings are stored with their host.
const MAX_URL_BYTES: usize = 512;

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Endpoint {
    /// The path is that of a system, or [`SYSTEMS_PATH`].
    Redfish {
        url: Url,
        fingerprint: Option<Fingerprint>,
    },
    Ipmi {
        host: String,
        port: u16,
    },
}

impl Endpoint {
    pub(crate) fn parse(bmc: &Bmc) -> Result<Self, Error> {
        if bmc.url.len() > MAX_URL_BYTES {
            return Err(Error::Url("is too long"));
        }
        // The parser would drop them, but the stored text keeps them.
        if bmc.url.contains(|character: char| character.is_whitespace() || character.is_control()) {
            return Err(Error::Url("contains spaces"));
        }
        let mut url = Url::parse(&bmc.url).map_err(|_| Error::Url("is invalid"))?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        if host.is_empty() || url.port() == Some(0) || url.query().is_some() || url.fragment().is_some() {
            return Err(Error::Url("is invalid"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(Error::Url("contains credentials, which belong into the secret"));
        }
        let path = url.path().trim_end_matches('/');
        match url.scheme() {
            "https" => {
                if matches!(path, "" | "/redfish" | "/redfish/v1" | SYSTEMS_PATH) {
                    url.set_path(SYSTEMS_PATH);
                } else if !path.starts_with("/redfish/v1/") {
                    return Err(Error::Url("has a path outside Redfish"));
                }
                let fingerprint = bmc.fingerprint.as_deref().map(Fingerprint::parse).transpose()?;
                Ok(Self::Redfish { url, fingerprint })
            }
            "ipmi" if !path.is_empty() => Err(Error::Url("has a path")),
            "ipmi" if bmc.fingerprint.is_some() => Err(Error::FingerprintWithIpmi),
            "ipmi" => Ok(Self::Ipmi { host, port: url.port().unwrap_or(IPMI_PORT) }),
            "http" => Err(Error::Url("would send the password unencrypted")),
            _ => Err(Error::Url("has an unknown scheme")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{check_settings, settings};

    #[test]
    fn urls_name_a_system_or_lead_to_the_collection() {
        let parse = |url| Endpoint::parse(&settings(url, None)).unwrap();
        let redfish = |url: &str| Endpoint::Redfish { url: url.parse().unwrap(), fingerprint: None };
        for url in ["https://bmc", "https://bmc/", "https://bmc:443/redfish/v1/", "https://bmc/redfish/v1/Systems/"] {
            assert_eq!(parse(url), redfish("https://bmc/redfish/v1/Systems"), "{url}");
        }
        assert_eq!(parse("https://bmc/redfish/v1/Systems/1"), redfish("https://bmc/redfish/v1/Systems/1"));
        assert_eq!(parse("ipmi://bmc"), Endpoint::Ipmi { host: "bmc".into(), port: 623 });
        assert_eq!(parse("ipmi://[::1]:9623/"), Endpoint::Ipmi { host: "::1".into(), port: 9623 });
    }

    #[test]
    fn invalid_settings_are_refused_without_quoting_them() {
        let long = format!("https://{}", "a".repeat(MAX_URL_BYTES));
        let urls = "bmc bmc:623 ipmi:// ipmi://bmc:0 ipmi://bmc/1 http://bmc ssh://bmc https://bmc/login.html \
                    https://bmc?hunter2 https://root:hunter2@bmc ipmi://root:hunter2@bmc";
        for url in urls.split(' ').chain(["", "https://bmc\n", &long]) {
            let error = check_settings(&settings(url, None)).unwrap_err();
            assert!(matches!(error, Error::Url(_)) && !error.to_string().contains("hunter2"), "{url}: {error}");
        }
        assert_eq!(check_settings(&settings("https://bmc", Some("ab:cd"))), Err(Error::Fingerprint));
        assert_eq!(check_settings(&settings("ipmi://bmc", Some(&"a".repeat(64)))), Err(Error::FingerprintWithIpmi));
    }
}
