//! The resources that are served: their names, and what can be done with them.

use berth_model::access::Right;
use berth_model::kube::KubeKind;

use crate::schema::Schema;

pub(crate) const SUBRESOURCES_GROUP: &str = "subresources.kubevirt.io";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    Namespaced,
    Cluster,
}

macro_rules! resources {
    ($($variant:ident: $group:literal $version:literal $kind:literal $plural:literal $short:tt $scope:ident,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Resource { $($variant),* }

        impl Resource {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),*];

            pub(crate) const fn group(self) -> &'static str { match self { $(Self::$variant => $group),* } }
            pub(crate) const fn version(self) -> &'static str { match self { $(Self::$variant => $version),* } }
            pub(crate) const fn kind(self) -> &'static str { match self { $(Self::$variant => $kind),* } }
            pub(crate) const fn plural(self) -> &'static str { match self { $(Self::$variant => $plural),* } }
            pub(crate) const fn scope(self) -> Scope { match self { $(Self::$variant => Scope::$scope),* } }
            pub(crate) const fn short_names(self) -> &'static [&'static str] {
                match self { $(Self::$variant => &$short),* }
            }
        }
    };
}

resources! {
    ConfigMap: "" "v1" "ConfigMap" "configmaps" ["cm"] Namespaced,
    Event: "" "v1" "Event" "events" ["ev"] Namespaced,
    Namespace: "" "v1" "Namespace" "namespaces" ["ns"] Cluster,
    Node: "" "v1" "Node" "nodes" ["no"] Cluster,
    Claim: "" "v1" "PersistentVolumeClaim" "persistentvolumeclaims" ["pvc"] Namespaced,
    PersistentVolume: "" "v1" "PersistentVolume" "persistentvolumes" ["pv"] Cluster,
    Pod: "" "v1" "Pod" "pods" ["po"] Namespaced,
    Secret: "" "v1" "Secret" "secrets" [] Namespaced,
    Service: "" "v1" "Service" "services" ["svc"] Namespaced,
    ServiceAccount: "" "v1" "ServiceAccount" "serviceaccounts" ["sa"] Namespaced,
    VirtualMachine: "kubevirt.io" "v1" "VirtualMachine" "virtualmachines" ["vm", "vms"] Namespaced,
    Instance: "kubevirt.io" "v1" "VirtualMachineInstance" "virtualmachineinstances" ["vmi", "vmis"] Namespaced,
    Migration: "kubevirt.io" "v1" "VirtualMachineInstanceMigration" "virtualmachineinstancemigrations"
        ["vmim", "vmims"] Namespaced,
    MigrationPolicy: "migrations.kubevirt.io" "v1alpha1" "MigrationPolicy" "migrationpolicies" [] Cluster,
    Instancetype: "instancetype.kubevirt.io" "v1beta1" "VirtualMachineInstancetype" "virtualmachineinstancetypes"
        ["vminstancetype", "vmf"] Namespaced,
    ClusterInstancetype: "instancetype.kubevirt.io" "v1beta1" "VirtualMachineClusterInstancetype"
        "virtualmachineclusterinstancetypes" ["vmclusterinstancetype", "vmcf"] Cluster,
    Preference: "instancetype.kubevirt.io" "v1beta1" "VirtualMachinePreference" "virtualmachinepreferences"
        ["vmpref", "vmp"] Namespaced,
    ClusterPreference: "instancetype.kubevirt.io" "v1beta1" "VirtualMachineClusterPreference"
        "virtualmachineclusterpreferences" ["vmcp"] Cluster,
    DataVolume: "cdi.kubevirt.io" "v1beta1" "DataVolume" "datavolumes" ["dv", "dvs"] Namespaced,
    StorageProfile: "cdi.kubevirt.io" "v1beta1" "StorageProfile" "storageprofiles" [] Cluster,
    DataSource: "cdi.kubevirt.io" "v1beta1" "DataSource" "datasources" ["das"] Namespaced,
    UploadConfig: "cdi.kubevirt.io" "v1beta1" "CDIConfig" "cdiconfigs" [] Cluster,
    UploadToken: "upload.cdi.kubevirt.io" "v1beta1" "UploadTokenRequest" "uploadtokenrequests" ["utr"] Namespaced,
    VmSnapshot: "snapshot.kubevirt.io" "v1beta1" "VirtualMachineSnapshot" "virtualmachinesnapshots"
        ["vmsnapshot", "vmsnapshots"] Namespaced,
    VmRestore: "snapshot.kubevirt.io" "v1beta1" "VirtualMachineRestore" "virtualmachinerestores"
        ["vmrestore", "vmrestores"] Namespaced,
    VmClone: "clone.kubevirt.io" "v1beta1" "VirtualMachineClone" "virtualmachineclones"
        ["vmclone", "vmclones"] Namespaced,
    VolumeSnapshot: "snapshot.storage.k8s.io" "v1" "VolumeSnapshot" "volumesnapshots" ["vs"] Namespaced,
    SnapshotClass: "snapshot.storage.k8s.io" "v1" "VolumeSnapshotClass" "volumesnapshotclasses" ["vsclass"] Cluster,
    StorageClass: "storage.k8s.io" "v1" "StorageClass" "storageclasses" ["sc"] Cluster,
    EndpointSlice: "discovery.k8s.io" "v1" "EndpointSlice" "endpointslices" [] Namespaced,
    NetworkPolicy: "networking.k8s.io" "v1" "NetworkPolicy" "networkpolicies" ["netpol"] Namespaced,
    AttachmentDefinition: "k8s.cni.cncf.io" "v1" "NetworkAttachmentDefinition" "network-attachment-definitions"
        ["net-attach-def", "nad"] Namespaced,
    DisruptionBudget: "policy" "v1" "PodDisruptionBudget" "poddisruptionbudgets" ["pdb"] Namespaced,
    Role: "rbac.authorization.k8s.io" "v1" "Role" "roles" [] Namespaced,
    RoleBinding: "rbac.authorization.k8s.io" "v1" "RoleBinding" "rolebindings" [] Namespaced,
    ModernEvent: "events.k8s.io" "v1" "Event" "events" [] Namespaced,
    Definition: "apiextensions.k8s.io" "v1" "CustomResourceDefinition" "customresourcedefinitions" ["crd", "crds"] Cluster,
    AccessReview: "authorization.k8s.io" "v1" "SelfSubjectAccessReview" "selfsubjectaccessreviews" [] Cluster,
    RulesReview: "authorization.k8s.io" "v1" "SelfSubjectRulesReview" "selfsubjectrulesreviews" [] Cluster,
    SelfReview: "authentication.k8s.io" "v1" "SelfSubjectReview" "selfsubjectreviews" [] Cluster,
}

