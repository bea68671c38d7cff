//! Changes of passwords and passkeys, and which sessions may make them (decision 42).

use berth_model::access::Account;
use berth_model::credential::{Sha256Hash, Token, TokenPurpose};
use berth_model::session::UserData;
use berth_model::{Millis, Name, Timestamp};
use berth_state::logins::{LoginChange, LoginCommand};
use berth_state::{Body, Cluster, Rejection};

use crate::admit::{self, Target};
use crate::error::{Error, ErrorKind};
use crate::handle::{Answer, Caller, Control, RequiredRight};

/// Enough to install an app for one-time codes.
const CONFIRMED_FOR: Millis = Millis::seconds(600);

/// The one answer to all wrong attempts.
pub fn wrong_login() -> Error {
    Error::new(ErrorKind::Denied, "BE-4014", "the account, its password, the code or the passkey is wrong")
        .hint("each code works once; wait for the next")
}

/// The hash of the confirmation of a session, and when it ends.
pub fn confirmation_of(session: &Token) -> Option<(Sha256Hash, Timestamp)> {
    let TokenPurpose::Session(own) = &session.purpose else { return None };
    Some((own.confirmation?, session.meta.created_at.plus(CONFIRMED_FOR)))
}

pub(crate) fn password_context(account: &Account) -> Vec<u8> {
    format!("password {}", account.meta.uid).into_bytes()
}

/// A browser may be all that the owner has (invariant: No command locks everybody out).
fn check_login_remains(view: &Cluster, caller: &Caller, command: &LoginCommand) -> Result<(), Rejection> {
    let removes = matches!(command.change, LoginChange::RemovePassword | LoginChange::RemovePasskey(_));
    let is_own = command.session.is_some() && caller.actor.name == command.account.as_str();
    if removes && is_own && view.accounts.get(&command.account).is_some_and(|account| account.logins.count() == 1) {
        return Err(Rejection::SettingRefused { reason: "this is your only way to log in; add another first".into() });
    }
    Ok(())
}

impl Control {
    pub fn is_confirmed(&self, session: &Name, hash: &Sha256Hash) -> bool {
        let confirmation = self.applied_state().tokens.get(session).and_then(|token| confirmation_of(token));
        confirmation.is_some_and(|(own, until)| own == *hash && self.now() < until)
    }

    /// A hash that only the controllers can compute.
    pub fn keyed_hash(&self, hash: Sha256Hash) -> Sha256Hash {
        self.seal.keyed_hash(hash)
    }

    /// None also if the key was lost in a restore.
    pub fn open_password(&self, account: &Account) -> Option<UserData> {
        self.seal.open(&account.logins.password.as_ref()?.secrets, &password_context(account)).ok()
    }

    pub fn seal_password(&self, account: &Account, secrets: &[u8]) -> Result<berth_model::Sealed, Error> {
        self.seal
            .seal(secrets, &password_context(account))
            .map_err(|cause| Error::new(ErrorKind::Internal, "BE-9001", cause))
    }

    /// `session` is that of the caller, which has been confirmed.
    pub async fn change_login(
        &self,
        caller: &Caller,
        target: &Target,
        session: Option<&Name>,
        change: impl Fn(&Account) -> Result<LoginChange, Error>,
    ) -> Result<Answer, Error> {
        let right = if target.name == caller.actor.name {
            RequiredRight::None
        } else {
            RequiredRight::ClusterWide(berth_model::access::Right::AccountUpdate)
        };
        self.propose_change(caller, right, |view| {
            crate::settings::check_has_no_revision(target)?;
            let account = admit::find_account(view, target)?;
            let (name, uid) = (account.meta.name.clone(), account.meta.uid);
            let command = LoginCommand { account: name, uid, session: session.cloned(), change: change(account)? };
            check_login_remains(view, caller, &command)?;
            Ok(Body::Login(Box::new(command)))
        })
        .await
    }
}
