//! Manifests: objects as YAML documents, for files that are kept under version control.
//!
//! ```yaml
//! apiVersion: berth/v1
//! kind: VirtualMachine
//! metadata: { name: web-1, labels: { app: web } }
//! spec: { image: tiny, cpus: 2, memory: 256MiB }
//! ```
//!
//! Unknown fields are rejected, because a misspelt one would otherwise have no effect. Fields that only the cluster sets are
//! ignored, so that the output of `--output yaml` is a manifest too. A file may have at most [`MAX_MANIFEST_BYTES`] bytes, and all its
//! documents are parsed before the first request is sent.

mod network_objects;
mod objects;
pub(crate) mod settings;
mod vm;
pub(crate) mod yaml;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use berth_model::Name;
use berth_proto::v1;
use berth_view::keywords;
use berth_view::spec::deserialize_keyword;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use crate::failure::Failure;
use crate::{input, sizes};

pub(crate) use network_objects::NetworkObjectSpec;
use network_objects::{
    AddressPoolManifest, BgpPeerManifest, ExternalAddressManifest, LoadBalancerManifest, NetworkPolicyManifest,
};
pub(crate) use objects::{
    AccountManifest, BudgetManifest, GuestClusterManifest, ImageManifest, ImageSpec, InstanceTypeManifest,
    MigrationPolicyManifest, NetworkManifest, PoolManifest, PreferenceManifest, ProjectManifest, RoleManifest,
    SecretManifest, StorageClassManifest, VolumeManifest,
};
pub(crate) use vm::VmManifest;
use yaml::outline::{Content, Node, Outline};

/// Maximum size of a manifest in bytes: what servers accept in one message.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// The name of the settings of which a cluster has only one.
pub(crate) const SETTINGS_NAME: &str = "cluster";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ApiVersion {
    V1,
}

keywords!(ApiVersion { "berth/v1" => V1, });

macro_rules! kinds {
    ($($kind:ident $list:ident $manifest:ty,)*) => {
        /// In the order in which objects are created.
        #[derive(serde::Serialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum Kind {
            $($kind,)*
        }

        impl Kind {
            pub(crate) const ALL: &[Self] = &[$(Self::$kind,)*];

            pub(crate) const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($kind),)*
                }
            }
        }

        /// The value of `kind`. Each list is what the `list` command of the kind prints.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        enum DocumentKind {
            $($kind,)*
            $($list,)*
        }

        impl<'de> Deserialize<'de> for DocumentKind {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let values = [$((stringify!($kind), Self::$kind), (stringify!($list), Self::$list),)*];
                deserialize_keyword(deserializer, &values, &[$(stringify!($kind),)* $(stringify!($list),)*])
            }
        }

        /// An object in a manifest. The kinds are in the order in which objects depend on each other.
        #[derive(Debug)]
        pub(crate) enum Object {
            $($kind(Box<$manifest>),)*
        }

        impl Object {
            pub(crate) const fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind(_) => Kind::$kind,)*
                }
            }

            pub(crate) const fn metadata(&self) -> &Metadata {
                match self {
                    $(Self::$kind(manifest) => &manifest.metadata,)*
                }
            }
        }

        fn parse_document(kind: DocumentKind, source: yaml::Source<'_>, text: &str) -> Result<Vec<Object>, yaml::YamlError> {
            match kind {
                $(DocumentKind::$kind => yaml::parse_one(source, text).map(|manifest| vec![Object::$kind(Box::new(manifest))]),)*
                $(DocumentKind::$list => {
                    let List { items, .. } = yaml::parse_one::<List<$manifest>>(source, text)?;
                    Ok(items.into_iter().map(|manifest| Object::$kind(Box::new(manifest))).collect())
                })*
            }
        }
    };
}

