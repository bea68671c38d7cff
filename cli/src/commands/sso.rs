//! `berth login --sso`: the user logs in at the cluster's identity provider, in a browser, and gets a certificate for 12
//! hours.
//!
//! No refresh token is stored, so anyone who gets hold of this machine later finds only an expired certificate.

use berth_oidc::{LoginError, Provider, ProviderError};
use berth_pki::CertificateRequest;
use berth_proto::v1;

use super::login::{LoginTarget, join_failure};
use crate::args::Global;
use crate::args::token::Login;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::printer::Printer;

fn provider_failure(error: &ProviderError) -> Failure {
    Failure::new(ExitStatus::Unavailable, error.to_string())
        .code("BE-5061")
        .hint("to log in without the identity provider, ask an administrator for a token: 'berth account invite NAME'")
}

fn login_failure(error: &LoginError) -> Failure {
    Failure::failed(error.to_string()).denied("BE-4010").hint("run the command again")
}

/// Waits until the user has logged in, and stores the certificate.
pub(super) async fn run(global: &Global, printer: &mut Printer, login: Login) -> Result<ExitStatus, Failure> {
    let place = LoginTarget::find(global, login.context)?;
    let pin = login.authority.or_else(|| place.ca_fingerprint()).ok_or_else(|| {
        Failure::usage("the authority of the cluster is not known yet").hint(
            "for the first login, use --authority HASH; an administrator finds the hash with 'berth cluster status'",
        )
    })?;
    let known = place.managed_config.iter().flat_map(|contexts| &contexts.file.clusters);
    let known = known.into_iter().find(|cluster| cluster.name == place.context).map(|cluster| &cluster.endpoints);
    let endpoints = Some(&global.endpoint).filter(|given| !given.is_empty()).or(known).cloned().unwrap_or_default();
    if endpoints.is_empty() {
        return Err(Failure::usage("no controller address is given").hint("use --endpoint HOST:PORT"));
    }
    place.prepare(pin)?;

    let login_start = berth_join::login_start(&endpoints, pin).await.map_err(join_failure)?;
    let v1::LoginStartResponse { issuer, client_id, scopes, ca, client_secret } = login_start;
    let authorities = (!ca.is_empty()).then_some(ca.as_bytes());
    let provider = Provider::new(&issuer, authorities).map_err(|error| provider_failure(&error))?;
    let waiting =
        provider.start_login(&client_id, &client_secret, &scopes).await.map_err(|error| provider_failure(&error))?;
    // Also with --quiet, because the login cannot continue without it.
    printer.print_prompt(&format!("log in at {}\nwith the code {}", waiting.login_url, waiting.user_code));
    let id_token = tokio::select! {
        token = waiting.wait_for_id_token() => token.map_err(|error| login_failure(&error))?,
        _ = tokio::signal::ctrl_c() => return Ok(ExitStatus::Interrupted),
    };
    let request = CertificateRequest::generate().map_err(|error| Failure::failed(error.to_string()))?;
    let joined = berth_join::login(&endpoints, pin, &id_token, request).await.map_err(join_failure)?;
    place.store_certificate(printer, &joined)
}
