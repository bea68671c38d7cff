//! Accounts and roles as text.

use std::time::SystemTime;

use berth_model::Timestamp;
use berth_view::{AccountView, AuthorityStatusView, AuthorityView, RoleView, TokenView, WebSessionView, WhoAmIView};

use super::table::{Cell, Table};
use super::{Style, fields, format_age, text_or_dash};
use crate::args::sso::SingleSignOnSpec;

pub(crate) fn list(accounts: &[AccountView], style: Style) -> String {
    if accounts.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "ROLES", "AGE", "LOGINS"]);
    if accounts.iter().all(|one| one.logins.is_none()) {
        table.hide_column(3);
    }
    for one in accounts {
        let roles = one.roles.join(", ");
        let age = format_age(style.now.since(one.metadata.created_at));
        let mut methods = Vec::new();
        if let Some(logins) = &one.logins {
            methods.extend(logins.single_sign_on.then(|| "single sign-on".to_owned()));
            methods.extend(logins.password.then(|| "password".to_owned()));
            methods.extend(logins.passkeys.iter().map(|passkey| format!("passkey {:?}", passkey.name)));
        }
        table.add_row([
            Cell::plain(&one.metadata.name),
            Cell::plain(text_or_dash(&roles)),
            Cell::plain(age),
            Cell::plain(text_or_dash(&methods.join(", "))),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn single_sign_on(spec: &SingleSignOnSpec) -> String {
    let spec = spec.clone();
    let rows = [
        ("Issuer", Some(spec.issuer)),
        ("Client", Some(spec.client_id)),
        ("Client secret", spec.client_secret),
        ("Device client", spec.device_client_id),
        ("Device client secret", spec.device_client_secret),
        ("Scopes", Some(spec.scopes.join(", "))),
        ("Claim", spec.claim),
        ("Domain", spec.domain),
        ("Groups claim", spec.groups_claim),
        ("Existing accounts", Some(if spec.existing_accounts { "yes" } else { "no" }.into())),
        ("Authorities", spec.ca.map(|_| "its own".into())),
    ];
    let rows = rows.into_iter().filter_map(|(label, value)| Some((label, value?)));
    fields(&rows.chain(spec.roles.into_iter().map(|role| ("Role", role.into()))).collect::<Vec<_>>())
}

pub(crate) fn tokens(tokens: &[TokenView], style: Style) -> String {
    if tokens.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "PURPOSE", "GOOD FOR"]);
    for one in tokens {
        let left = one.expires_at.since(style.now);
        let left = match (one.used, left.0) {
            (true, _) => "used".to_owned(),
            (false, 0) => "expired".to_owned(),
            (false, _) => format_age(left),
        };
        table.add_row([Cell::plain(&one.metadata.name), Cell::plain(&one.purpose), Cell::plain(left)]);
    }
    table.render(style.colour)
}

pub(crate) fn sessions(sessions: &[WebSessionView], style: Style) -> String {
    if sessions.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["NAME", "ACCOUNT", "LOGIN", "FROM", "BROWSER", "AGE", "GOOD FOR"]);
    for one in sessions {
        table.add_row([
            Cell::plain(&one.metadata.name),
            Cell::plain(&one.account),
            Cell::plain(&one.method),
            Cell::plain(&one.address),
            Cell::plain(text_or_dash(&one.browser)),
            Cell::plain(format_age(style.now.since(one.metadata.created_at))),
            Cell::plain(format_age(one.expires_at.since(style.now))),
        ]);
    }
    table.render(style.colour)
}

pub(crate) fn authority(authority: &AuthorityView, style: Style) -> String {
    if authority.ended.is_empty() {
        return "no certificates were revoked\n".to_owned();
    }
    let mut table = Table::new(["ENDED", "AGE"]);
    for one in &authority.ended {
        table.add_row([Cell::plain(&one.who), Cell::plain(format_age(style.now.since(one.at)))]);
    }
    table.render(style.colour)
}