kinds! {
    Project ProjectList ProjectManifest,
    Role RoleList RoleManifest,
    Account AccountList AccountManifest,
    InstanceType InstanceTypeList InstanceTypeManifest,
    Preference PreferenceList PreferenceManifest,
    Secret SecretList SecretManifest,
    SingleSignOn SingleSignOnList settings::SingleSignOnManifest,
    Receiver ReceiverList settings::ReceiverManifest,
    Host HostList settings::HostManifest,
    FailoverSettings FailoverSettingsList settings::FailoverManifest,
    MigrationSettings MigrationSettingsList settings::MigrationManifest,
    Pool PoolList PoolManifest,
    StorageClass StorageClassList StorageClassManifest,
    Image ImageList ImageManifest,
    Network NetworkList NetworkManifest,
    BgpPeer BgpPeerList BgpPeerManifest,
    AddressPool AddressPoolList AddressPoolManifest,
    // Before the VMs, so that none starts without its restrictions.
    NetworkPolicy NetworkPolicyList NetworkPolicyManifest,
    LoadBalancer LoadBalancerList LoadBalancerManifest,
    MigrationPolicy MigrationPolicyList MigrationPolicyManifest,
    DisruptionBudget DisruptionBudgetList BudgetManifest,
    Volume VolumeList VolumeManifest,
    VirtualMachine VirtualMachineList VmManifest,
    ExternalAddress ExternalAddressList ExternalAddressManifest,
    GuestCluster GuestClusterList GuestClusterManifest,
    // Last, because they can start a rollout.
    AuditSettings AuditSettingsList settings::AuditManifest,
    UpdateSettings UpdateSettingsList settings::UpdateManifest,
}

impl Kind {
    pub(crate) const fn can_be_in_project(self) -> bool {
        match self {
            Self::Secret
            | Self::Image
            | Self::Network
            | Self::NetworkPolicy
            | Self::LoadBalancer
            | Self::DisruptionBudget
            | Self::Volume
            | Self::VirtualMachine
            | Self::ExternalAddress
            | Self::GuestCluster => true,
            Self::Project
            | Self::Role
            | Self::Account
            | Self::InstanceType
            | Self::Preference
            | Self::SingleSignOn
            | Self::Receiver
            | Self::Host
            | Self::FailoverSettings
            | Self::MigrationSettings
            | Self::UpdateSettings
            | Self::AuditSettings
            | Self::Pool
            | Self::StorageClass
            | Self::MigrationPolicy
            | Self::BgpPeer
            | Self::AddressPool => false,
        }
    }

    /// Whether manifests only change its objects, and neither create nor delete them.
    pub(crate) const fn is_permanent(self) -> bool {
        matches!(
            self,
            Self::Host | Self::FailoverSettings | Self::MigrationSettings | Self::UpdateSettings | Self::AuditSettings
        )
    }

    /// Whether its objects have a content that an export cannot bring back.
    pub(crate) const fn has_data(self) -> bool {
        matches!(
            self,
            Self::VirtualMachine | Self::Volume | Self::GuestCluster | Self::Image | Self::Secret | Self::Pool
        )
    }
}

impl std::str::FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let kinds = || Self::ALL.iter().copied();
        kinds()
            .find(|kind| kind.name().eq_ignore_ascii_case(text))
            .ok_or_else(|| format!("the kinds are {}", kinds().map(Self::name).collect::<Vec<_>>().join(", ")))
    }
}

impl Object {
    pub(crate) const fn is_in_project(&self) -> bool {
        if let Self::Image(image) = self { image.spec.is_private } else { self.kind().can_be_in_project() }
    }
}

