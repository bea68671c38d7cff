//! Commands about receivers, silences and single sign-on.

use std::sync::Arc;

use berth_model::access::Grant;
use berth_model::login::SingleSignOn;
use berth_model::settings::Settings;
use berth_model::storage::SecretRef;
use berth_model::{Meta, Name, Uid};

use super::notifications;
use crate::settings::SettingsCommand;
use crate::{Change, Cluster, ObjectVersions, Outcome, Rejection};

const MAX_RECEIVERS: usize = 20;
const MAX_SILENCES: usize = 1000;

pub(super) fn refused(reason: impl Into<String>) -> Rejection {
    Rejection::SettingRefused { reason: reason.into() }
}

/// For an object of which the cluster has one.
pub(super) fn new_meta(cluster: &Cluster, name: &str) -> Meta {
    let uid = cluster.info.map_or_else(|| Uid::from_bits(0), |info| info.id.0);
    Meta::new(Name::default_project(), name.parse().expect("a word is a DNS label"), uid, cluster.last_entry_time)
}

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &SettingsCommand,
) -> Result<Outcome, Rejection> {
    let mut settings = cluster.settings.as_deref().cloned().unwrap_or_else(|| Settings {
        meta: new_meta(cluster, Settings::NAME),
        receivers: [].into(),
        silences: Vec::new(),
        single_sign_on: None,
        audit_retention: None,
    });
    let missing = |kind: &str, name: String| Rejection::NotFound { kind: kind.into(), name };
    let check_secret = |SecretRef { project, name }: &SecretRef| {
        cluster.secret(project, name).map(drop).ok_or_else(|| missing("secret", name.to_string()))
    };
    match command {
        SettingsCommand::PutReceiver { name, receiver } => {
            receiver.secret.iter().try_for_each(check_secret)?;
            settings.receivers.insert(name.clone(), receiver.clone());
        }
        SettingsCommand::DeleteReceiver { name } => {
            settings.receivers.remove(name).ok_or_else(|| missing("receiver", name.to_string()))?;
        }
        SettingsCommand::PutSilence(new) => {
            let now = cluster.certain_time();
            settings.silences.retain(|old| old.until > now && (&old.kind, &old.object) != (&new.kind, &new.object));
            settings.silences.push(new.clone());
        }
        SettingsCommand::DeleteSilence { kind, object } => {
            let position = settings.silences.iter().position(|own| own.kind == *kind && own.object == *object);
            settings
                .silences
                .remove(position.ok_or_else(|| missing("silence for", format!("{kind} {object}").trim().into()))?);
        }
        SettingsCommand::SetAuditRetention(span) => settings.audit_retention = Some(*span),
        SettingsCommand::SetSingleSignOn(None) => settings.single_sign_on = None,
        SettingsCommand::SetSingleSignOn(Some(provider)) => {
            if cluster.accounts.is_empty() {
                return Err(refused("create your own account first, or the first user would lock you out"));
            }
            provider.secrets().try_for_each(check_secret)?;
            super::account::check_roles_exist(
                cluster,
                &provider.roles.iter().map(|(_, grant)| grant.clone()).collect(),
            )?;
            settings.single_sign_on = Some((**provider).clone());
        }
        SettingsCommand::NoteProblems { .. } | SettingsCommand::NoteDelivery { .. } => {}
    }
    if let SettingsCommand::SetSingleSignOn(provider) = command {
        check_admin_can_log_in(cluster, provider.as_deref())?;
    }
    if settings.receivers.len() > MAX_RECEIVERS || settings.silences.len() > MAX_SILENCES {
        return Err(refused(format!("a cluster has at most {MAX_RECEIVERS} receivers and {MAX_SILENCES} silences")));
    }
    put(cluster, changes, settings);
    notifications::update(cluster, changes, command);
    Ok(Outcome::Done)
}

/// Invariant: No command locks everybody out.
fn check_admin_can_log_in(cluster: &Cluster, provider: Option<&SingleSignOn>) -> Result<(), Rejection> {
    let mut admins = cluster.accounts.values().filter(|account| account.grants.iter().any(Cluster::is_admin_grant));
    if admins.any(|admin| admin.logins.provider.iter().all(|user| super::login::is_user_of(user, provider))) {
        return Ok(());
    }
    Err(refused("all administrators log in at the present provider; create one by hand first"))
}

/// For a role or a project that is deleted. A later one with its name is a different one.
pub(super) fn remove_group_roles(cluster: &mut Cluster, changes: &mut Vec<Change>, is_gone: impl Fn(&Grant) -> bool) {
    let Some(mut settings) = cluster.settings.as_deref().cloned() else { return };
    if let Some(provider) = &mut settings.single_sign_on {
        provider.roles.retain(|(_, grant)| !is_gone(grant));
    }
    put(cluster, changes, settings);
}

fn put(cluster: &mut Cluster, changes: &mut Vec<Change>, mut settings: Settings) {
    if cluster.settings.as_deref() == Some(&settings) {
        return;
    }
    let revision = cluster.next_revision();
    settings.meta.revision = revision;
    let after = Arc::new(settings);
    let before = cluster.settings.replace(Arc::clone(&after));
    changes.push(Change { revision, object: ObjectVersions::Settings { before, after: Some(after) } });
}
