//! A new controller: its addresses, certificate and bundle.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use berth_model::Name;
use berth_pki::{Authority, Bundle, Identity, MemberConfig, Role, San, SealingKey, Validity};
use berth_proto::v1;
use zeroize::Zeroizing;

use crate::args::cluster::NewMemberArgs;
use crate::args::token::JoinTokenArgs;
use crate::failure::Failure;

/// Validity of the certificate in days; the same as for the first members.
const CERTIFICATE_VALIDITY_DAYS: u32 = 3 * 365;

/// A new controller. Everything is checked before the membership changes.
pub(super) struct NewMember {
    /// Name, addresses and failure domain. The ID is not known yet.
    pub(super) member: MemberConfig,
    pub(super) key_delivery: KeyDelivery,
}

/// How a controller gets its certificate and keys.
pub(super) enum KeyDelivery {
    /// With a join token, from the cluster.
    Token(JoinTokenArgs),
    /// In a file that the operator copies to the machine.
    Bundle(Box<BundleParams>),
}

pub(super) struct BundleParams {
    member: MemberConfig,
    /// Path of the bundle file.
    pub(super) bundle_path: PathBuf,
    authority: Authority,
    /// Revision at which the certificate is issued; revocations of earlier controllers with this name do not affect it.
    epoch: u64,
    sealing_key: Option<Zeroizing<String>>,
}

/// Checks name, address and failure domain of a member.
pub(super) fn build_member_config(id: u64, name: &str, address: &str, domain: &str) -> Result<MemberConfig, Failure> {
    let wrong =
        |what: &str, text: &str, reason: String| Failure::usage(format!("{text:?} is not a valid {what}: {reason}"));
    name.parse::<Name>().map_err(|reason| wrong("controller name", name, reason.to_string()))?;
    if !domain.is_empty() {
        domain.parse::<Name>().map_err(|reason| wrong("failure domain", domain, reason.to_string()))?;
    }
    let is_name = address.len() <= 253 && address.split('.').all(|label| label.parse::<Name>().is_ok());
    if address.parse::<std::net::IpAddr>().is_err() && !is_name {
        return Err(wrong("address", address, "use an IP address or a DNS name, without a port".into()));
    }
    Ok(MemberConfig::new(id, name, address, domain))
}

impl NewMember {
    /// Checks the arguments and, if a bundle is requested, that it can be written.
    pub(super) fn new(name: &str, new_member: &NewMemberArgs, status: &v1::ClusterStatus) -> Result<Self, Failure> {
        let config = build_member_config(0, name, &new_member.address, &new_member.domain)?;
        let key_delivery = match &new_member.authority {
            None => KeyDelivery::Token(new_member.join_token),
            Some(dir) => KeyDelivery::Bundle(Box::new(BundleParams::new(config.clone(), dir, new_member, status)?)),
        };
        Ok(Self { member: config, key_delivery })
    }

    pub(super) fn request(&self) -> v1::AddMemberRequest {
        let MemberConfig { id: _, name, api, raft, domain } = self.member.clone();
        v1::AddMemberRequest { name, api_address: api, raft_address: raft, domain }
    }
}

impl BundleParams {
    /// Loads authority and sealing key, and checks that the bundle can be written.
    fn new(
        config: MemberConfig,
        dir: &Path,
        new_member: &NewMemberArgs,
        status: &v1::ClusterStatus,
    ) -> Result<Self, Failure> {
        let cluster = status.cluster.as_str();
        let NewMemberArgs { sealing_key, out, .. } = new_member;
        let authority = Authority::load(dir).map_err(|error| {
            Failure::failed(format!("cannot use the authority in {}: {error}", dir.display()))
                .hint("use --authority with the directory that 'berth-controller init' created")
        })?;
        if authority.cluster() != cluster {
            return Err(Failure::failed(format!(
                "the authority in {} belongs to cluster {}, but this is cluster {cluster}",
                dir.display(),
                authority.cluster()
            ))
            .code("BE-4002"));
        }
        let sealing_key = match sealing_key {
            Some(path) => Some(read_sealing_key(path)?),
            None => {
                let beside = dir.parent().unwrap_or_else(|| Path::new(".")).join("sealing.key");
                if beside.exists() { Some(read_sealing_key(&beside)?) } else { None }
            }
        };
        let out = out.clone().unwrap_or_else(|| PathBuf::from(format!("{}.bundle", config.name)));
        let prepared = Self { member: config, bundle_path: out, authority, epoch: status.revision, sealing_key };
        if prepared.bundle_path.exists() {
            // An interrupted command can be repeated; it then uses the bundle that it wrote.
            let existing = prepared.load_existing()?;
            if (&existing.cluster, existing.member.api_host(), &existing.member.name)
                != (&cluster.to_owned(), prepared.member.api_host(), &prepared.member.name)
            {
                return Err(Failure::failed(format!(
                    "{} already exists and is the bundle of {} at {}; keys are never overwritten",
                    prepared.bundle_path.display(),
                    existing.member.name,
                    existing.member.api_host()
                ))
                .hint("choose another file with --out, or delete this one"));
            }
        }
        Ok(prepared)
    }

    fn load_existing(&self) -> Result<Bundle, Failure> {
        Bundle::load(&self.bundle_path).map_err(|error| {
            Failure::failed(format!("{} already exists, but cannot be used: {error}", self.bundle_path.display()))
                .hint("choose another file with --out, or delete this one")
        })
    }

    /// Writes the bundle for the registered ID; returns whether it contains the sealing key.
    pub(super) fn write(&self, id: u64) -> Result<bool, Failure> {
        if self.bundle_path.exists() {
            let existing = self.load_existing()?;
            if existing.member.id == id {
                return Ok(existing.sealing_key.is_some());
            }
            return Err(Failure::failed(format!(
                "{} is the bundle of member {}, which no longer exists; the new member has ID {id}",
                self.bundle_path.display(),
                existing.member.id
            ))
            .hint("delete the file and repeat the command"));
        }
        let failed = |error: &dyn std::fmt::Display| {
            Failure::failed(format!("the member is registered, but its bundle cannot be written: {error}"))
                .hint("remove the cause, or choose another file with --out, and repeat the command to continue")
        };
        let config = MemberConfig { id, ..self.member.clone() };
        let identity =
            Identity::new(self.authority.cluster(), Role::Controller, &*config.name).map_err(|error| failed(&error))?;
        let names = San::for_server(&config.name, &config.api);
        let issued = self
            .authority
            .issue_with_epoch(
                &identity,
                &names,
                Validity::for_days(SystemTime::now(), CERTIFICATE_VALIDITY_DAYS),
                self.epoch,
            )
            .map_err(|error| failed(&error))?;
        let bundle = Bundle::new(config, Vec::new(), &issued, self.sealing_key.clone());
        bundle.save(&self.bundle_path).map_err(|error| failed(&error))?;
        Ok(self.sealing_key.is_some())
    }
}

fn read_sealing_key(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let key = SealingKey::load(path);
    key.map(|key| key.to_text())
        .map_err(|error| Failure::failed(format!("cannot use the sealing key {}: {error}", path.display())))
}