/// Shows the authorities, and which controllers and hosts still use old certificates.
pub(crate) fn authority_status(
    AuthorityStatusView { authority, behind }: &AuthorityStatusView,
    style: Style,
) -> String {
    let described = |pem: &str| match berth_pki::describe_ca(pem.as_bytes()) {
        Ok((fingerprint, until)) => {
            let left = until.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let left = Timestamp::from_millis(u64::try_from(left.as_millis()).unwrap_or(u64::MAX)).since(style.now);
            format!("{fingerprint}, valid for {}", format_age(left))
        }
        Err(_) => "none: certificates are issued outside the cluster".to_owned(),
    };
    let mut rows = vec![("Issues", described(&authority.certificate))];
    if !authority.former_certificate.is_empty() {
        let counts = if authority.former_counts { "still valid" } else { "retired" };
        rows.push(("Former", format!("{}; {counts}", described(&authority.former_certificate))));
    }
    if !authority.sealing_key.is_empty() {
        let state = if authority.sealing { "; secrets are still being encrypted with it" } else { "" };
        rows.push(("Sealing key", format!("{}{state}", authority.sealing_key)));
    }
    let mut text = fields(&rows);
    if !behind.is_empty() {
        let mut table = Table::new(["NOT YET FOLLOWED", "WHY"]);
        for one in behind {
            table.add_row([Cell::plain(&one.who), Cell::plain(&one.why)]);
        }
        text.push('\n');
        text.push_str(&table.render(style.colour));
    }
    text
}

/// Each role is a paragraph, because forty rights do not fit into a table row.
pub(crate) fn roles(roles: &[RoleView]) -> String {
    let mut text = Vec::new();
    for one in roles {
        let origin = if one.built_in { " (built in)" } else { "" };
        text.push(format!("{}{origin}\n{}", one.metadata.name, rights_lines(&one.rights)));
    }
    text.join("\n")
}

/// One line for each kind of object: `vm: create, delete, read`.
fn rights_lines(rights: &[String]) -> String {
    let mut kinds: Vec<(&str, Vec<&str>)> = Vec::new();
    for right in rights {
        let (kind, verb) = right.split_once('.').unwrap_or((right, ""));
        match kinds.iter_mut().find(|(known, _)| *known == kind) {
            Some((_, verbs)) => verbs.push(verb),
            None => kinds.push((kind, vec![verb])),
        }
    }
    let lines: Vec<_> = kinds.into_iter().map(|(kind, verbs)| format!("  {kind}: {}\n", verbs.join(", "))).collect();
    lines.concat()
}

pub(crate) fn whoami(one: &WhoAmIView) -> String {
    let roles = match (one.accounts_decide, one.roles.is_empty()) {
        (false, _) => "all rights: there are no accounts yet".to_owned(),
        (true, true) => "none".to_owned(),
        (true, false) => one.roles.join(", "),
    };
    fields(&[("You are", one.actor.clone()), ("Roles", roles)])
}

#[cfg(test)]
mod tests {
    use berth_proto::v1;

    use super::*;

    #[test]
    fn role_shows_rights_by_kind() {
        let role = RoleView::from(v1::Role {
            meta: Some(v1::Meta { name: "starter".into(), ..v1::Meta::default() }),
            rights: ["vm.read", "vm.power", "volume.read"].map(str::to_owned).to_vec(),
            built_in: false,
        });
        assert_eq!(roles(&[role]), "starter\n  vm: read, power\n  volume: read\n");
    }

    #[test]
    fn missing_roles_are_explained() {
        let of = |accounts_decide, grants| {
            let actor = "operator/ada".to_owned();
            whoami(&WhoAmIView::from(v1::WhoAmIResponse {
                actor,
                grants,
                accounts_decide,
                ..v1::WhoAmIResponse::default()
            }))
        };
        assert!(of(false, Vec::new()).contains("there are no accounts yet"));
        assert!(of(true, Vec::new()).contains("none"));
        let viewer = v1::Grant { role: "viewer".into(), project: "shop".into() };
        assert!(of(true, vec![viewer]).contains("viewer@shop"));
    }
}
