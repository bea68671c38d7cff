//! Arguments of `berth web`.

use clap::{Args, Subcommand};

#[derive(Args, Debug)]
pub(crate) struct Web {
    /// Only print the link, for a browser on another machine
    #[arg(long)]
    pub(crate) print: bool,
    /// Address at which the browser reaches the controllers [default: the first of their `api_names`, or the controller
    /// that answers]
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_server)]
    pub(crate) server: Option<String>,
    #[command(subcommand)]
    pub(crate) noun: Option<Noun>,
}

/// Also takes an address as it is copied from a browser.
fn parse_server(text: &str) -> Result<String, String> {
    let address = text.trim().trim_start_matches("https://").trim_end_matches('/');
    let is_plain = address.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte));
    if is_plain && !address.is_empty() {
        return Ok(address.to_owned());
    }
    Err("write a DNS name or an IP address, and the port, such as berth.example.com:7440".to_owned())
}

#[derive(Subcommand, Debug)]
pub(crate) enum Noun {
    /// List and end the sessions of browsers
    #[command(subcommand)]
    Session(SessionVerb),
}

#[derive(Subcommand, Debug)]
pub(crate) enum SessionVerb {
    /// List your sessions, or all sessions if you may see all accounts
    #[command(alias = "ls")]
    List,
    /// Log a browser out, and close its consoles
    End {
        /// Name of the session
        name: String,
    },
}
