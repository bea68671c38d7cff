//! Arguments of `berth account`, `berth role` and `berth auth`.

use clap::Subcommand;

use super::common::{ObjectArgs, SelectorArgs, parse_key_value};
use super::token::JoinTokenArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// List the accounts that you may see, with their roles
    #[command(alias = "ls")]
    List(SelectorArgs),
    /// Create an account for a person or program
    ///
    /// A certificate has the rights of the account with its name. The first account must be your own, with the name in
    /// your certificate and the role cluster-admin. Until it exists, every operator certificate grants all rights;
    /// afterwards, only roles do.
    Create {
        /// Name of the account, a DNS label; if there already is a certificate for it, the name in that certificate
        name: String,
        /// Role to grant, in one project or, without @PROJECT, in the whole cluster; may be repeated
        #[arg(long = "role", value_name = "ROLE[@PROJECT]", value_parser = parse_grant, value_delimiter = ',')]
        roles: Vec<Grant>,
        /// Label to add; may be repeated
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
        labels: Vec<(String, String)>,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// Grant roles to an account, and revoke them
    #[command(after_help = super::common::UPDATE_HELP)]
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        /// Role to grant, in one project or, without @PROJECT, in the whole cluster; may be repeated
        #[arg(
            long = "grant",
            alias = "give",
            value_name = "ROLE[@PROJECT]",
            value_parser = parse_grant,
            value_delimiter = ',',
            required_unless_present = "take"
        )]
        give: Vec<Grant>,
        /// Role to revoke; may be repeated
        #[arg(long = "revoke", alias = "take", value_name = "ROLE[@PROJECT]", value_parser = parse_grant, value_delimiter = ',')]
        take: Vec<Grant>,
    },
    /// Remove the password or a passkey with which an account logs in to the web console
    #[command(group = clap::ArgGroup::new("login").required(true))]
    RemoveLogin {
        /// Name of the account
        name: String,
        /// Remove the password, with its second factor
        #[arg(long, group = "login")]
        password: bool,
        /// Remove this passkey; 'berth account list' shows the names
        #[arg(long, value_name = "NAME", group = "login", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        passkey: Option<String>,
    },
    /// Invite a person to this account, with a command for a certificate or a link for a browser
    Invite {
        /// Name of the account
        name: String,
        #[command(flatten)]
        join_token: JoinTokenArgs,
    },
    /// Delete an account, and revoke its certificates and tokens
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}

#[derive(Subcommand, Debug)]
pub(crate) enum RoleVerb {
    /// List roles and their rights
    #[command(alias = "ls")]
    List,
    /// Create a role
    Create {
        /// Name of the role, a DNS label
        name: String,
        /// Right, such as vm.read, or vm.* for all rights of a kind; may be repeated; 'berth role list' shows all rights
        #[arg(long = "right", value_name = "RIGHT", value_delimiter = ',', required = true)]
        rights: Vec<String>,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// Replace the rights of a role, for all accounts that have it
    #[command(after_help = super::common::UPDATE_HELP)]
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        /// Right that the role has from now on; rights that are not listed are removed; may be repeated
        #[arg(long = "right", value_name = "RIGHT", value_delimiter = ',', required = true)]
        rights: Vec<String>,
    },
    /// Delete a role that no account has
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}

#[derive(Subcommand, Debug)]
pub(crate) enum AuthVerb {
    /// Show your identity and your roles
    #[command(name = "whoami")]
    WhoAmI,
    /// Renew your certificate before it expires
    Renew,
    /// Revoke all certificates and tokens of an identity and close its connections, such as after a key was lost
    Revoke {
        /// Identity: operator/NAME, host/NAME or controller/NAME
        #[arg(value_name = "ROLE/NAME", value_parser = parse_identity)]
        identity: (i32, String),
    },
    /// Check whether you have a right; exit with 0 for yes and 4 for no
    CanI {
        /// Right to check, such as vm.create
        right: String,
        /// Check it for the whole cluster instead of the project
        #[arg(long)]
        everywhere: bool,
    },
}

/// A role and the project in which it is granted; an empty project means the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Grant {
    pub(crate) role: String,
    pub(crate) project: String,
}

/// Parses an identity such as `host/h1`.
fn parse_identity(text: &str) -> Result<(i32, String), String> {
    use berth_proto::v1::IdentityRole;
    let (role, name) = text
        .split_once('/')
        .ok_or_else(|| format!("{text:?} is not an identity; use operator/NAME, host/NAME or controller/NAME"))?;
    let role = match role {
        "controller" => IdentityRole::Controller,
        "host" => IdentityRole::Host,
        "operator" => IdentityRole::Operator,
        _ => return Err(format!("unknown identity type {role:?}; use operator, host or controller")),
    };
    Ok((role.into(), name.to_owned()))
}

pub(crate) fn parse_grant(text: &str) -> Result<Grant, String> {
    let (role, project) = match text.split_once('@') {
        Some((_, "")) => return Err(format!("the project after the @ is missing in {text:?}")),
        Some(parts) => parts,
        None => (text, ""),
    };
    Ok(Grant { role: role.to_owned(), project: project.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_has_optional_project() {
        let of = |role: &str, project: &str| Grant { role: role.into(), project: project.into() };
        assert_eq!(parse_grant("viewer@shop"), Ok(of("viewer", "shop")));
        assert_eq!(parse_grant("viewer"), Ok(of("viewer", "")));
        assert!(parse_grant("viewer@").is_err(), "a missing project must not grant the role in the whole cluster");
    }
}
