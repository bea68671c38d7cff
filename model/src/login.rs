//! How accounts log in: passwords, passkeys and single sign-on (decision 42).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::access::Grant;
use crate::credential::Sha256Hash;
use crate::storage::SecretRef;
use crate::{Revision, Sealed, Timestamp};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Logins {
    pub password: Option<Password>,
    /// By name.
    pub passkeys: Vec<Passkey>,
    /// The time steps of the last one-time codes, and the last challenges. The newest step alone would lock the owner out after
    /// a clock was ahead.
    pub used_proofs: Vec<u64>,
    /// Present if single sign-on has made the account.
    pub provider: Option<ProviderUser>,
}

impl Logins {
    pub fn count(&self) -> usize {
        self.passkeys.len() + usize::from(self.password.is_some()) + usize::from(self.provider.is_some())
    }

    /// Whether it is still unused. A one-time code must have been verified before.
    pub fn accepts(&self, factor: SecondFactor) -> bool {
        match factor {
            SecondFactor::Code(step) => !self.used_proofs.contains(&step),
            SecondFactor::Recovery(hash) => {
                self.password.iter().any(|password| password.recovery_codes.contains(&hash))
            }
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Password {
    /// Its hash, and the secret of the one-time codes.
    pub secrets: Sealed,
    pub recovery_codes: Vec<Sha256Hash>,
    /// Tells it from earlier passwords, also when it is sealed again.
    pub set_at: Revision,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SecondFactor {
    /// The time step of a one-time code.
    Code(u64),
    Recovery(Sha256Hash),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Passkey {
    pub name: String,
    /// Of the only page at which it works.
    pub origin: String,
    /// Unique in the cluster.
    pub id: Vec<u8>,
    /// Public key and counter, as JSON.
    pub credential: String,
    pub created_at: Timestamp,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProviderUser {
    /// Issuer and subject, which stay when a user is renamed.
    pub subject: String,
    /// Those that the account has from its groups.
    pub grants: BTreeSet<Grant>,
}

/// An OpenID Connect provider.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SingleSignOn {
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<SecretRef>,
    /// The client of the command line; empty if it is the same.
    pub device_client_id: String,
    /// Anonymous callers get its data.
    pub device_client_secret: Option<SecretRef>,
    pub scopes: Vec<String>,
    pub claim: String,
    /// If not empty, the claim is an address there.
    pub domain: String,
    pub groups_claim: String,
    pub roles: Vec<(String, Grant)>,
    /// Whether users log in by their name to accounts that were made by hand.
    pub uses_existing_accounts: bool,
    /// In PEM; empty means those of the machine.
    pub ca: String,
}

impl SingleSignOn {
    /// The group of all users.
    pub const EVERYBODY: &str = "*";

    pub fn secrets(&self) -> impl Iterator<Item = &SecretRef> {
        self.client_secret.iter().chain(&self.device_client_secret)
    }
}
