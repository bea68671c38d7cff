//! Certificate authority of the cluster: stores it in the state, issues and renews certificates, and applies revocations.
//!
//! The authority's key is in the replicated state, sealed. Every controller can issue certificates: it decrypts the key for
//! each one and does not keep it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use berth_control::{Consistency, Control};
use berth_model::credential::{Authority as AuthorityState, FormerIssuer};
use berth_model::{Actor, ActorRole, Revision};
use berth_pki::{
    Authority, AuthorityError, AuthorityPem, CertificateRequest, Credentials, ExpectedPeer, Identity, Revocations,
    Role, San, Validity,
};
use berth_raft::Handle;
use berth_state::Cluster;
use futures::StreamExt as _;

/// Validity of certificates in days. They are renewed after two thirds of this time, so a controller may be off for two months,
/// and a host for ten days, without needing a new token. People whose certificate has expired need a token or single sign-on.
const fn validity_days(role: Role) -> u32 {
    match role {
        Role::Controller => 180,
        Role::Host => 30,
        Role::Operator | Role::Scraper | Role::Autoscaler => 365,
    }
}

/// Validity of the authority's own certificate in days. All other certificates depend on it.
pub(crate) const AUTHORITY_DAYS: u32 = 3650;

/// Validity period of a new certificate for this role.
pub(crate) fn default_validity(role: Role) -> Validity {
    Validity::for_days(SystemTime::now(), validity_days(role))
}

/// The same in a running cluster. It begins at the last confirmed time, so that a certificate from a clock that is ahead still
/// works after the correction.
pub(crate) fn validity_in_cluster(control: &Control, role: Role) -> Validity {
    let (now, confirmed_at) = (control.now(), control.applied_state().time.confirmed_at);
    let starting_at = |time: berth_model::Timestamp| {
        Validity::for_days(SystemTime::UNIX_EPOCH + Duration::from_millis(time.as_millis()), validity_days(role))
    };
    let start = if confirmed_at.as_millis() == 0 { now } else { confirmed_at.min(now) };
    Validity { not_before: starting_at(start).not_before, ..starting_at(now) }
}

/// Validity of certificates from single sign-on: a working day. People then log in at the provider again, so those who have
/// left the organisation lose access.
pub(crate) const LOGIN_LIFETIME: Duration = Duration::from_hours(12);
/// A certificate with a shorter validity is from single sign-on: [`LOGIN_LIFETIME`], and a margin because certificates are
/// backdated a little.
pub(crate) const LOGIN_LIFETIME_THRESHOLD: Duration = Duration::from_hours(24);

/// How often the list of members is checked.
const MEMBER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether the cluster can store its authority yet.
const STATE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Pause before a failed attempt is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Pause before a failed renewal is repeated.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often a controller checks its own certificate.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// Why no certificate was issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
    /// The cluster cannot issue certificates at present.
    #[error(transparent)]
    Control(#[from] berth_control::Error),
    /// The certificate request is invalid.
    #[error(transparent)]
    Request(#[from] AuthorityError),
}

/// The role in certificates that belongs to the role of an actor.
pub(crate) const fn certificate_role(role: ActorRole) -> Role {
    match role {
        ActorRole::Controller => Role::Controller,
        ActorRole::Host => Role::Host,
        ActorRole::Operator => Role::Operator,
    }
}

/// Contents of a certificate to issue.
#[derive(Debug)]
pub(crate) struct CertificateParams<'a> {
    /// Identity that the certificate proves.
    pub(crate) identity: &'a Identity,
    /// Address of a controller or host, for clients that check names.
    pub(crate) address: Option<&'a str>,
    /// More addresses, which a controller shares with the others.
    pub(crate) shared_addresses: &'a [String],
    /// Certificate signing request, with the public key of the owner.
    pub(crate) request: &'a [u8],
    pub(crate) validity: Validity,
    /// Revision at which it is issued. A revocation at a later revision makes it invalid.
    pub(crate) issued_at_revision: Revision,
}

