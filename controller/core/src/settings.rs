//! Admission of receivers, silences and single sign-on.

use berth_model::login::SingleSignOn;
use berth_model::session::UserData;
use berth_model::settings::{Receiver, Silence};
use berth_model::storage::SecretRef;
use berth_model::{Millis, Timestamp};
use berth_state::Cluster;
use berth_state::settings::SettingsCommand;

use crate::admit::{self, Target};
use crate::error::Error;
use crate::handle::{Answer, Caller, Control, RequiredRight};
use crate::ports::Seal;
use crate::problems::Kind;

/// Of all texts of one receiver or provider. A certificate takes two.
const MAX_KIB: usize = 32;
const MAX_GROUP_ROLES: usize = 1000;
const MAX_WORD_BYTES: usize = 200;
/// Each is an entry in the log.
const MIN_SIGN_OF_LIFE: Millis = Millis::seconds(300);
const MAX_SILENCE: Millis = Millis::seconds(366 * 86_400);

pub fn invalid(message: impl Into<String>) -> Error {
    Error::invalid("BE-1170", message.into())
}

fn require(holds: bool, message: &str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(invalid(message)) }
}

fn check_size<'a>(texts: impl Iterator<Item = &'a String>) -> Result<(), Error> {
    require(
        texts.map(|text| text.len() + 1).sum::<usize>() <= MAX_KIB << 10,
        &format!("the settings exceed {MAX_KIB} KiB"),
    )
}

pub(crate) fn check_has_no_revision(target: &Target) -> Result<(), Error> {
    require(target.expected_revision.is_none(), "this request takes no expected revision")
}

pub fn check_receiver(Receiver { url, from, to, user, ca, sign_of_life, .. }: &Receiver) -> Result<(), Error> {
    check_size([url, from, user, ca].into_iter().chain(to))?;
    require(sign_of_life.is_none_or(|every| every >= MIN_SIGN_OF_LIFE), "signs of life are at least five minutes apart")
}

/// In any letter case, and also as the name of its alert.
pub fn parse_kind(text: &str) -> Result<String, Error> {
    let wanted = text.trim_start_matches("Berth");
    let names = || Kind::ALL.iter().map(|kind| kind.name());
    let found = names().find(|name| name.eq_ignore_ascii_case(wanted)).or_else(|| text.is_empty().then_some(""));
    found
        .map(String::from)
        .ok_or_else(|| invalid(format!("kind must be one of {}", names().collect::<Vec<_>>().join(", "))))
}

pub fn check_silence(Silence { object, until, comment, .. }: &Silence, now: Timestamp) -> Result<(), Error> {
    object
        .splitn(2, '/')
        .filter(|_| !object.is_empty())
        .try_for_each(|name| admit::parse_name("object", name).map(drop))?;
    require(comment.len() <= MAX_WORD_BYTES, &format!("the comment is longer than {MAX_WORD_BYTES} bytes"))?;
    require(now < *until && until.since(now) <= MAX_SILENCE, "a silence lasts from a second to a year")
}

/// Fills in the defaults.
pub fn complete_provider(mut provider: SingleSignOn) -> Result<SingleSignOn, Error> {
    let has_domain = !provider.domain.is_empty();
    if provider.scopes.is_empty() {
        provider.scopes =
            ["openid", "profile"].into_iter().chain(has_domain.then_some("email")).map(String::from).collect();
    }
    let name_claim = if has_domain { "email" } else { "preferred_username" };
    for (claim, default) in [(&mut provider.claim, name_claim), (&mut provider.groups_claim, "groups")] {
        if claim.is_empty() {
            *claim = default.into();
        }
    }
    let SingleSignOn { issuer, client_id, device_client_id, scopes, claim, domain, groups_claim, roles, ca, .. } =
        &provider;
    let groups = || roles.iter().map(|(group, _)| group);
    check_size(
        [issuer, client_id, device_client_id, claim, domain, groups_claim, ca]
            .into_iter()
            .chain(scopes)
            .chain(groups()),
    )?;
    require(roles.len() <= MAX_GROUP_ROLES, &format!("groups have at most {MAX_GROUP_ROLES} roles"))?;
    require(!client_id.is_empty(), "the client ID is missing")?;
    require(!domain.contains(['@', ' ']), "the domain is what follows the @ of an address")?;
    // Anonymous clients get this text.
    require(!ca.contains("PRIVATE KEY"), "ca has a private key; give only certificates")?;
    require(scopes.iter().any(|scope| scope == "openid"), "without the scope openid, the provider issues no ID token")?;
    require(groups().all(|group| !group.is_empty()), "a role names no group; * means all users")?;
    require(
        provider.uses_existing_accounts || !roles.is_empty(),
        "nobody could log in: give a group a role, or allow existing accounts",
    )?;
    require(
        provider.device_client_secret.is_none() || !device_client_id.is_empty(),
        "the secret of the command line's client needs the ID of that client",
    )?;
    require(
        has_domain || issuer != "https://accounts.google.com",
        "anybody can have an account at Google; name your domain",
    )?;
    Ok(provider)
}

pub(crate) fn open_secret(
    view: &Cluster,
    seal: &dyn Seal,
    secret: Option<&SecretRef>,
) -> Result<Option<UserData>, Error> {
    secret.map(|secret| admit::use_secret(view, &secret.project, secret.name.as_str(), seal)).transpose()
}

impl Control {
    /// For a receiver or a provider. Whoever has named the secret had the right to use it.
    pub fn secret_of_setting(&self, view: &Cluster, secret: Option<&SecretRef>) -> Result<Option<UserData>, Error> {
        open_secret(view, &*self.seal, secret)
    }

    pub async fn change_settings(
        &self,
        caller: &Caller,
        target: &Target,
        command: &SettingsCommand,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::AnyRole, |_| {
            check_has_no_revision(target)?;
            Ok(command.clone().into())
        })
        .await
    }
}
