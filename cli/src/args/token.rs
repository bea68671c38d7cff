//! Arguments of `berth token`, `berth login` and `berth authority`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::common::ObjectArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// List your tokens, or all tokens if you may see all accounts
    #[command(alias = "ls")]
    List,
    /// Create a token with which a program authenticates as an account; it is shown only once
    Create {
        /// Account of the token: your own, or, with the right account.update, one that has no more rights than you
        account: String,
        /// Name of the token [default: the account name and some letters]
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// How long the token is valid: 12h, 30d, at most a year
        #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "30d")]
        valid_for: Duration,
    },
    /// Delete a token; it is rejected from then on
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}

#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct JoinTokenArgs {
    /// How long the join token is valid: 15m, 2h, at most a day
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "15m")]
    pub(crate) valid_for: Duration,
}

fn parse_authority_hash(text: &str) -> Result<[u8; 32], String> {
    berth_pki::pin_from_text(text).ok_or_else(|| "the hash must have 64 hexadecimal digits".to_owned())
}

#[derive(Args, Debug)]
pub(crate) struct Login {
    /// Name under which your configuration stores the cluster; later commands select it with --cluster
    #[arg(long, value_name = "NAME", default_value = "berth")]
    pub(crate) context: String,
    /// Log in through the identity provider, in any browser, instead of with a token; the certificate is valid for 12 hours
    #[arg(long)]
    pub(crate) sso: bool,
    /// With --sso: hash of the cluster's authority, which an administrator finds with 'berth cluster status'; only
    /// needed for the first login
    #[arg(long, value_name = "HASH", requires = "sso", value_parser = parse_authority_hash)]
    pub(crate) authority: Option<[u8; 32]>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum AuthorityVerb {
    /// Show the current and former authority, and which controllers and hosts still use old certificates
    Show,
    /// Issue certificates with a new key; old certificates remain valid until the former authority is retired
    Replace,
    /// Encrypt all secrets with a new key, in the background; 'show' reports the progress
    Reseal,
    /// Reject all certificates of the former authority; operators renew theirs before that with 'berth auth renew'
    Retire {
        /// Also lock out hosts that still use old certificates or do not respond; they must join again with a token
        #[arg(long)]
        leave_behind: bool,
    },
}