/// Issues a certificate. Returns the CA certificates to trust and the new certificate, both as PEM.
pub(crate) fn issue(
    control: &Control,
    view: &Cluster,
    params: &CertificateParams<'_>,
) -> Result<(String, String), IssueError> {
    let (certificate, key) = control.authority_key_pair(view)?;
    let authority = Authority::from_pem(&certificate, &String::from_utf8_lossy(&key.0))?;
    issue_with_authority(&authority, view, params)
}

/// Like [`issue`], with an authority that is already loaded.
pub(crate) fn issue_with_authority(
    authority: &Authority,
    view: &Cluster,
    params: &CertificateParams<'_>,
) -> Result<(String, String), IssueError> {
    let &CertificateParams {
        identity: subject,
        address,
        shared_addresses,
        request,
        validity,
        issued_at_revision: epoch,
    } = params;
    let mut names = address.map_or_default(|at| San::for_server(subject.name(), at));
    names.extend(shared_addresses.iter().map(|shared| San::from_address(shared)));
    let mut certificate = authority.issue_for_request(request, subject, &names, validity, epoch.0)?;
    let stored = view.authority.as_ref();
    certificate.push_str(&stored.map_or_default(|stored| stored.cross_signed_chain()));
    let trusted = stored.and_then(|stored| stored.trusted_certificates());
    Ok((trusted.unwrap_or_else(|| authority.cert_pem().to_owned()), certificate))
}

/// With a new key, because the autoscaler of a guest cluster cannot ask for a certificate.
pub(crate) fn issue_to_autoscaler(control: &Control, name: &str) -> anyhow::Result<berth_pki::IssuedCertificate> {
    let (view, request) = (control.applied_state(), berth_pki::CertificateRequest::generate()?);
    let cluster = view.info.map_or_default(|info| info.id.to_string());
    let params = CertificateParams {
        identity: &Identity::new(cluster, Role::Autoscaler, name)?,
        address: None,
        shared_addresses: &[],
        request: request.der(),
        validity: validity_in_cluster(control, Role::Autoscaler),
        issued_at_revision: view.revision,
    };
    let (authorities, certificate) = issue(control, &view, &params)?;
    Ok(request.into_issued(authorities, certificate)?)
}

/// Creates a successor of the cluster's authority, and the entry by which the current one stays trusted.
pub(crate) fn create_successor(control: &Control, view: &Cluster) -> Result<(AuthorityPem, FormerIssuer), IssueError> {
    let (certificate, key) = control.authority_key_pair(view)?;
    let authority = Authority::from_pem(&certificate, &String::from_utf8_lossy(&key.0))?;
    let (next, successor) = authority.create_successor(Validity::for_days(SystemTime::now(), AUTHORITY_DAYS))?;
    Ok((next.to_pem(), FormerIssuer { certificate, successor, is_trusted: true }))
}

/// A controller or host without a certificate of the current authority, or one that could not be checked.
#[derive(Debug)]
pub(crate) struct OutdatedPeer {
    pub(crate) peer: Actor,
    /// What is wrong with its certificate, or why it could not be checked.
    pub(crate) reason: String,
}

/// Timeout for checking one certificate.
const CERTIFICATE_CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of peers that are checked at the same time.
const MAX_CONCURRENT_CHECKS: usize = 64;

/// Returns the peers that would lose access if the former authority were no longer trusted; none if no former one is trusted.
pub(crate) async fn outdated_peers(log: &Handle, credentials: &Credentials, view: &Cluster) -> Vec<OutdatedPeer> {
    if !view.authority.iter().flat_map(|authority| &authority.former).any(|former| former.is_trusted) {
        return Vec::new();
    }
    let issuer = view
        .authority
        .iter()
        .flat_map(|authority| &authority.issuer)
        .next()
        .map_or("", |authority| &authority.certificate);
    let members = log.status().members.into_iter().map(|status| status.member);
    let members = members.map(|member| (ActorRole::Controller, member.name, member.api_addr));
    let hosts = view.hosts.values().map(|host| (ActorRole::Host, host.meta.name.to_string(), host.address.clone()));
    let peers: Vec<_> = members.chain(hosts).collect();
    let checks = peers.into_iter().map(|(kind, name, address)| async move {
        let expect = ExpectedPeer::with_name(certificate_role(kind), name.clone());
        let reason = match berth_pki::server_certificate_issued_by(
            issuer,
            &address,
            credentials,
            expect,
            CERTIFICATE_CHECK_TIMEOUT,
        )
        .await
        {
            Ok(true) => return None,
            Ok(false) => "its certificate was issued by the former authority".to_owned(),
            Err(error) => error.to_string(),
        };
        Some(OutdatedPeer { peer: Actor { role: kind, name }, reason })
    });
    futures::stream::iter(checks).buffer_unordered(MAX_CONCURRENT_CHECKS).filter_map(std::future::ready).collect().await
}

