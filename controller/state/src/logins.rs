//! Commands about the ways in which accounts log in.

use berth_model::access::Account;
use berth_model::credential::Sha256Hash;
use berth_model::login::{Passkey, ProviderUser};
use berth_model::{Name, Sealed, Uid};

use crate::Cluster;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoginCommand {
    pub account: Name,
    pub uid: Uid,
    /// The session that asks. It must still exist, and is not ended.
    pub session: Option<Name>,
    pub change: LoginChange,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoginChange {
    /// Without recovery codes, the present ones stay.
    SetPassword {
        secrets: Sealed,
        recovery_codes: Option<Vec<Sha256Hash>>,
    },
    RemovePassword,
    AddPasskey(Passkey),
    RemovePasskey(String),
    /// Creates the account of a user of the identity provider, or lets its roles follow its groups.
    FollowProvider(ProviderUser),
}

impl LoginChange {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::SetPassword { .. } => "SetPassword",
            Self::RemovePassword => "RemovePassword",
            Self::AddPasskey(_) => "AddPasskey",
            Self::RemovePasskey(_) => "RemovePasskey",
            Self::FollowProvider(_) => "FollowProvider",
        }
    }
}

impl Cluster {
    /// Whether the cluster version has passwords, passkeys and confirmations.
    pub fn has_logins(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    pub fn passkey(&self, id: &[u8]) -> Option<(&Account, &Passkey)> {
        let mut accounts = self.accounts.values();
        accounts
            .find_map(|account| Some((&**account, account.logins.passkeys.iter().find(|passkey| passkey.id == id)?)))
    }
}