/// The manifest of an object that has only a name and a spec.
pub(crate) fn document(kind: Kind, name: &str, spec: &impl serde::Serialize) -> serde_json::Value {
    serde_json::json!({ "apiVersion": berth_view::API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// The content of manifest files.
#[derive(Debug, Default)]
pub(crate) struct Manifests {
    pub(crate) objects: Vec<Object>,
    /// About values that are valid, but probably not meant.
    pub(crate) warnings: Vec<String>,
}

/// What decides how a document is parsed.
#[derive(Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
struct Head {
    #[serde(rename = "apiVersion")]
    _api_version: ApiVersion,
    kind: DocumentKind,
}

#[derive(Deserialize, Debug)]
struct List<T> {
    items: Vec<T>,
}

#[derive(Deserialize, Debug, Clone)]
#[serde(deny_unknown_fields)]
pub(crate) struct Metadata {
    #[serde(deserialize_with = "Name::deserialize_with_dots")]
    pub(crate) name: Name,
    pub(crate) project: Option<Name>,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) annotations: BTreeMap<String, String>,
    #[serde(rename = "uid")]
    _uid: Ignored,
    #[serde(rename = "generation")]
    _generation: Ignored,
    #[serde(rename = "revision")]
    _revision: Ignored,
    #[serde(rename = "createdAt")]
    _created_at: Ignored,
    #[serde(rename = "deletedAt")]
    _deleted_at: Ignored,
    #[serde(rename = "finalizers")]
    _finalizers: Ignored,
    #[serde(rename = "owners")]
    _owners: Ignored,
}

/// A field that only the cluster sets. It is in the output of `--output yaml`.
type Ignored = Option<IgnoredAny>;

/// Names of such fields, which no message suggests.
const ONLY_EXPORTED: [&str; 11] = [
    "uid",
    "generation",
    "revision",
    "createdAt",
    "deletedAt",
    "finalizers",
    "owners",
    "status",
    "builtIn",
    "usage",
    "logins",
];

/// Defines manifests with their fields besides `apiVersion`, `kind`, `metadata` and `status`.
macro_rules! manifests {
    ($($(#[$doc:meta])* $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Deserialize, Debug)]
        #[serde(deny_unknown_fields, rename_all = "camelCase")]
        pub(crate) struct $name {
            #[serde(rename = "apiVersion")]
            _api_version: Ignored,
            #[serde(rename = "kind")]
            _kind: Ignored,
            pub(crate) metadata: Metadata,
            $($(#[$attribute])* pub(crate) $field: $type,)*
        }
    )*};
}
use manifests;

/// Reads the VMs of a manifest, or of standard input for `-`.
pub(crate) fn read_vms(path: &Path) -> Result<Vec<VmManifest>, Failure> {
    let (name, text) = read_text(path)?;
    require_only_vms(&name, parse(&name, &text)?)
}

/// Reads all objects in these files, and in the manifests of these directories.
pub(crate) fn read_all(paths: &[PathBuf]) -> Result<Manifests, Failure> {
    let mut manifests = Manifests::default();
    let listed = paths.iter().map(|path| list_manifest_files(path, &mut manifests.warnings));
    for path in listed.collect::<Result<Vec<_>, _>>()?.concat() {
        let (name, text) = read_text(&path)?;
        manifests.objects.extend(parse(&name, &text)?);
        manifests.warnings.extend(size_warnings(&name, &text));
    }
    Ok(manifests)
}

/// Fails if a directory has a subdirectory or a broken link, whose objects would seem to be missing.
pub(crate) fn require_all_read(paths: &[PathBuf]) -> Result<(), Failure> {
    let named: Vec<_> = paths.iter().filter_map(|path| path.canonicalize().ok()).collect();
    for directory in paths.iter().filter(|path| path.is_dir()) {
        for entry in directory.read_dir()? {
            let entry = entry?;
            let (path, is_hidden) = (entry.path(), entry.file_name().to_string_lossy().starts_with('.'));
            if !(is_hidden || path.is_file() || path.canonicalize().is_ok_and(|path| named.contains(&path))) {
                return Err(Failure::failed(format!("{} is not read, so its objects would be pruned", path.display()))
                    .hint("name it with another --file, or move it away"));
            }
        }
    }
    Ok(())
}

fn size_warnings(source: &str, text: &str) -> Vec<String> {
    let size_fields = [
        "spec.memory",
        "spec.diskSize",
        "spec.size",
        "spec.virtualSize",
        "spec.maxSize",
        "spec.bandwidthLimit",
        ".maxMemory",
        "migration.bandwidth",
        "quota.memory",
        "quota.storage",
    ];
    let is_size = |path: &str| size_fields.iter().any(|field| path.ends_with(field)) && !path.contains("metadata.");
    let warning = |node: &Node| match &node.content {
        Content::Text(value) if is_size(&node.path) => sizes::unit_warning(&node.path, value),
        _ => None,
    };
    Outline::new(text).0.iter().filter_map(warning).map(|warning| format!("{source}: {warning}")).collect()
}

/// The file itself, or the manifests in a directory by name.
fn list_manifest_files(path: &Path, warnings: &mut Vec<String>) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let unreadable = |error| Failure::failed(format!("cannot read the directory {}: {error}", path.display()));
    let entries = path.read_dir().and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(unreadable)?;
    let is_manifest = |path: &PathBuf| {
        let extension = path.extension().map(std::ffi::OsStr::to_ascii_lowercase);
        path.is_file()
            && extension.is_some_and(|extension| ["yaml", "yml", "json"].iter().any(|known| extension == *known))
    };
    let mut paths: Vec<PathBuf> = entries.into_iter().map(|entry| entry.path()).collect();
    paths.sort();
    let (files, others): (Vec<_>, Vec<_>) = paths.into_iter().partition(is_manifest);
    let names = others.iter().filter_map(|other| other.file_name()).map(|name| name.to_string_lossy());
    let skipped: Vec<_> = names.filter(|name| !name.starts_with('.')).collect();
    if !skipped.is_empty() {
        let (directory, names) = (path.display(), skipped.join(", "));
        warnings.push(format!("{directory}: only files with .yaml, .yml or .json are read, and not {names:.300}"));
    }
    if files.is_empty() {
        return Err(Failure::failed(format!("the directory {} contains no manifest", path.display()))
            .hint("manifests are files with the extension .yaml, .yml or .json"));
    }
    Ok(files)
}

/// The name of a file in messages, and its text.
pub(crate) fn read_text(path: &Path) -> Result<(String, String), Failure> {
    let name = if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() };
    let bytes = input::read_limited(path, MAX_MANIFEST_BYTES)
        .map_err(|error| Failure::failed(format!("cannot read {name}: {error}")))?;
    if bytes.len() as u64 > MAX_MANIFEST_BYTES {
        return Err(Failure::failed(format!("{name} exceeds the limit of 4 MiB for a manifest"))
            .code("BE-1009")
            .hint("check that this is the right file; objects can be split over several manifests"));
    }
    let text =
        berth_text::decode(&bytes).map_err(|error| Failure::failed(format!("{name}: {error}")).code("BE-1007"))?;
    Ok((name, text))
}

/// Parses all documents of a file. `source` is its name in messages.
pub(crate) fn parse(source: &str, text: &str) -> Result<Vec<Object>, Failure> {
    // YAML also knows the line ends of Windows and of old Macs.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // A list without items is a document too.
    let (mut objects, mut has_document) = (Vec::new(), false);
    for (lines_before, document) in split_documents(&text) {
        let source = yaml::Source { name: source, lines_before };
        // Empty documents have no head.
        if let Some(Head { kind, .. }) = yaml::parse_all(source, document)?.first() {
            has_document = true;
            objects.extend(parse_document(*kind, source, document)?);
        }
    }
    for object in objects.iter().filter(|object| !matches!(object, Object::Volume(_))) {
        let (kind, name) = (object.kind().name(), &object.metadata().name);
        let problem = match object {
            _ if name.is_long() => "only the name of a volume may have more than 63 characters",
            Object::Image(_) => continue,
            Object::SingleSignOn(_)
            | Object::FailoverSettings(_)
            | Object::MigrationSettings(_)
            | Object::UpdateSettings(_)
            | Object::AuditSettings(_)
                if name.as_str() != SETTINGS_NAME =>
            {
                "a cluster has only one, with the name \"cluster\""
            }
            _ if name.has_dots() => "only the name of an image or volume may have dots",
            _ => continue,
        };
        return Err(Failure::failed(format!("{source}: {kind} {name}: {problem}")).code("BE-1007"));
    }
    if !has_document {
        return Err(Failure::failed(format!("{source} contains no document")).code("BE-1007"));
    }
    Ok(objects)
}

/// Splits a file at the markers `---`. Returns the number of lines before each document.
fn split_documents(text: &str) -> Vec<(usize, &str)> {
    let is_marker = |line: &str| {
        line.strip_prefix("---").is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\n']))
    };
    let (mut documents, mut start, mut offset) = (Vec::new(), (0, 0), 0);
    for (number, line) in text.split_inclusive('\n').enumerate() {
        if is_marker(line) && offset > 0 {
            documents.push((start.0, &text[start.1..offset]));
            start = (number, offset);
        }
        offset += line.len();
    }
    documents.push((start.0, &text[start.1..]));
    documents
}

fn require_only_vms(source: &str, objects: Vec<Object>) -> Result<Vec<VmManifest>, Failure> {
    if objects.is_empty() {
        return Err(Failure::failed(format!("{source} contains no VM")).code("BE-1007"));
    }
    let vm = |object| match object {
        Object::VirtualMachine(vm) => Ok(*vm),
        other => Err(Failure::failed(format!(
            "{source} contains the {} {}, and this command creates only VMs",
            other.kind().name(),
            other.metadata().name
        ))
        .code("BE-1007")
        .hint("use 'berth apply -f' for a manifest with other kinds of objects")),
    };
    objects.into_iter().map(vm).collect()
}

/// Parses the VMs of a manifest into requests. `project` is the default for documents without one.
pub(crate) fn parse_vms(source: &str, text: &str, project: &str) -> Result<Vec<v1::CreateVmRequest>, Failure> {
    Ok(require_only_vms(source, parse(source, text)?)?.into_iter().map(|vm| vm.into_request(project)).collect())
}

#[cfg(test)]
mod tests;