/// Rejects the certificates that are revoked in this state from now on.
pub(crate) fn apply_revocations(view: &Cluster, credentials: &Credentials) {
    let ended = view.authority.iter().flat_map(|authority| &authority.revoked);
    let ended = ended.map(|ended| ((certificate_role(ended.who.role), ended.who.name.clone()), ended.from.0));
    credentials.add_revocations(&ended.collect::<Revocations>());
}

/// Applies new revocations for as long as the member runs.
pub(crate) async fn follow_revocations(control: Control, credentials: Credentials) {
    let mut last_seen = None;
    while let Some(now) = control.wait_authority_change(last_seen.as_ref()).await {
        apply_revocations(&control.applied_state(), &credentials);
        last_seen = Some(now);
    }
}

/// Revokes the certificates of removed controllers. Every controller detects removals, but only the leader acts.
pub(crate) async fn revoke_removed_members(control: Control, log: Handle) {
    let mut status = BTreeSet::new();
    // Removed members, with the revision at which the removal was detected.
    let mut removed: BTreeMap<String, Revision> = BTreeMap::new();
    let mut interval = tokio::time::interval(MEMBER_CHECK_INTERVAL);
    loop {
        interval.tick().await;
        let now: BTreeSet<_> = log.status().members.into_iter().map(|status| status.member.name).collect();
        if now.is_empty() {
            continue;
        }
        let view = control.applied_state();
        removed.extend(status.difference(&now).map(|name: &String| (name.clone(), view.revision)));
        status = now;
        let has_ended = |name: &String, noticed_at: Revision| {
            let mut ended = view.authority.iter().flat_map(|authority| &authority.revoked);
            ended.any(|ended| {
                ended.who.role == ActorRole::Controller && ended.who.name == *name && ended.from > noticed_at
            })
        };
        removed.retain(|name, noticed_at| !status.contains(name) && !has_ended(name, *noticed_at));
        if !control.leadership().is_leader {
            continue;
        }
        for name in removed.keys() {
            match control.revoke_controller(name).await {
                Ok(()) => tracing::info!(member.name = name, "revoked the certificates of a removed member"),
                Err(error) => {
                    tracing::warn!(
                        member.name = name,
                        "cannot revoke the certificates of a removed member yet: {error}"
                    );
                }
            }
        }
    }
}