impl Resource {
    pub(crate) fn find(group: &str, plural: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|resource| resource.group() == group && resource.plural() == plural)
    }

    pub(crate) fn of_kind(api_version: &str, kind: &str) -> Option<Self> {
        let group = api_version.rsplit_once('/').map_or("", |(group, _)| group);
        Self::ALL.iter().copied().find(|resource| resource.group() == group && resource.kind() == kind)
    }

    pub(crate) fn api_version(self) -> String {
        group_version(self.group(), self.version())
    }

    /// Such as `virtualmachines.kubevirt.io`.
    pub(crate) fn full_name(self) -> String {
        if self.group().is_empty() { self.plural().into() } else { format!("{}.{}", self.plural(), self.group()) }
    }

    pub(crate) fn is_namespaced(self) -> bool {
        self.scope() == Scope::Namespaced
    }

    /// Whether Kubernetes has it without extensions. Only those take protobuf and strategic merge patches.
    pub(crate) fn is_built_in(self) -> bool {
        self != Self::AttachmentDefinition
            && !self.group().ends_with("kubevirt.io")
            && self.group() != Self::VolumeSnapshot.group()
    }

    /// Whether it is a question to the server, and not an object.
    pub(crate) const fn is_review(self) -> bool {
        matches!(self, Self::AccessReview | Self::RulesReview | Self::SelfReview)
    }

    /// Two groups have the same events, with other names for some fields.
    pub(crate) const fn is_event(self) -> bool {
        matches!(self, Self::Event | Self::ModernEvent)
    }

    /// Its name in the schemas: its kind, after a prefix if another group has the same kind.
    pub(crate) const fn type_name(self) -> &'static str {
        if matches!(self, Self::ModernEvent) { "events.Event" } else { self.kind() }
    }

    pub(crate) fn schema(self) -> Schema {
        Schema::named(self.type_name())
    }

    /// None if clients cannot write it.
    pub(crate) const fn stored_kind(self) -> Option<KubeKind> {
        Some(match self {
            Self::ConfigMap => KubeKind::ConfigMap,
            Self::Event | Self::ModernEvent => KubeKind::Event,
            Self::Namespace => KubeKind::Namespace,
            Self::Claim => KubeKind::PersistentVolumeClaim,
            Self::Secret => KubeKind::Secret,
            Self::ServiceAccount => KubeKind::ServiceAccount,
            Self::VirtualMachine => KubeKind::VirtualMachine,
            Self::Instancetype => KubeKind::Instancetype,
            Self::ClusterInstancetype => KubeKind::ClusterInstancetype,
            Self::Preference => KubeKind::Preference,
            Self::ClusterPreference => KubeKind::ClusterPreference,
            Self::DataVolume => KubeKind::DataVolume,
            Self::DataSource => KubeKind::DataSource,
            Self::VolumeSnapshot => KubeKind::VolumeSnapshot,
            Self::VmSnapshot => KubeKind::VmSnapshot,
            Self::VmRestore => KubeKind::VmRestore,
            Self::VmClone => KubeKind::VmClone,
            Self::Role => KubeKind::Role,
            Self::RoleBinding => KubeKind::RoleBinding,
            Self::Migration => KubeKind::Migration,
            Self::MigrationPolicy => KubeKind::MigrationPolicy,
            Self::Service => KubeKind::Service,
            Self::EndpointSlice => KubeKind::EndpointSlice,
            Self::NetworkPolicy => KubeKind::NetworkPolicy,
            Self::AttachmentDefinition => KubeKind::AttachmentDefinition,
            Self::Node
            | Self::DisruptionBudget
            | Self::PersistentVolume
            | Self::Pod
            | Self::Instance
            | Self::StorageProfile
            | Self::SnapshotClass
            | Self::UploadConfig
            | Self::UploadToken
            | Self::StorageClass
            | Self::Definition
            | Self::AccessReview
            | Self::RulesReview
            | Self::SelfReview => return None,
        })
    }

    /// Right to read it, in the project to which the object belongs. None: any role is enough.
    pub(crate) const fn read_right(self) -> Option<Right> {
        Some(match self {
            Self::VirtualMachine
            | Self::Instance
            | Self::Event
            | Self::ModernEvent
            | Self::Pod
            | Self::Migration
            | Self::VmRestore
            | Self::VmClone
            | Self::DisruptionBudget => Right::VmRead,
            Self::DataVolume
            | Self::Claim
            | Self::PersistentVolume
            | Self::DataSource
            | Self::VolumeSnapshot
            | Self::VmSnapshot => Right::VolumeRead,
            Self::ConfigMap | Self::Instancetype | Self::Preference => Right::ConfigRead,
            Self::ServiceAccount | Self::Role | Self::RoleBinding => Right::MemberRead,
            Self::Service | Self::EndpointSlice | Self::NetworkPolicy | Self::AttachmentDefinition => {
                Right::NetworkRead
            }
            Self::Secret => Right::SecretReveal,
            Self::Namespace => Right::ProjectRead,
            Self::Node | Self::MigrationPolicy => Right::HostRead,
            Self::ClusterInstancetype
            | Self::ClusterPreference
            | Self::StorageProfile
            | Self::SnapshotClass
            | Self::UploadConfig
            | Self::UploadToken
            | Self::StorageClass
            | Self::Definition
            | Self::AccessReview
            | Self::RulesReview
            | Self::SelfReview => return None,
        })
    }

    pub(crate) const fn verbs(self) -> &'static [&'static str] {
        match self {
            _ if self.is_review() => &["create"],
            Self::UploadToken => &["create"],
            Self::UploadConfig => &["get"],
            Self::Node => &["get", "list", "patch", "watch"],
            Self::Namespace => &["create", "delete", "get", "list", "patch", "update", "watch"],
            _ if self.stored_kind().is_some() || matches!(self, Self::Instance) => {
                &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"]
            }
            _ => &["get", "list", "watch"],
        }
    }

    /// Whether `kubectl get all` lists it.
    pub(crate) const fn is_in_category_all(self) -> bool {
        matches!(self, Self::Service | Self::VirtualMachine | Self::Instance | Self::Migration | Self::DataVolume)
    }

    /// Fields that selectors can name, besides name and namespace.
    pub(crate) const fn selectable_fields(self) -> &'static [&'static str] {
        match self {
            Self::Instance => &["spec.hostname", "status.nodeName", "status.phase"],
            Self::Pod => &["spec.nodeName", "status.phase"],
            Self::Namespace => &["status.phase"],
            Self::Secret => &["type"],
            Self::Service => &["spec.clusterIP", "spec.type"],
            Self::ModernEvent => {
                &["regarding.kind", "regarding.name", "regarding.namespace", "regarding.uid", "reason", "type"]
            }
            Self::Event => &[
                "involvedObject.apiVersion",
                "involvedObject.kind",
                "involvedObject.name",
                "involvedObject.namespace",
                "involvedObject.uid",
                "reason",
                "type",
            ],
            _ => &[],
        }
    }
}

