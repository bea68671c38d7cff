//! Which account a user of the identity provider has, and with which roles.

use std::collections::BTreeSet;

use berth_model::login::{ProviderUser, SingleSignOn};
use berth_model::{Name, Uid};
use berth_state::logins::{LoginChange, LoginCommand};
use berth_state::{Body, Cluster};

use crate::error::{Error, ErrorKind};
use crate::handle::{Consistency, Control};

/// From a verified ID token.
#[derive(Clone, Debug)]
pub struct User {
    /// Issuer and subject.
    pub subject: String,
    /// The claim with the name.
    pub name: String,
    pub groups: Vec<String>,
}

fn denied(message: String) -> Error {
    Error::new(ErrorKind::Denied, "BE-4010", message).hint("ask an administrator of the cluster")
}

fn without_domain<'a>(provider: &SingleSignOn, name: &'a str) -> Result<&'a str, Error> {
    match name.rsplit_once('@') {
        _ if provider.domain.is_empty() => Ok(name),
        Some((own, domain)) if domain.eq_ignore_ascii_case(&provider.domain) => Ok(own),
        _ => Err(denied(format!("{name:?} is no address at {}", provider.domain))),
    }
}

/// The account, and what must change first. None if only an account that was made by hand would do.
fn decide(view: &Cluster, provider: &SingleSignOn, user: &User) -> Result<Option<(Name, Option<ProviderUser>)>, Error> {
    let name = without_domain(provider, &user.name)?;
    let roles =
        provider.roles.iter().filter(|(group, _)| group == SingleSignOn::EVERYBODY || user.groups.contains(group));
    let grants: BTreeSet<_> = roles.map(|(_, grant)| grant.clone()).collect();
    for account in view.accounts.values() {
        if let Some(known) = account.logins.provider.as_ref().filter(|known| known.subject == user.subject) {
            let is_current = known.grants == grants && grants.is_subset(&account.grants);
            let change = (!is_current).then(|| ProviderUser { grants, ..known.clone() });
            return Ok(Some((account.meta.name.clone(), change)));
        }
    }
    let by_hand = view.accounts.get(name).filter(|account| account.logins.provider.is_none());
    if let Some(account) = by_hand.filter(|_| provider.uses_existing_accounts) {
        return Ok(Some((account.meta.name.clone(), None)));
    }
    if provider.roles.is_empty() {
        return Ok(None);
    }
    if grants.is_empty() {
        return Err(denied(format!(
            "none of your groups has a role here; the provider names these: {:?}",
            user.groups
        )));
    }
    let label = name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    match label.trim_matches('-').parse::<Name>() {
        Ok(name) if view.accounts.contains_key(&name) => {
            Err(denied(format!("account {name} belongs to somebody else")))
        }
        Ok(name) => Ok(Some((name, Some(ProviderUser { subject: user.subject.clone(), grants })))),
        Err(_) => Err(denied(format!("no account can be named after {name:?}"))),
    }
}

impl Control {
    /// Creates the account or changes its roles if need be. None if the user has none, and no groups have roles.
    pub async fn account_of_user(&self, provider: &SingleSignOn, user: &User) -> Result<Option<Name>, Error> {
        let view = self.view(Consistency::Linearizable).await?;
        let Some((account, change)) = decide(&view, provider, user)? else { return Ok(None) };
        if let Some(user) = change {
            let (uid, change) = (Uid::from_bits(self.environment.random()), LoginChange::FollowProvider(user));
            let command = LoginCommand { account: account.clone(), uid, session: None, change };
            self.propose_internal(Body::Login(Box::new(command))).await?;
        }
        Ok(Some(account))
    }
}

#[cfg(test)]
mod tests {
    use berth_model::access::Grant;
    use berth_model::testing::{name, operator_actor};
    use berth_state::testing::World;

    use super::*;
    use crate::in_memory::TestController;

    #[tokio::test]
    async fn account_follows_its_user_and_no_namesake() {
        let (mut world, admin) = (World::new(), operator_actor().name);
        let grant = |role| Grant { role: name(role), project: None };
        let grants = [grant("cluster-admin")].into();
        world.apply_ok(Body::CreateAccount { uid: Uid::from_bits(1), name: name(&admin), labels: [].into(), grants });
        let control = TestController::new(&world.cluster, |_, _| {}).control;
        let roles = vec![("ops".into(), grant("operator")), ("audit".into(), grant("viewer"))];
        let provider = SingleSignOn { domain: "example.com".into(), roles, ..SingleSignOn::default() };
        for (subject, address, group, expected) in [
            ("1", "Jo.Doe@Example.com", "ops", Some(vec![grant("operator")])),
            ("1", "renamed@example.com", "audit", Some(vec![grant("viewer")])),
            ("2", "jo-doe@example.com", "ops", None),
            ("2", &format!("{admin}@example.com"), "ops", None),
            ("2", "al@example.com.example.org", "ops", None),
            ("2", "al@example.com", "sales", None),
            ("1", "renamed@example.com", "sales", Some(Vec::new())),
        ] {
            let user = User { subject: subject.into(), name: address.into(), groups: vec![group.into()] };
            let account = control.account_of_user(&provider, &user).await.ok().flatten();
            let found =
                account.map(|own| (own.clone(), Vec::from_iter(control.applied_state().accounts[&own].grants.clone())));
            assert_eq!(found, expected.map(|grants| (name("jo-doe"), grants)), "{address} in {group}");
        }
    }
}
