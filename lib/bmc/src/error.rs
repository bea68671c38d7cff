//! Why a call to a BMC fails.

use berth_model::failover::{BmcCheck, PowerAction};

/// A clause with cause and remedy. It has no password, and the same fault gives the same text, because each new text of a
/// check is written to the cluster's log.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// Does not quote the URL, which may contain a password.
    #[error(
        "the URL {0}; write https://ADDRESS or https://ADDRESS/redfish/v1/Systems/ID for Redfish, or ipmi://ADDRESS"
    )]
    Url(&'static str),
    #[error("the fingerprint is invalid; give the SHA-256 of the BMC's certificate as 64 hexadecimal digits")]
    Fingerprint,
    #[error("IPMI has no certificate; omit the fingerprint")]
    FingerprintWithIpmi,
    #[error("the secret has the wrong form; store one line with USER:PASSWORD in it")]
    Secret,
    #[error("IPMI allows 16 bytes for the user and 20 for the password; shorten them, or use Redfish")]
    SecretTooLongForIpmi,

    #[error("the BMC does not answer in time; check its address, and that the controllers can reach it")]
    Silent,
    #[error("{0}; check the BMC's address, and that the controllers can reach it")]
    Unreachable(String),
    /// Says its own remedy.
    #[error("{0}")]
    Http(String),
    #[error(
        "no authority of the system vouches for the BMC's certificate; if it is the right one, set --fingerprint {0}"
    )]
    UntrustedCertificate(String),
    #[error("the BMC has another certificate than the pinned one; if it was replaced, set --fingerprint {0}")]
    OtherCertificate(String),
    #[error(
        "the key of the BMC's certificate cannot be verified; give it one with ECDSA, or RSA of at least 2048 bits"
    )]
    UnusableKey,
    #[error("the BMC rejects the user or the password; correct its secret")]
    Login,
    #[error("the BMC denies the request; give the account the role Operator, and change its initial password")]
    Rights,
    #[error("the account may only read; give it the role Operator")]
    ReadOnly,

    #[error("the BMC has nothing at {0}; check the URL, and that Redfish is enabled")]
    NotFound(String),
    #[error("the BMC answers with the status {0}; look into its log")]
    Status(u16),
    #[error("the BMC refers to another server or in a circle; give the URL of the server that has the system")]
    Redirect,
    #[error("the answer is not that of a Redfish system; check the BMC's URL")]
    NotRedfish,
    #[error("the BMC controls several systems; add the path of the right one to its URL: {0}")]
    SeveralSystems(String),
    #[error("the BMC does not offer the action {0}; update its firmware, or use IPMI")]
    Unsupported(&'static str),

    #[error("ipmitool is missing; install the package ipmitool on every controller, or use Redfish")]
    IpmitoolMissing,
    #[error("the BMC opens no IPMI session; enable IPMI 2.0 over LAN for the account, with cipher suite 17 or 3")]
    IpmiSession,
    #[error("ipmitool fails ({0}); look into the BMC's log")]
    Ipmitool(String),
}

impl Error {
    /// The text for a failed request to switch, which marks those that no repetition would mend.
    pub fn describe_for_switch(&self, action: PowerAction) -> String {
        match (self, action) {
            (Self::Rights, _) | (Self::Unsupported(_), PowerAction::Off) => format!("{}: {self}", BmcCheck::REFUSAL),
            _ => self.to_string(),
        }
    }
}