pub(crate) fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() { version.into() } else { format!("{group}/{version}") }
}

/// A subresource in [`SUBRESOURCES_GROUP`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subresource {
    pub(crate) of: Resource,
    pub(crate) name: &'static str,
    /// The verb that a Role must permit for it: `get` or `update`.
    pub(crate) verb: &'static str,
    pub(crate) right: Right,
}

const fn of_vm(name: &'static str, verb: &'static str, right: Right) -> Subresource {
    Subresource { of: Resource::VirtualMachine, name, verb, right }
}

const fn of_instance(name: &'static str, verb: &'static str, right: Right) -> Subresource {
    Subresource { of: Resource::Instance, name, verb, right }
}

pub(crate) const SUBRESOURCES: [Subresource; 22] = [
    of_vm("start", "update", Right::VmPower),
    of_vm("stop", "update", Right::VmPower),
    of_vm("restart", "update", Right::VmPower),
    of_vm("migrate", "update", Right::VmUpdate),
    of_vm("addvolume", "update", Right::VmUpdate),
    of_vm("removevolume", "update", Right::VmUpdate),
    of_vm("expand-spec", "get", Right::VmRead),
    of_vm("portforward", "get", Right::VmPort),
    of_instance("pause", "update", Right::VmPower),
    of_instance("unpause", "update", Right::VmPower),
    of_instance("reset", "update", Right::VmPower),
    of_instance("addvolume", "update", Right::VmUpdate),
    of_instance("removevolume", "update", Right::VmUpdate),
    of_instance("softreboot", "update", Right::VmAgent),
    of_instance("freeze", "update", Right::VmAgent),
    of_instance("unfreeze", "update", Right::VmAgent),
    of_instance("guestosinfo", "get", Right::VmAgent),
    of_instance("userlist", "get", Right::VmAgent),
    of_instance("filesystemlist", "get", Right::VmAgent),
    of_instance("console", "get", Right::VmConsole),
    of_instance("vnc", "get", Right::VmScreen),
    of_instance("portforward", "get", Right::VmPort),
];

impl Subresource {
    pub(crate) fn find(plural: &str, name: &str) -> Option<Self> {
        SUBRESOURCES.into_iter().find(|subresource| subresource.of.plural() == plural && subresource.name == name)
    }
}
