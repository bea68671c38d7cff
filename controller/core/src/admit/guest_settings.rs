//! Admission of a guest cluster's files, of its settings for kubeadm, and of its backups.

use std::net::IpAddr;

use berth_model::guest_cluster::{
    AddonFile, Addons, CLUSTER_NAME_LABEL, EtcdBackupSpec, GuestClusterSpec, KubeadmSettings,
};
use berth_model::session::UserData;
use berth_model::storage::{Pool, PoolAccess, Retention};
use berth_model::{Bytes, Meta, Millis, Uid};
use berth_state::{Body, Cluster, Rejection};

use super::backup_pool::check_not_withheld;
use super::fields::{parse_name, truncated};
use super::guest_cluster::{MAX_LIST_LENGTH, Surroundings, check_distinct, check_length, invalid};
use super::{CreateSecret, EtcdBackupRequest, KubeadmRequest, create_secret, decrypt_secret};
use crate::error::Error;

const MAX_FLAGS: usize = 128;
const MAX_FLAG_BYTES: usize = 1024;
/// The leader finds and trusts the nodes by these. One that ends with a dash stands for all that begin so.
const OWN_FLAGS: [&str; 17] = [
    "etcd/name",
    "etcd/data-dir",
    "etcd/listen-client-urls",
    "etcd/listen-peer-urls",
    "etcd/advertise-client-urls",
    "etcd/initial-",
    "etcd/force-new-cluster",
    "kube-apiserver/advertise-address",
    "kube-apiserver/secure-port",
    "kube-apiserver/client-ca-file",
    "kube-apiserver/etcd-servers",
    "kube-apiserver/etcd-prefix",
    "kube-apiserver/service-cluster-ip-range",
    "kube-controller-manager/allocate-node-cidrs",
    "kube-controller-manager/cluster-cidr",
    "kubelet/hostname-override",
    "kubelet/provider-id",
];
const DEFAULT_RETENTION: Retention = Retention { last: 24, daily: 7, weekly: 0, monthly: 0, yearly: 0 };

/// Puts the texts of files into secrets.
pub(super) struct FileSealer<'a> {
    pub(super) view: &'a Cluster,
    pub(super) meta: &'a Meta,
    pub(super) current: Option<&'a GuestClusterSpec>,
    pub(super) around: Surroundings<'a>,
    /// The commands that create those of new texts.
    pub(super) secrets: Vec<Body>,
}