/// Stores the authority from this directory in the cluster, unless the cluster already has one.
pub(crate) async fn import_authority(control: Control, dir: PathBuf) {
    loop {
        let view = control.applied_state();
        let has_one = view.authority.as_ref().is_some_and(|authority| authority.issuer.is_some());
        if has_one {
            return;
        }
        if view.info.is_some() {
            match store_authority(&control, &dir, &view).await {
                Ok(()) => {
                    tracing::info!(
                        dir = %dir.display(),
                        "stored the certificate authority in the cluster; this controller no longer needs the directory, but \
                         keep a copy of it in a safe place"
                    );
                }
                Err(error) => {
                    tracing::warn!(
                        dir = %dir.display(),
                        "cannot store the certificate authority in the cluster, retrying: {error:#}"
                    );
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        tokio::time::sleep(STATE_CHECK_INTERVAL).await;
    }
}

async fn store_authority(control: &Control, dir: &std::path::Path, view: &Cluster) -> anyhow::Result<()> {
    let authority = Authority::load(dir)?;
    let cluster = view.info.map_or_default(|info| info.id.to_string());
    anyhow::ensure!(
        authority.cluster() == cluster,
        "it belongs to cluster {}, but this is cluster {cluster}",
        authority.cluster()
    );
    let pem = authority.to_pem();
    Ok(control.store_authority(pem.cert_pem, pem.key_pem.as_bytes()).await?)
}

/// Waits until this member has caught up with the others. While it replays the log, its state is outdated and must not change
/// keys or certificates.
pub(crate) async fn wait_until_caught_up(control: &Control) {
    while control.view(Consistency::Linearizable).await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Trusts the cluster's authorities, and renews this member's own certificate when it is time, or when it lacks one of the
/// shared addresses. `addresses` are its own and those.
pub(crate) async fn maintain_own_certificate(
    control: Control,
    credentials: Credentials,
    addresses: (String, Vec<String>),
) {
    let mut last_seen = None;
    // A member that has just started does not know the current state yet.
    while let Some(authority) = wait_for_authority_change(&control, &credentials, last_seen.as_ref()).await {
        wait_until_caught_up(&control).await;
        let authority = control.applied_state().authority.clone().unwrap_or(authority);
        let follows = authority.trusted_certificates().is_none_or(|authorities| {
            match credentials.set_trusted_cas(&authorities) {
                Ok(_) => true,
                Err(error) => {
                    tracing::info!("this controller needs a new certificate: {error}");
                    false
                }
            }
        });
        last_seen = Some(authority);
        let mut addresses = addresses.clone();
        addresses.1.extend(name_for_guest_clusters(&control));
        let has_all_names = addresses.1.iter().all(|shared| credentials.is_valid_at(shared));
        if follows && has_all_names && !credentials.needs_renewal(SystemTime::now()) {
            continue;
        }
        let view = control.applied_state();
        let (credentials, control) = (credentials.clone(), control.clone());
        let renewed = tokio::task::spawn_blocking(move || renew(&control, &view, &credentials, &addresses)).await;
        match renewed.context("the renewal panicked").flatten() {
            Ok(()) => tracing::info!("renewed the certificate of this controller"),
            Err(error) => {
                tracing::error!("cannot renew the certificate of this controller, retrying: {error:#}");
                tokio::time::sleep(RENEWAL_RETRY_DELAY).await;
                last_seen = None;
            }
        }
    }
}

/// Returns the authority when it differs from `seen`, or when it is time to check the certificate again.
async fn wait_for_authority_change(
    control: &Control,
    credentials: &Credentials,
    last_seen: Option<&Arc<AuthorityState>>,
) -> Option<Arc<AuthorityState>> {
    /// Far less than the first node of a guest cluster takes to boot.
    const NAME_CHECK_INTERVAL: Duration = Duration::from_secs(5);
    let name_is_missing = async {
        loop {
            tokio::time::sleep(NAME_CHECK_INTERVAL).await;
            if name_for_guest_clusters(control).is_some_and(|name| !credentials.is_valid_at(&name)) {
                return;
            }
        }
    };
    tokio::select! {
        changed = control.wait_authority_change(last_seen) => changed,
        _ = tokio::time::timeout(CERTIFICATE_CHECK_INTERVAL, name_is_missing) => control.applied_state().authority.clone(),
    }
}

fn name_for_guest_clusters(control: &Control) -> Option<String> {
    (!control.applied_state().guest_clusters.is_empty()).then(|| crate::guest_cluster::CONTROLLERS_NAME.to_owned())
}

fn renew(
    control: &Control,
    view: &Arc<Cluster>,
    credentials: &Credentials,
    (address, shared_addresses): &(String, Vec<String>),
) -> anyhow::Result<()> {
    let request = CertificateRequest::generate()?;
    let params = CertificateParams {
        identity: credentials.identity(),
        address: Some(address),
        shared_addresses,
        request: request.der(),
        validity: validity_in_cluster(control, Role::Controller),
        issued_at_revision: view.revision,
    };
    let (ca, certificate) = issue(control, view, &params)?;
    Ok(credentials.renew(&request.into_issued(ca, certificate)?)?)
}
