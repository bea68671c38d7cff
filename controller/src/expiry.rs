//! Certificates and tokens that expire soon, for `berth cluster status` and for metrics.
//!
//! The certificates of people are not stored anywhere, so the command line and the Kubernetes API warn their holders.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use berth_control::problems;
use berth_model::Timestamp;
use berth_model::access::Right;
use berth_model::credential::{Token, TokenPurpose};
use berth_model::host::Host;
use berth_model::problem::Problem;
use berth_pki::{BrowserCertificate, Credentials, Validity, expiry_warning};
use berth_proto::v1;
use berth_state::Cluster;

const DAY: Duration = Duration::from_hours(24);
/// Replacing the authority needs every person to act.
const AUTHORITY_NOTICE_DAYS: u32 = 180;
/// Less than the time at which clients of ACME renew it.
const WEB_NOTICE_DAYS: u32 = 14;
/// Of the certificates that kubeadm issues.
const GUEST_CERTIFICATE_DAYS: u32 = 365;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Authority,
    Controller,
    Web,
    Scraper,
    Host,
    Token,
    GuestCluster,
}

impl Kind {
    pub(crate) const ALL: [Self; 7] =
        [Self::Authority, Self::Controller, Self::Web, Self::Scraper, Self::Host, Self::Token, Self::GuestCluster];