impl FileSealer<'_> {
    pub(super) fn addons(&mut self, texts: &[(String, UserData)]) -> Result<Vec<AddonFile>, Error> {
        check_size("addons", texts, Addons::MAX_FILES_SIZE)
            .map_err(|error| error.hint("install the others with kubectl or Helm when the cluster is ready"))?;
        let mut files = self.seal("addons", texts, self.current.map_or(&[][..], |current| &current.addons.files))?;
        files.sort_by_key(|file| file.name.as_str() != AddonFile::CNI);
        Ok(files)
    }

    pub(super) fn kubeadm(&mut self, request: Option<&KubeadmRequest>) -> Result<KubeadmSettings, Error> {
        let current = self.current.map_or_default(|current| current.kubeadm.clone());
        let Some(KubeadmRequest { api_names, flags, files }) = request else { return Ok(current) };
        check_length("kubeadm.api_names", api_names.len(), MAX_LIST_LENGTH)?;
        let api_names: Vec<_> = api_names.iter().map(|name| api_name(name)).collect::<Result<_, _>>()?;
        check_distinct("kubeadm.api_names", api_names.iter().map(String::as_str))?;
        check_size("kubeadm.files", files, KubeadmSettings::MAX_FILES_SIZE)?;
        let mut files = self.seal("kubeadm.files", files, &current.files)?;
        files.sort_by(|a, b| a.name.cmp(&b.name));
        check_length("kubeadm.flags", flags.len(), MAX_FLAGS)?;
        for (key, value) in flags {
            check_flag(key, value, &files)?;
        }
        Ok(KubeadmSettings { api_names, flags: flags.clone(), files })
    }

    fn seal(
        &mut self,
        field: &str,
        texts: &[(String, UserData)],
        current: &[AddonFile],
    ) -> Result<Vec<AddonFile>, Error> {
        let Self { view, meta, around, .. } = *self;
        check_length(field, texts.len(), Addons::MAX_FILES)?;
        check_distinct(field, texts.iter().map(|(name, _)| name.as_str()))?;
        let mut files = Vec::new();
        for (name, text) in texts {
            let kind = if field == "addons" { "add-on name" } else { "file name" };
            let (field, name) = (format!("{field}.{}", truncated(name)), parse_name(kind, name)?);
            let is_same = |file: &&AddonFile| {
                let stored = || decrypt_secret(view, &meta.project, file.secret.as_str(), around.seal);
                file.name == name && (text.0.is_empty() || stored().is_ok_and(|stored| stored == *text))
            };
            if let Some(file) = current.iter().find(is_same) {
                files.push(file.clone());
                continue;
            }
            if !berth_text::decode(&text.0).is_ok_and(|text| !text.trim().is_empty() && !text.contains('\0')) {
                return Err(invalid(&field, "it is empty, or not in UTF-8").hint("give its text, saved as UTF-8"));
            }
            let random = (around.random)();
            let secret = format!("{}-addon-{}", meta.name, Uid::from_bits(random));
            let labels = [(CLUSTER_NAME_LABEL.to_owned(), meta.name.to_string())].into();
            files.push(AddonFile { name, secret: parse_name(&field, &secret)? });
            let request =
                CreateSecret { project: meta.project.to_string(), name: secret, labels, data: text.0.clone() };
            self.secrets.push(create_secret(view, &request, random, around.seal)?);
        }
        Ok(files)
    }
}

fn check_size(field: &str, texts: &[(String, UserData)], max: Bytes) -> Result<(), Error> {
    let size: u64 = texts.iter().map(|(_, text)| text.0.len() as u64).sum();
    if size > max.0 {
        Err(invalid(field, format!("they have {size} bytes, at most {max} are allowed")))
    } else {
        Ok(())
    }
}

fn api_name(text: &str) -> Result<String, Error> {
    let name = text.trim().trim_end_matches('.').to_ascii_lowercase();
    let is_label = |label: &str| {
        let is_plain = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain && (1..=63).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-')
    };
    let is_dns_name = name.len() <= 253 && name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label);
    if is_dns_name || name.parse::<IpAddr>().is_ok() {
        return Ok(name);
    }
    Err(invalid("kubeadm.api_names", format!("{:?} is neither a DNS name nor an address", truncated(text)))
        .hint("write it without https:// and without a port"))
}

