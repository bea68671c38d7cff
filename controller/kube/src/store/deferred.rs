//! Checks the rights for what the leader may do later for an object, and decides in whose name it does that.
//!
//! An object has one author, but several clients may write it while it waits. Each needs the rights for what its own write
//! asks for, and none lends its rights to what another one asked for.

use std::fmt;

use berth_control::Draft;
use berth_model::access::Right;
use berth_model::kube::{KubeAction, KubeKind, KubeObject};
use berth_model::vm::{DeviceDemand, Vm};
use berth_model::{Actor, Name};
use berth_state::Cluster;
use serde_json::Value;

use super::change::{Change, native_vm};
use crate::json::{Json as _, shortened};
use crate::resource::Resource;
use crate::source::{Body, Family, Key, network_object_of};
use crate::status::{Result, Status};
use crate::translate::catalog::is_namespaced;
use crate::translate::disks::DiskSource;
use crate::translate::files::FileOrigin;
use crate::translate::probe::{self, LIVENESS, READINESS};
use crate::translate::service::service;
use crate::translate::vm::{DISKS, MEDIA, Machine, machine, run_strategy};
use crate::translate::volume::{self, Content, Download, ImageSource};

/// Something that an object asks for, and that needs a right.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Action {
    CreateVm,
    ChangeVm,
    StartOrStop,
    Probe,
    BootFrom(String),
    Attach(String),
    Connect(Name),
    PassThrough(DeviceDemand),
    ReadSecret(String),
    ReadConfigMap(String),
    /// The data of its Secret goes to its server, so another server makes it another action.
    DownloadWithSecret(Box<Download>),
    CreateVolume(String),
    /// The volume is deleted with the VM afterwards.
    Adopt(String),
    Copy {
        project: Name,
        /// Or the name of a snapshot or DataSource.
        volume: String,
    },
    IssueToken,
    /// To a guest, of the ServiceAccount with this name.
    GiveToken(String),
    /// What a snapshot, restore or clone does.
    Execute(KubeKind),
    TakeOutsideAddress,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateVm => write!(f, "create the VM"),
            Self::ChangeVm => write!(f, "change the VM"),
            Self::StartOrStop => write!(f, "start or stop the VM"),
            Self::Probe => write!(f, "probe the guest"),
            Self::BootFrom(volume) => write!(f, "boot from the volume {volume}"),
            Self::Attach(volume) => write!(f, "attach the volume {volume}"),
            Self::Connect(network) => write!(f, "use the network {network}"),
            Self::PassThrough(device) => write!(f, "use the device {}", device.kind),
            Self::ReadSecret(secret) => write!(f, "use the Secret {:?}", shortened(secret)),
            Self::ReadConfigMap(name) => write!(f, "use the ConfigMap {:?}", shortened(name)),
            Self::DownloadWithSecret(download) => write!(f, "use the Secret {:?}", shortened(&download.secret)),
            Self::CreateVolume(volume) => write!(f, "create the volume {volume}"),
            Self::Adopt(volume) => write!(f, "give the volume {volume} to the VM"),
            Self::Copy { project, volume } => write!(f, "copy the volume {project}/{volume}"),
            Self::TakeOutsideAddress => write!(f, "take an address from a pool"),
            Self::Execute(KubeKind::VmRestore) => write!(f, "restore a VM"),
            Self::Execute(KubeKind::VmClone) => write!(f, "clone a VM"),
            Self::Execute(_) => write!(f, "take a snapshot"),
            Self::IssueToken => write!(f, "create a token"),
            Self::GiveToken(name) => write!(f, "use the ServiceAccount {:?}", shortened(name)),
        }
    }
}

