//! `berth-controller join`: creates this machine's configuration and keys, with a token or from a bundle.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use berth_join::{JoinError, JoinIdentity, JoinResult, Member};
use berth_model::Name;
use berth_pki::bundle::{METRICS_PORT, with_port};
use berth_pki::{
    Bundle, CertificateRequest, Credentials, MemberConfig, Role, SealingKey, read_private, write_private, write_public,
};
use serde::Serialize;
use zeroize::Zeroizing;

use super::{Paths, check_overwrite, create_private_dir, unit};
use crate::config::{Config, is_empty_dir};

/// Join a cluster as a controller, with a token or a bundle
#[derive(Debug, clap::Args)]
pub struct Join {
    /// Bundle written by 'berth-controller init' or 'berth cluster member add --authority'
    #[arg(required_unless_present = "token", conflicts_with = "token")]
    pub bundle: Option<PathBuf>,
    /// Token printed by 'berth cluster member add'
    #[arg(long, env = "BERTH_JOIN_TOKEN", hide_env_values = true, requires_all = ["name", "controllers"])]
    pub token: Option<String>,
    /// Name of this controller; only with a token
    #[arg(long, requires = "token")]
    pub name: Option<Name>,
    /// Address and port of a running controller, such as 10.0.0.1:7440; only with a token; may be repeated
    #[arg(long = "controller", value_name = "ADDRESS", requires = "token")]
    pub controllers: Vec<String>,
    /// Sealing key file of the cluster, if the bundle does not contain the key
    #[arg(long, value_name = "FILE")]
    pub sealing_key: Option<PathBuf>,
    /// Directory with the certificate authority of a new cluster, which then stores it encrypted; only with a bundle
    #[arg(long, value_name = "DIR", conflicts_with = "token")]
    pub authority: Option<PathBuf>,
    #[command(flatten)]
    pub place: Paths,
}

impl Join {
    /// Writes all files and returns instructions for the operator. Existing keys are never replaced.
    pub fn run(&self) -> anyhow::Result<String> {
        let bundle = match &self.bundle {
            Some(path) => Bundle::load(path)?,
            None => self.join_with_token()?,
        };
        let provided = match &self.sealing_key {
            Some(path) => Some(read_sealing_key(path)?),
            None => None,
        };
        let authority = self.authority.as_ref().map(std::path::absolute).transpose()?;
        let config = install(&bundle, provided, &self.place, authority.as_deref())?;
        unit::give_files_to_unit(&config)?;
        let started = unit::start_unit(&config, true)?;
        let waits = if bundle.initial_members.is_empty() {
            "\nIt then waits until the leader of the cluster contacts it."
        } else {
            ""
        };
        Ok(format!(
            "Configured {} for controller {:?} (id {}) of cluster {}.\n\
             {}: {started}{waits}\n{}",
            self.place.root.display(),
            bundle.member.name,
            bundle.member.id,
            bundle.cluster,
            bundle.member.name,
            self.bundle.as_ref().map_or_default(|path| format!(
                "Then delete {}: it contains the private key of this controller.\n",
                path.display()
            ))
        ))
    }

    fn join_with_token(&self) -> anyhow::Result<Bundle> {
        let (Some(token), Some(name)) = (&self.token, &self.name) else {
            bail!("specify a bundle, or --token and --name")
        };
        let (tls, place) = (self.place.tls(), &self.place);
        if tls.join("key.joining").exists() && !place.config().exists() {
            // An interrupted join has left these. The key is the same, but the cluster issues another certificate.
            for file in ["key.pem", "cert.pem"] {
                berth_pki::remove_if_exists(&tls.join(file))?;
            }
        } else {
            for path in [tls.join("key.pem"), place.config(), place.sealing_key()] {
                let reason = "this machine is already a controller; move it away first";
                ensure!(!path.exists(), "{} already exists: {reason}", path.display());
            }
        }
        check_not_member(place)?;
        fs::create_dir_all(&place.root).with_context(|| format!("cannot create {}", place.root.display()))?;
        create_private_dir(&tls)?;
        // If the command is interrupted from here on, repeating it continues with the same key.
        let request = CertificateRequest::load_or_generate(&tls.join("key.joining"))?;
        let new_member = JoinIdentity { role: Role::Controller, name: name.as_str(), is_new_installation: false };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let joined = runtime.block_on(berth_join::join(&self.controllers, &token.parse()?, &new_member, request));
        let JoinResult { issued, member, .. } = joined.map_err(describe_join_error)?;
        let Member { id, api_address: api, raft_address: raft, failure_domain: domain, sealing_key } =
            member.context("the response of the cluster has no ID and addresses for this controller; use the same version as the other controllers")?;
        let own_member = MemberConfig { id, name: name.to_string(), api, raft, domain };
        Ok(Bundle::new(own_member, Vec::new(), &issued, Some(sealing_key)))
    }
}

/// Adds the hint that the cluster sent with its error.
fn describe_join_error(error: JoinError) -> anyhow::Error {
    match &error {
        JoinError::Rejected { hint: Some(hint), .. } => anyhow::anyhow!("{error}\nhint: {hint}"),
        _ => error.into(),
    }
}

/// Reads and validates a sealing key file, and returns its text.
fn read_sealing_key(path: &Path) -> anyhow::Result<Zeroizing<String>> {
    Ok(SealingKey::load(path).with_context(|| format!("cannot load the sealing key {}", path.display()))?.to_text())
}