fn check_flag(key: &str, value: &str, files: &[AddonFile]) -> Result<(), Error> {
    let refused = |problem: String| invalid("kubeadm.flags", format!("{:?} {problem}", truncated(key)));
    let is_valid = key.split_once('/').is_some_and(|(component, name)| {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
        KubeadmSettings::COMPONENTS.contains(&component)
            && is_plain
            && (1..=100).contains(&name.len())
            && !name.starts_with('-')
    });
    if !is_valid {
        let components = KubeadmSettings::COMPONENTS.join(", ");
        return Err(refused("is not COMPONENT/NAME".into()).hint(format!(
            "write the name in lower case and without --, such as kubelet/max-pods, after one of {components}"
        )));
    }
    if OWN_FLAGS.iter().any(|own| key == *own || own.ends_with('-') && key.starts_with(own)) {
        return Err(refused("is set by Berth".into()));
    }
    if value.len() > MAX_FLAG_BYTES || value.contains(|letter: char| letter.is_control() || !letter.is_ascii()) {
        return Err(refused(format!("must have at most {MAX_FLAG_BYTES} printable ASCII characters")));
    }
    let lacks_rbac = !value.split(',').any(|mode| mode == "RBAC") || value.contains("AlwaysAllow");
    if key == "kube-apiserver/authorization-mode" && lacks_rbac {
        return Err(refused("must have RBAC and not AlwaysAllow, or kubeconfigs cannot be revoked".into()));
    }
    let is_of_kubelet = key.starts_with("kubelet/");
    // kubeadm writes the flags of the kubelet into one line that systemd splits.
    if is_of_kubelet && value.contains([' ', '"', '\'', '\\', '$', '`']) {
        return Err(refused("cannot have blanks, quotes, \\ or $".into()));
    }
    let Some(path) = value.strip_prefix(KubeadmSettings::FILES_DIRECTORY) else { return Ok(()) };
    if is_of_kubelet || key.starts_with("etcd/") {
        return Err(refused(
            "cannot name a file: only the API server, the controller manager and the scheduler have them".into(),
        ));
    }
    if files.iter().any(|file| path.strip_prefix('/') == Some(file.name.as_str())) {
        return Ok(());
    }
    Err(refused(format!(
        "names the file {:?}, which the guest cluster does not have",
        truncated(path.trim_start_matches('/'))
    ))
    .hint("add it with --control-plane-file; its name has no extension"))
}

pub(super) fn etcd_backups(
    view: &Cluster,
    request: Option<&EtcdBackupRequest>,
    current: Option<&GuestClusterSpec>,
) -> Result<Option<EtcdBackupSpec>, Error> {
    let current = current.and_then(|current| current.etcd_backups.clone());
    let Some(request) = request else { return Ok(current) };
    if request.pool.is_empty() {
        let has_settings = request.every_ms.is_some() || request.retention != Retention::default();
        return if has_settings { Err(invalid("etcd_backups.pool", "backups need a pool")) } else { Ok(None) };
    }
    let pool = parse_name("pool name", &request.pool)?;
    // A pool that has gone since must not block other changes.
    if current.is_none_or(|current| current.pool != pool) {
        if backup_pool(view, &request.pool)?.backups.access == PoolAccess::ReadOnly {
            return Err(invalid("etcd_backups.pool", format!("the pool {pool} is only read")));
        }
        check_not_withheld(view, Some(&pool))?;
    }
    let every = Millis(request.every_ms.unwrap_or(3_600_000));
    if !(Millis::seconds(60)..=Millis::seconds(7 * 86_400)).contains(&every) {
        return Err(invalid("etcd_backups.every", "it must be from a minute to 7 days"));
    }
    let retention = if request.retention == Retention::default() { DEFAULT_RETENTION } else { request.retention };
    let Retention { last, daily, weekly, monthly, yearly } = retention;
    if yearly > 0 {
        return Err(invalid("etcd_backups.retention", "backups of etcd are not kept by years"));
    }
    let kept = [last, daily, weekly, monthly].into_iter().fold(0, u32::saturating_add);
    if kept > EtcdBackupSpec::MAX_KEPT {
        return Err(invalid(
            "etcd_backups",
            format!("its rules keep {kept}, at most {} are allowed", EtcdBackupSpec::MAX_KEPT),
        ));
    }
    Ok(Some(EtcdBackupSpec { pool, every, retention }))
}

pub(crate) fn backup_pool<'a>(view: &'a Cluster, name: &str) -> Result<&'a Pool, Error> {
    let name = parse_name("pool name", name)?;
    let pool = view.pool(&name).ok_or_else(|| Rejection::NotFound { kind: "pool".into(), name: name.to_string() })?;
    if let Some(source) = pool.copy_source() {
        return Err(invalid("etcd_backups.pool", format!("the pool {name} is a copy of pool {source}")));
    }
    if pool.spec.kind.is_for_backups() {
        return Ok(pool);
    }
    Err(invalid("etcd_backups.pool", format!("the pool {name} is for disks"))
        .hint("name one for backups: 'berth pool list'"))
}