impl Action {
    fn rights(&self) -> Vec<Right> {
        match self {
            Self::CreateVm => vec![Right::VmCreate],
            Self::ChangeVm => vec![Right::VmUpdate],
            Self::StartOrStop => vec![Right::VmPower],
            Self::Probe => probe::RIGHTS.into(),
            Self::BootFrom(_) => vec![Right::VolumeUse, Right::VolumeDelete],
            Self::Attach(_) | Self::Copy { .. } | Self::Execute(KubeKind::VolumeSnapshot) => vec![Right::VolumeUse],
            Self::Connect(_) => vec![Right::NetworkUse],
            Self::PassThrough(_) => vec![Right::DeviceUse],
            Self::ReadSecret(_) | Self::DownloadWithSecret(_) => vec![Right::SecretUse],
            Self::ReadConfigMap(_) => vec![Right::ConfigRead],
            Self::CreateVolume(_) => vec![Right::VolumeCreate],
            Self::Adopt(_) => vec![Right::VolumeUpdate, Right::VolumeDelete],
            Self::TakeOutsideAddress => KubeKind::Service.required_rights(KubeAction::Update),
            Self::Execute(KubeKind::VmSnapshot) => vec![Right::VolumeUse, Right::VmRead, Right::VmUpdate],
            Self::Execute(KubeKind::VmRestore) => vec![Right::VolumeUse, Right::VolumeUpdate, Right::VolumeDelete],
            Self::Execute(_) => vec![Right::VmCreate, Right::VolumeCreate, Right::VolumeUse],
            // Whoever gets a token can act as its ServiceAccount.
            Self::IssueToken | Self::GiveToken(_) => KubeKind::ServiceAccount.required_rights(KubeAction::Update),
        }
    }
}

/// Why an actor may not do all of these for an object in this project; none if it may.
fn refusal(view: &Cluster, actor: &Actor, own_project: &Name, actions: &[Action]) -> Option<String> {
    actions.iter().find_map(|action| {
        let project = if let Action::Copy { project, .. } = action { project } else { own_project };
        let belongs_to_vm = |name: &str| {
            let volume = Name::subdomain(name).ok().and_then(|name| view.volume_by_name(project, &name));
            volume.is_some_and(|volume| volume.holder.is_some())
        };
        let reads_disk_of_other_vm =
            project != own_project && matches!(action, Action::Copy { volume, .. } if belongs_to_vm(volume));
        let mut rights = action.rights().into_iter().chain(reads_disk_of_other_vm.then_some(Right::VmUpdate));
        let right = rights.find(|right| !view.is_allowed(actor, *right, Some(project)))?;
        Some(format!(
            "User {:?} cannot {action}: it requires the right {right} in the namespace {project:?}",
            actor.name
        ))
    })
}

/// Refuses a change of a spec that asks for more than its writer may do. Returns the author of the new spec.
///
/// `stored` is the new record, still with the previous author.
pub(super) fn authorise(
    draft: &Draft,
    change: Change<'_>,
    stored: &KubeObject,
    old: &Value,
    new: &Value,
) -> Result<Actor> {
    let (view, project, writer, vm) = (draft.view(), &stored.meta.project, change.actor, native_vm(change));
    let forbidden = |reason: &str| Status::forbidden(change.target.resource, &stored.name, reason);
    let previous = change.current.and_then(|current| current.source.stored(change.target.resource));
    let open_before = previous.map_or_default(|previous| open_actions(draft, previous, old, vm));
    let (inherited, mut own): (Vec<_>, Vec<_>) =
        open_actions(draft, stored, new, vm).into_iter().partition(|action| open_before.contains(action));
    if stored.kind == KubeKind::VirtualMachine {
        own.extend(implied_actions(draft, change, stored, old, new));
    }
    if let Some(reason) = refusal(view, writer, project, &own) {
        return Err(forbidden(&reason));
    }
    if inherited.is_empty() {
        return Ok(writer.clone());
    }
    if refusal(view, &stored.author, project, &own).is_none() {
        return Ok(stored.author.clone());
    }
    // Only the writer can do what it has added. It may take over the rest if nobody gains a right by that.
    match [&stored.author, writer].into_iter().find_map(|actor| refusal(view, actor, project, &inherited)) {
        None => Ok(writer.clone()),
        Some(reason) => Err(forbidden(&format!(
            "it still waits for what {:?} has asked for, and {reason}; remove that first, or create the object again",
            stored.author.name
        ))),
    }
}

/// What is still to be done for an object.
fn open_actions(draft: &Draft, stored: &KubeObject, object: &Value, vm: Option<&Vm>) -> Vec<Action> {
    let (project, spec) = (&stored.meta.project, &object["spec"]);
    let request = match stored.kind {
        KubeKind::VirtualMachine => {
            let mut actions = machine_actions(draft, stored, object, vm);
            actions.extend(template_actions(draft.view(), project, object));
            return actions;
        }
        KubeKind::Service => {
            let balancer = network_object_of(draft.view(), stored).map(AsRef::as_ref);
            let waits = service(object, &[]).is_ok_and(|service| service.lacks_address(balancer));
            return waits.then_some(Action::TakeOutsideAddress).into_iter().collect();
        }
        _ if stored.progress.is_created => return Vec::new(),
        KubeKind::Secret => return vec![Action::IssueToken],
        kind @ (KubeKind::VolumeSnapshot | KubeKind::VmSnapshot | KubeKind::VmRestore | KubeKind::VmClone) => {
            return vec![Action::Execute(kind)];
        }
        KubeKind::DataVolume => volume::data_volume(spec, "spec"),
        KubeKind::PersistentVolumeClaim => volume::claim(spec, "spec"),
        _ => return Vec::new(),
    };
    request.map_or_default(|request| volume_actions(project, &stored.name, request.content))
}