/// Writes the files of a member, the configuration last, and returns the path of the configuration. `authority` is the
/// directory of the cluster's certificate authority, if it is on this machine.
pub(super) fn install(
    bundle: &Bundle,
    provided: Option<Zeroizing<String>>,
    place: &Paths,
    authority: Option<&Path>,
) -> anyhow::Result<PathBuf> {
    let place = &place.absolute()?;
    let sealing = match (&bundle.sealing_key, provided) {
        (Some(stored), Some(provided)) => {
            ensure!(**stored == *provided, "the sealing key in the bundle differs from the one in --sealing-key");
            provided
        }
        (Some(stored), None) => stored.clone(),
        (None, Some(provided)) => provided,
        (None, None) => match read_private(&place.sealing_key()) {
            Ok(existing) => existing,
            Err(_) => bail!(
                "the bundle contains no sealing key; copy the file from another controller and specify it with --sealing-key"
            ),
        },
    };
    check_keys(bundle, &sealing)?;
    let text = render_config(bundle, place, authority);
    let (config, tls) = (place.config(), place.tls());
    let (ca, cert, key) = (tls.join("ca.pem"), tls.join("cert.pem"), tls.join("key.pem"));
    check_overwrite(&key, bundle.key_pem.as_bytes(), "a key")?;
    check_overwrite(&cert, bundle.cert_pem.as_bytes(), "a certificate")?;
    check_overwrite(&ca, bundle.ca_pem.as_bytes(), "a certificate")?;
    check_overwrite(&place.sealing_key(), sealing.as_bytes(), "a sealing key")?;
    check_overwrite(&config, text.as_bytes(), "a configuration")?;
    if !config.exists() {
        check_not_member(place)?;
    }
    fs::create_dir_all(&place.root).with_context(|| format!("cannot create {}", place.root.display()))?;
    create_private_dir(&tls)?;
    create_private_dir(&place.data_dir)?;
    write_private(&key, bundle.key_pem.as_bytes())?;
    write_public(&cert, bundle.cert_pem.as_bytes())?;
    write_public(&ca, bundle.ca_pem.as_bytes())?;
    place.link_sealing_key()?;
    write_private(&place.sealing_key(), sealing.as_bytes())?;
    write_public(&config, text.as_bytes())?;
    Config::load(&config)?;
    Credentials::load_files(&ca, &cert, &key).context("the written certificate and key are invalid")?;
    berth_pki::remove_if_exists(&tls.join("key.joining"))?;
    Ok(config)
}

/// Fails on a machine that was a member before.
pub(super) fn check_not_member(place: &Paths) -> anyhow::Result<()> {
    ensure!(
        is_empty_dir(&place.data_dir),
        "{} is not empty, but a new member must start without data; if this machine was a controller before, move the \
         directory away; otherwise choose another one with --data-dir",
        place.data_dir.display()
    );
    Ok(())
}

/// Validates the keys, and that they belong to this member, before anything is written.
fn check_keys(bundle: &Bundle, sealing: &str) -> anyhow::Result<()> {
    let credentials =
        Credentials::from_pem(bundle.ca_pem.as_bytes(), bundle.cert_pem.as_bytes(), bundle.key_pem.as_bytes())
            .context("the certificate in the bundle is invalid")?;
    let identity = credentials.identity();
    ensure!(
        identity.role() == Role::Controller
            && identity.name() == bundle.member.name
            && identity.cluster() == bundle.cluster,
        "the certificate in the bundle belongs to {identity}, but the bundle is for controller {:?} of cluster {}",
        bundle.member.name,
        bundle.cluster
    );
    SealingKey::parse(sealing.as_bytes()).context("the sealing key is invalid")?;
    Ok(())
}

#[derive(Serialize)]
struct ConfigFile<'a> {
    name: &'a str,
    id: u64,
    cluster: &'a str,
    data_dir: &'a Path,
    api_listen: &'a str,
    raft_listen: &'a str,
    metrics_listen: String,
    sealing_key: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    authority: Option<&'a Path>,
    tls: Tls,
    #[serde(skip_serializing_if = "Option::is_none")]
    bootstrap: Option<Bootstrap<'a>>,
}

#[derive(Serialize)]
struct Tls {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

#[derive(Serialize)]
struct Bootstrap<'a> {
    cluster: &'a str,
    members: &'a [MemberConfig],
}

/// Contents of `controller.toml` for the member of a bundle.
fn render_config(bundle: &Bundle, place: &Paths, authority: Option<&Path>) -> String {
    let Bundle { cluster, member, initial_members, .. } = bundle;
    let tls = place.tls();
    let file = ConfigFile {
        name: &member.name,
        id: member.id,
        cluster,
        data_dir: &place.data_dir,
        api_listen: &member.api,
        raft_listen: &member.raft,
        metrics_listen: with_port(member.api_host(), METRICS_PORT),
        sealing_key: place.sealing_key(),
        authority,
        tls: Tls { ca: tls.join("ca.pem"), cert: tls.join("cert.pem"), key: tls.join("key.pem") },
        bootstrap: (!initial_members.is_empty()).then_some(Bootstrap { cluster, members: initial_members }),
    };
    let text = toml::to_string(&file).expect("texts, numbers and tables of these can be written");
    format!(
        "# Written by berth-controller. The replicated membership decides who belongs to the cluster, and where.\n{text}"
    )
}
