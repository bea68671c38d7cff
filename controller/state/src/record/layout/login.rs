//! Layouts of passwords, passkeys and single sign-on.

use berth_model::login as model;
use berth_model::{Name, Revision, Timestamp, Uid};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::access::Grant;
use super::meta::Sealed;
use super::storage::SecretRef;

stored_enum! {
    SecondFactor = model::SecondFactor { Code(step: u64), Recovery(hash: [u8; 32]) }
    LoginChange = crate::logins::LoginChange {
        SetPassword { secrets: Sealed, recovery_codes: Option<Vec<[u8; 32]>> },
        RemovePassword,
        AddPasskey(passkey: Passkey),
        RemovePasskey(name: String),
        FollowProvider(user: ProviderUser),
    }
}

stored_struct! {
    LoginCommand = crate::logins::LoginCommand { account: Name, uid: Uid, session: Option<Name>, change: LoginChange }
    Logins = model::Logins {
        password: Option<Password>, passkeys: Vec<Passkey>, used_proofs: Vec<u64>, provider: Option<ProviderUser>,
    }
    Password = model::Password { secrets: Sealed, recovery_codes: Vec<[u8; 32]>, set_at: Revision }
    Passkey = model::Passkey { name: String, origin: String, id: Vec<u8>, credential: String, created_at: Timestamp }
    ProviderUser = model::ProviderUser { subject: String, grants: Vec<Grant> }
    SingleSignOn = model::SingleSignOn {
        issuer: String, client_id: String, client_secret: Option<SecretRef>, device_client_id: String,
        device_client_secret: Option<SecretRef>, scopes: Vec<String>, claim: String, domain: String, groups_claim: String,
        roles: Vec<(String, Grant)>, uses_existing_accounts: bool, ca: String,
    }
}