/// What the writer of a VM asks for, although it is not new among the open actions.
fn implied_actions(draft: &Draft, change: Change<'_>, stored: &KubeObject, old: &Value, new: &Value) -> Vec<Action> {
    let (project, vm) = (&stored.meta.project, native_vm(change));
    // A template whose volume exists is used as soon as that is deleted.
    let old_copies = foreign_copies(project, old);
    let mut actions = foreign_copies(project, new);
    actions.retain(|copy| !old_copies.contains(copy));
    // The author of an existing object may be another one, with whose rights the DataVolume would be adopted.
    let is_adoptable = |name: &&str| {
        !old.is_null()
            && templates(project, old).all(|(other, _)| other != *name)
            && draft.view().kube.find(KubeKind::DataVolume, project, name).is_some()
    };
    actions.extend(
        templates(project, new).map(|(name, _)| name).filter(is_adoptable).map(|name| Action::Adopt(name.into())),
    );
    let is_machine_changed =
        ["template", "instancetype", "preference"].iter().any(|field| old["spec"][field] != new["spec"][field]);
    match vm {
        Some(_) if is_machine_changed => actions.push(Action::ChangeVm),
        // Whoever decides what the guest runs gets everything that the VM gets.
        None if is_machine_changed => actions.extend(machine_actions(draft, stored, new, None)),
        Some(_) | None => {}
    }
    let [old_machine, new_machine] = [old, new].map(|vm| &vm["spec"]["template"]["spec"]);
    if [READINESS, LIVENESS]
        .iter()
        .any(|probe| !new_machine[probe].is_null() && old_machine[probe] != new_machine[probe])
    {
        actions.push(Action::Probe);
    }
    let is_run_changed = run_strategy(&old["spec"]) != run_strategy(&new["spec"]);
    if is_run_changed && vm.is_none() && !draft.view().is_allowed(change.actor, Right::VmCreate, Some(project)) {
        actions.push(Action::StartOrStop);
    }
    actions
}

/// What the VM must still get.
fn machine_actions(draft: &Draft, stored: &KubeObject, object: &Value, vm: Option<&Vm>) -> Vec<Action> {
    let mut actions = if vm.is_none() { vec![Action::CreateVm] } else { Vec::new() };
    // An earlier spec may no longer fit its instance type.
    let Ok(Machine { request, disks, key_secrets, .. }) =
        machine(draft.view(), draft.seal(), (&stored.meta.project, &stored.name), object, vm)
    else {
        return actions;
    };
    let is_pending = |field: &str| stored.progress.pending_fields.contains(field);
    for device in request.devices {
        if vm.is_none_or(|vm| is_pending("devices") && !vm.spec.devices.contains(&device)) {
            actions.push(Action::PassThrough(device));
        }
    }
    for nic in request.nics.into_iter().flatten() {
        if vm.is_none_or(|vm| is_pending("nics") && vm.spec.nics.iter().all(|own| own.network != nic.network)) {
            actions.push(Action::Connect(nic.network));
        }
    }
    for name in disks.attached.into_iter().map(|disk| disk.volume_name) {
        if vm.is_none_or(|vm| is_pending(DISKS) && vm.spec.disks.iter().all(|own| own.name.as_str() != name)) {
            let is_created_for_it = disks.empty.iter().any(|(empty, _)| *empty == name);
            actions.extend(is_created_for_it.then(|| Action::CreateVolume(name.clone())));
            actions.push(Action::Attach(name));
        }
    }
    for source in disks.media.into_iter().flatten().filter(|_| vm.is_none() || is_pending(MEDIA)) {
        if let DiskSource::Image(image) = source {
            actions.extend(download_action(image));
        }
    }
    if vm.is_some() {
        return actions;
    }
    match disks.boot {
        None => {}
        Some(DiskSource::Volume(name)) => {
            let is_created_for_it = disks.empty.iter().any(|(empty, _)| *empty == name);
            actions.extend(is_created_for_it.then(|| Action::CreateVolume(name.clone())));
            actions.push(Action::BootFrom(name));
        }
        Some(DiskSource::Image(image)) => actions.extend(download_action(image)),
    }
    for source in disks.files {
        actions.push(match source.origin {
            FileOrigin::Secret => Action::ReadSecret(source.name),
            FileOrigin::ConfigMap => Action::ReadConfigMap(source.name),
            FileOrigin::ServiceAccount => Action::GiveToken(source.name),
        });
    }
    actions.extend(key_secrets.into_iter().map(Action::ReadSecret));
    if let Some((_, seed)) = disks.cloud_init {
        let names = ["secretRef", "networkDataSecretRef"].into_iter().filter_map(|field| seed[field]["name"].as_str());
        actions.extend(names.map(|name| Action::ReadSecret(name.to_owned())));
    }
    actions
}