    /// Value of the metric's label.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Authority => "authority",
            Self::Controller => "controller",
            Self::Web => "web",
            Self::Scraper => "scraper",
            Self::Host => "host",
            Self::Token => "token",
            Self::GuestCluster => "guest_cluster",
        }
    }

    /// Needed in the whole cluster to see the warning, which has names in it.
    pub(crate) const fn right(self) -> Right {
        match self {
            Self::Authority | Self::Controller | Self::Web | Self::Scraper => Right::ClusterRead,
            Self::Host => Right::HostRead,
            Self::Token => Right::AccountRead,
            Self::GuestCluster => Right::VmRead,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Expiry {
    pub(crate) kind: Kind,
    /// The name of a token, or the project and name of a guest cluster.
    object: String,
    /// What expires when, and what to do.
    message: String,
}

impl Expiry {
    /// `member` is empty unless it is about one controller.
    pub(crate) fn into_warning(self, member: &str) -> v1::Warning {
        v1::Warning {
            kind: "CredentialExpires".into(),
            member: member.into(),
            message: self.message,
            subject: self.kind.label().into(),
        }
    }

    /// None for the certificates of controllers and hosts, which these report themselves.
    pub(crate) fn problem_in_state(&self) -> Option<Problem> {
        let kind = match self.kind {
            Kind::Authority => problems::Kind::AuthorityExpires,
            Kind::Token => problems::Kind::TokenExpires,
            Kind::GuestCluster => problems::Kind::GuestCertificateExpires,
            Kind::Controller | Kind::Web | Kind::Scraper | Kind::Host => return None,
        };
        Some(kind.of(&self.object, &self.message))
    }
}

/// The certificates that only this controller knows. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MemberCertificates {
    credentials: Credentials,
    web: Option<BrowserCertificate>,
    /// Of the last scraper that has connected. When it expires, the alerts end too.
    scraper: Arc<Mutex<Option<Validity>>>,
}

impl MemberCertificates {
    pub(crate) fn new(credentials: Credentials, web: Option<BrowserCertificate>) -> Self {
        Self { credentials, web, scraper: Arc::default() }
    }

    pub(crate) fn record_scraper(&self, validity: Validity) {
        *self.scraper.lock().unwrap_or_else(PoisonError::into_inner) = Some(validity);
    }

    pub(crate) fn expiring(&self, now: SystemTime) -> Vec<Expiry> {
        let own = self.credentials.validity().expiry_warning(now).map(|when| Expiry {
            kind: Kind::Controller,
            object: String::new(),
            message: format!("its certificate {when}, and was not renewed; its log has the reason"),
        });
        let web = self.web.as_ref().and_then(|web| expiry_warning(web.expires_at(), DAY * WEB_NOTICE_DAYS, now));
        let web = web.map(|when| Expiry {
            kind: Kind::Web,
            object: String::new(),
            message: format!("its certificate for browsers {when}; replace the file that web.cert names"),
        });
        let scraper = *self.scraper.lock().unwrap_or_else(PoisonError::into_inner);
        let scraper = scraper.and_then(|validity| validity.expiry_warning(now)).map(|when| Expiry {
            kind: Kind::Scraper,
            object: String::new(),
            message: format!("the certificate with which its metrics are read {when}; run 'berth auth renew' with it"),
        });
        [own, web, scraper].into_iter().flatten().collect()
    }
}

fn system_time(at: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(at.as_millis())
}

/// None for a token that has expired: it is only waiting to be removed.
pub(crate) fn token_warning(token: &Token, now: SystemTime) -> Option<String> {
    let TokenPurpose::Account { account } = &token.purpose else { return None };
    let validity =
        Validity { not_before: system_time(token.meta.created_at), not_after: system_time(token.expires_at) };
    let when = validity.expiry_warning(now).filter(|_| now < validity.not_after)?;
    let name = &token.meta.name;
    Some(format!("API token {name} {when}; replace it with 'berth token create {account}', then delete it"))
}

/// What expires soon according to the replicated state.
pub(crate) fn expiring_in_state(view: &Cluster, now: SystemTime) -> Vec<Expiry> {
    let issuer = view.authority.iter().flat_map(|authority| &authority.issuer);
    let authority = issuer.filter_map(|issuer| {
        let (_, end) = berth_pki::describe_ca(issuer.certificate.as_bytes()).ok()?;
        let when = expiry_warning(end, DAY * AUTHORITY_NOTICE_DAYS, now)?;
        Some((
            Kind::Authority,
            String::new(),
            format!("the certificate authority {when}; run 'berth authority replace'"),
        ))
    });
    let hosts = view.hosts.values().filter_map(|host| {
        let failure = host.failed_condition(Host::RENEWAL_CONDITION)?;
        Some((Kind::Host, String::new(), format!("host {}: {}", host.meta.name, failure.message)))
    });
    let tokens = view
        .tokens
        .values()
        .filter_map(|token| Some((Kind::Token, token.meta.name.to_string(), token_warning(token, now)?)));
    let guest_clusters = view.guest_clusters.values().filter_map(|cluster| {
        let oldest = cluster.nodes.iter().filter(|node| node.is_control_plane()).min_by_key(|node| node.created_at)?;
        let when = Validity::for_days(system_time(oldest.created_at), GUEST_CERTIFICATE_DAYS).expiry_warning(now)?;
        let (project, name, node) = (&cluster.meta.project, &cluster.meta.name, &oldest.name);
        let message = format!(
            "the certificate of node {node} of guest cluster {project}/{name} {when}; 'berth kube show {name} --project \
             {project}' says why the node was not replaced"
        );
        Some((Kind::GuestCluster, format!("{project}/{name}"), message))
    });
    authority
        .chain(hosts)
        .chain(tokens)
        .chain(guest_clusters)
        .map(|(kind, object, message)| Expiry { kind, object, message })
        .collect()
}

#[cfg(test)]
mod tests {
    use berth_model::credential::Issuer;
    use berth_model::testing::name;
    use berth_model::{Actor, Millis, Sealed, Uid};
    use berth_pki::{Authority, Identity, Role};
    use berth_state::Body;
    use berth_state::testing::World;

    use super::*;

    fn kinds(found: &[Expiry]) -> Vec<Kind> {
        found.iter().map(|expiry| expiry.kind).collect()
    }

    #[test]
    fn authority_and_api_tokens_warn_ahead() {
        let mut world = World::new();
        let start = world.cluster.last_entry_time;
        let authority = Authority::generate("lab", Validity::for_days(system_time(start), 400)).unwrap();
        let key = Sealed { key_id: "k".into(), nonce: Vec::new(), ciphertext: Vec::new() };
        let issuer = Issuer { certificate: authority.cert_pem().into(), key };
        world.apply_command(None, Actor::leader(), Body::KeepAuthority { issuer }).result.unwrap();
        let meta = berth_model::Meta::new(name("default"), name("ci"), Uid::from_bits(1), start);
        let (expires_at, purpose) =
            (start.plus(Millis::seconds(90 * 86_400)), TokenPurpose::Account { account: name("bo") });
        world.cluster.tokens.insert(name("ci"), Arc::new(Token { meta, hash: [0; 32], expires_at, purpose }));
        for (day, expected) in [(59, &[][..]), (61, &[Kind::Token]), (91, &[]), (221, &[Kind::Authority])] {
            assert_eq!(
                kinds(&expiring_in_state(&world.cluster, system_time(start) + DAY * day)),
                expected,
                "day {day}"
            );
        }
    }

    #[test]
    fn own_and_scraper_certificates_warn_ahead() {
        let now = SystemTime::now();
        let authority = Authority::generate("lab", Validity::for_days(now, 400)).unwrap();
        let identity = Identity::new("lab", Role::Controller, "c1").unwrap();
        let issued = authority.issue(&identity, &[], Validity::for_days(now, 180)).unwrap();
        let certificates = MemberCertificates::new(Credentials::from_issued(&issued).unwrap(), None);
        certificates.record_scraper(Validity::for_days(now, 365));
        for (day, expected) in [(149, &[][..]), (151, &[Kind::Controller]), (340, &[Kind::Controller, Kind::Scraper])] {
            assert_eq!(kinds(&certificates.expiring(now + DAY * day)), expected, "day {day}");
        }
    }
}
