//! `berth-controller invite-admin`: the way back in when no administrator has access any more.
//!
//! Whoever can read a controller's keys can issue any certificate anyway. This command goes through the running
//! controller instead, so that the audit log has it. The invitation is an ordinary one, which every cluster version
//! can store.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use berth_control::Environment as _;
use berth_pki::{Credentials, Token};
use berth_proto::v1;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use tonic::{Code, Status};

use crate::config::Config;
use crate::environment::SystemEnvironment;
use crate::peers::PeerConnector;

/// As long as the invitations of `berth account invite` are valid by default.
const VALID_MINUTES: u64 = 15;
/// Enough for an election.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Let an administrator log in again, after the certificates of all have expired or are lost
///
/// Prints a 'berth login' command. This controller must be running. The audit log records the invitation.
#[derive(Debug, clap::Args)]
pub struct InviteAdmin {
    /// Account with the role cluster-admin; needed only if there are several
    pub account: Option<String>,
    /// Configuration file of this controller
    #[arg(long, value_name = "FILE", default_value = "/etc/berth/controller.toml")]
    pub config: PathBuf,
}

impl InviteAdmin {
    /// Creates the invitation and returns instructions for the operator.
    pub fn run(&self) -> anyhow::Result<String> {
        let config = Config::load(&self.config)?;
        let (tls, address) = (&config.tls, config.api_address());
        let credentials = Credentials::load_files(&tls.ca, &tls.cert, &tls.key).context(
            "cannot use this controller's certificate; run this command as root. If the certificate has expired, first \
             stop each controller, run 'berth-controller renew' on its machine, and start it again",
        )?;
        let ca = berth_pki::read_certificates(&tls.ca)?;
        let name = format!("invite-admin-{:06x}", SystemEnvironment.random() & 0xff_ffff);
        let token = Token::generate(&name, berth_pki::pin_of(&ca)?)?;
        let request = v1::InviteAdminRequest {
            account: self.account.clone().unwrap_or_default(),
            token: name,
            hash: token.secret_hash().to_vec(),
            lasting_seconds: VALID_MINUTES * 60,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let answer = runtime.block_on(async {
            let mut client = PeerServiceClient::new(PeerConnector::new(credentials).controller_channel(address));
            let answer = tokio::time::timeout(TIMEOUT, client.invite_admin(request)).await;
            answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("it has not answered in time")))
        });
        let account = answer.map_err(|status| describe(&status, address))?.into_inner().account;
        Ok(format!(
            "To log in as {account} within {VALID_MINUTES} minutes, open https://{address}/login#code={} or run this on your own \
             machine:\n\
             berth login --token {} --endpoint {}\n",
            token.reveal_secret(),
            *token.reveal(),
            berth_text::shell::quote(address)
        ))
    }
}

fn describe(status: &Status, address: &str) -> anyhow::Error {
    let hint = match status.code() {
        Code::Unimplemented => Some("restart it, because an earlier release is running".to_owned()),
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown => {
            Some("it must be running, and so must a majority of all controllers".to_owned())
        }
        _ => berth_proto::status::from_status(status).hint,
    };
    let hint = hint.map_or_default(|hint| format!("\nhint: {hint}"));
    anyhow!("the controller at {address} has created no invitation: {}{hint}", status.message())
}