/// The name and the actions of each DataVolume template.
fn templates<'a>(project: &'a Name, object: &'a Value) -> impl Iterator<Item = (&'a str, Vec<Action>)> {
    object["spec"]["dataVolumeTemplates"].items().iter().filter_map(move |template| {
        let (name, request) = (template["metadata"]["name"].text(), volume::data_volume(&template["spec"], "").ok()?);
        Some((name, volume_actions(project, name, request.content)))
    })
}

/// The actions of the templates that have no volume.
fn template_actions(view: &Cluster, project: &Name, object: &Value) -> Vec<Action> {
    let has_volume = |name: &str| {
        Key { family: Family::Volume, project: project.clone(), name: name.to_owned() }.source(view).is_some()
    };
    templates(project, object).filter(|(name, _)| !has_volume(name)).flat_map(|(_, actions)| actions).collect()
}

fn foreign_copies(own_project: &Name, object: &Value) -> Vec<Action> {
    let actions = templates(own_project, object).flat_map(|(_, actions)| actions);
    actions.filter(|action| matches!(action, Action::Copy { project, .. } if project != own_project)).collect()
}

fn volume_actions(project: &Name, name: &str, content: Content) -> Vec<Action> {
    let filling = match content {
        Content::Blank | Content::Upload => None,
        Content::Image(image) => download_action(image),
        Content::Copy { namespace, name } | Content::Snapshot { namespace, name } => {
            Some(Action::Copy { project: namespace.unwrap_or_else(|| project.clone()), volume: name.to_string() })
        }
        Content::Reference { namespace, name } => {
            Some(Action::Copy { project: namespace.unwrap_or_else(|| project.clone()), volume: name })
        }
    };
    [Action::CreateVolume(name.to_owned())].into_iter().chain(filling).collect()
}

fn download_action(image: ImageSource) -> Option<Action> {
    match image {
        ImageSource::Download(download) if !download.secret.is_empty() => Some(Action::DownloadWithSecret(download)),
        ImageSource::Download(_) | ImageSource::Cluster(_) => None,
    }
}

/// A VM that waits gets the devices that its instance type has by then, in the name of the VM's author.
pub(super) fn check_instancetype_devices(draft: &Draft, change: Change<'_>, old: &Value, new: &Value) -> Result<()> {
    let has_other_devices = |list: &&str| !new["spec"][list].is_blank() && old["spec"][list] != new["spec"][list];
    if !["gpus", "hostDevices"].iter().any(has_other_devices) {
        return Ok(());
    }
    let (view, target) = (draft.view(), change.target);
    let uses_it = |vm: &KubeObject| {
        Body::open(draft.seal(), vm).is_ok_and(|Body { object, .. }| {
            let matcher = &object["spec"]["instancetype"];
            matcher["name"] == target.name && is_namespaced(matcher) == (target.resource == Resource::Instancetype)
        })
    };
    let waiting = view.kube.unsettled().filter(|key| key.kind == KubeKind::VirtualMachine);
    for key in waiting.filter(|key| target.namespace.as_ref().is_none_or(|namespace| *namespace == key.project)) {
        if !view.is_allowed(change.actor, Right::DeviceUse, Some(&key.project))
            && view.kube.get(key).is_some_and(|vm| uses_it(vm))
        {
            let reason =
                format!("a VM that waits would get its devices, which requires the right {}", Right::DeviceUse);
            return Err(Status::forbidden(target.resource, &target.name, &reason));
        }
    }
    Ok(())
}
