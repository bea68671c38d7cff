//! A request as the `berth` command and the manifest that do the same.
//!
//! A writer takes out of the request what it can express. If anything is left, such as a field that is newer than the writer,
//! there is no text, rather than one that does something else. The tests of the command line run the texts, and compare what
//! they send with the request.

#![expect(clippy::unnecessary_wraps, reason = "all writers have the same signature")]

mod access;
mod ceph;
mod command;
mod guest_clusters;
mod hosts;
mod mobility;
mod networks;
mod storage;
mod updates;
mod vm;

use std::collections::BTreeMap;
use std::mem::take;

use berth_model::Bytes;
use berth_proto::v1;
use prost::{DecodeError, Message};
use serde_json::{Value, json};

use self::command::Command;
use crate::API_VERSION;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Equivalent {
    command: Option<Command>,
    /// The manifest that does the same, in YAML, if there is one.
    pub manifest: Option<String>,
}

impl Equivalent {
    /// The arguments of `berth`.
    pub fn arguments(&self) -> Option<Vec<String>> {
        self.command.as_ref().map(Command::arguments)
    }

    /// For a POSIX shell; empty if no command does the same.
    pub fn command_text(&self) -> String {
        self.command.as_ref().map_or_default(Command::to_shell)
    }
}

/// `method` is without its service. An unknown one has no equivalent.
pub fn describe(method: &str, request: &[u8]) -> Result<Equivalent, DecodeError> {
    macro_rules! forms {
        ($($method:literal => $request:ident: $command:expr $(, $manifest:expr)?;)*) => {
            match method {
                $($method => {
                    let mut decoded = v1::$request::decode(request)?;
                    // Its ID and preconditions belong to one attempt, not to what is wanted.
                    decoded.write = None;
                    Equivalent {
                        command: write_whole(&decoded, $command).filter(Command::is_unambiguous),
                        manifest: None$(.or_else(|| to_yaml(&write_whole(&decoded, $manifest)?)))?,
                    }
                })*
                "SwitchPower" => unstored(request, hosts::switch_power)?,
                "RecallHost" => unstored(request, hosts::recall)?,
                "GetKubeconfig" => unstored(request, guest_clusters::kubeconfig)?,
                _ => Equivalent::default(),
            }
        };
    }
    /// A command that names an object of the cluster, or with `in_project` one of a project.
    macro_rules! naming {
        ($verb:literal) => {
            |request| Some(Command::new($verb).word(take(&mut request.name)))
        };
        ($verb:literal in_project) => {
            |request| Some(Command::about($verb, &mut request.project, &mut request.name))
        };
    }
    Ok(forms! {
        "CreateVm" => CreateVmRequest: vm::create, vm::manifest;
        "UpdateVm" => UpdateVmRequest: vm::update;
        "UpdateLabels" => UpdateLabelsRequest: vm::label;
        "RenameVm" => RenameVmRequest: vm::rename;
        "CloneVm" => CloneVmRequest: vm::clone;
        "StartVm" => StartVmRequest: naming!("vm start" in_project);
        "StopVm" => StopVmRequest: vm::stop;
        "RestartVm" => RestartVmRequest: vm::restart;
        "ResetVm" => ResetVmRequest: naming!("vm reset" in_project);
        "PauseVm" => PauseVmRequest: naming!("vm pause" in_project);
        "ResumeVm" => ResumeVmRequest: naming!("vm resume" in_project);
        "DeleteVm" => DeleteVmRequest: naming!("vm delete" in_project);
        "MoveVm" => MoveVmRequest: vm::relocate;
        "MigrateVm" => MigrateVmRequest: vm::migrate;
        "AttachDisk" => AttachDiskRequest: vm::attach_disk;
        "DetachDisk" => DetachDiskRequest: vm::detach_disk;
        "AttachNic" => AttachNicRequest: vm::attach_nic;
        "DetachNic" => DetachNicRequest: vm::detach_nic;

        "UpdateHost" => UpdateHostRequest: hosts::update;
        "InitCeph" => InitCephRequest: ceph::init;
        "AddCephMonitor" => AddCephMonitorRequest: ceph::add_monitor;
        "AddCephDisk" => AddCephDiskRequest: ceph::add_disk;
        "RemoveCephDisk" => RemoveCephDiskRequest: ceph::remove_disk;
        "StartDrain" => StartDrainRequest: hosts::drain;
        "CancelDrain" => CancelDrainRequest: hosts::cancel_drain;
        "ConfirmDead" => ConfirmDeadRequest: hosts::confirm_dead;
        "RemoveHost" => RemoveHostRequest: hosts::remove;
        "AdoptOrphan" => AdoptOrphanRequest: hosts::adopt_orphan;
        "RemoveOrphan" => RemoveOrphanRequest: hosts::remove_orphan;
        "RemoveBmc" => RemoveBmcRequest: |request| Some(Command::new("host bmc remove").word(take(&mut request.host)));
        "SetBmc" => SetBmcRequest: hosts::set_bmc;
        "UpdateFailoverSettings" => UpdateFailoverSettingsRequest: hosts::failover_settings;
        "SuspendFailover" => SuspendFailoverRequest: hosts::suspend_failover;
        "ResumeFailover" => ResumeFailoverRequest: |_| Some(Command::new("ha resume"));
        "BeginShutdown" => BeginShutdownRequest: hosts::begin_shutdown;
        "ConfigureUpdates" => ConfigureUpdatesRequest: updates::configure;
        "StartRollout" => StartRolloutRequest: updates::start;
        "SteerRollout" => SteerRolloutRequest: updates::steer;

        "CancelMigration" => CancelMigrationRequest: naming!("migration cancel" in_project);
        "UpdateClusterMobility" => UpdateClusterMobilityRequest: mobility::settings;
        "Rebalance" => RebalanceRequest: |_| Some(Command::new("proposals").flag("execute", true));
        "CreateDisruptionBudget" => PutDisruptionBudgetRequest:
            |request| mobility::budget("budget create", request), mobility::budget_manifest;
        "UpdateDisruptionBudget" => PutDisruptionBudgetRequest:
            |request| mobility::budget("budget update", request), mobility::budget_manifest;
        "DeleteDisruptionBudget" => DeleteDisruptionBudgetRequest: naming!("budget delete" in_project);

        "CreateGuestCluster" => PutGuestClusterRequest: guest_clusters::create, guest_clusters::manifest;
        "UpdateGuestCluster" => PutGuestClusterRequest: |_| None, guest_clusters::changed_manifest;
        "ScaleGuestCluster" => ScaleGuestClusterRequest: guest_clusters::scale;
        "UpgradeGuestCluster" => UpgradeGuestClusterRequest: guest_clusters::upgrade;
        "BackUpGuestCluster" => BackUpGuestClusterRequest: guest_clusters::back_up;
        "RestoreGuestCluster" => RestoreGuestClusterRequest: guest_clusters::restore;
        "RevokeGuestCredentials" => RevokeGuestCredentialsRequest: guest_clusters::revoke;
        "DeleteGuestCluster" => DeleteGuestClusterRequest: naming!("kube delete" in_project);

        "ImportImage" => ImportImageRequest: storage::import_image, storage::image_manifest;
        "DeleteImage" => DeleteImageRequest: naming!("image delete");
        "CreateVolume" => CreateVolumeRequest: storage::create_volume, storage::volume_manifest;
        "UpdateVolume" => UpdateVolumeRequest: storage::update_volume;
        "MoveVolume" => MoveVolumeRequest: storage::move_volume;
        "ProtectVolume" => ProtectVolumeRequest: storage::protect_volume;
        "DeleteVolume" => DeleteVolumeRequest: naming!("volume delete" in_project);
        "CreateSnapshot" => CreateSnapshotRequest: storage::create_snapshot;
        "RestoreSnapshot" => RestoreSnapshotRequest: storage::restore_snapshot;
        "VerifyBackup" => VerifyBackupRequest: naming!("backup verify" in_project);
        "DeleteSnapshot" => DeleteSnapshotRequest: naming!("snapshot delete" in_project);
        "CreatePool" => CreatePoolRequest: storage::create_pool, storage::pool_manifest;
        "UpdatePool" => UpdatePoolRequest: storage::update_pool;
        "DeletePool" => DeletePoolRequest: naming!("pool delete");
        "CreateStorageClass" => CreateStorageClassRequest: storage::create_class, storage::class_manifest;
        "UpdateStorageClass" => UpdateStorageClassRequest: storage::update_class;
        "DeleteStorageClass" => DeleteStorageClassRequest: naming!("storageclass delete");
        "CancelJob" => CancelJobRequest: naming!("job cancel" in_project);

        "CreateNetwork" => CreateNetworkRequest: networks::create, networks::manifest;
        "UpdateNetwork" => UpdateNetworkRequest: networks::update;
        "DeleteNetwork" => DeleteNetworkRequest: naming!("network delete" in_project);
        "CreateNetworkObject" => PutNetworkObjectRequest: networks::create_object, networks::object_manifest;
        // The request replaces the whole spec, which only a manifest says in the same way.
        "UpdateNetworkObject" => PutNetworkObjectRequest: |_| None, networks::object_manifest;
        "DeleteNetworkObject" => DeleteNetworkObjectRequest: networks::delete_object;

        "CreateProject" => CreateProjectRequest: access::create_project, access::project_manifest;
        "UpdateProject" => UpdateProjectRequest: access::update_project;
        "DeleteProject" => DeleteProjectRequest: naming!("project delete");
        "CreateAccount" => CreateAccountRequest: access::create_account, access::account_manifest;
        "UpdateAccount" => UpdateAccountRequest: access::update_account;
        "DeleteAccount" => DeleteAccountRequest: naming!("account delete");
        "CreateRole" => CreateRoleRequest:
            |role| Some(access::role("role create", &mut role.name, &mut role.rights)),
            |role| Some(access::role_manifest(&mut role.name, &mut role.rights));
        "UpdateRole" => UpdateRoleRequest:
            |role| Some(access::role("role update", &mut role.name, &mut role.rights)),
            |role| Some(access::role_manifest(&mut role.name, &mut role.rights));
        "DeleteRole" => DeleteRoleRequest: naming!("role delete");
        "CreateSecret" => CreateSecretRequest: access::create_secret;
        "UpdateSecret" => UpdateSecretRequest: access::update_secret;
        "DeleteSecret" => DeleteSecretRequest: naming!("secret delete" in_project);
        "DeleteToken" => DeleteTokenRequest: naming!("token delete");
        "EndSession" => EndSessionRequest: naming!("web session end");
    })
}

/// For a request that changes no stored object, and so has no ID and no manifest.
fn unstored<M: Message + Clone + Default + PartialEq>(
    request: &[u8],
    write: fn(&mut M) -> Option<Command>,
) -> Result<Equivalent, DecodeError> {
    Ok(Equivalent { command: write_whole(&M::decode(request)?, write).filter(Command::is_unambiguous), manifest: None })
}

/// What a writer makes of a message, if it takes all of it.
fn write_whole<M: Clone + Default + PartialEq, T>(message: &M, write: impl FnOnce(&mut M) -> Option<T>) -> Option<T> {
    let mut rest = message.clone();
    write(&mut rest).filter(|_| rest == M::default())
}

/// The same for a message in a field, which is taken. A missing one counts as empty.
fn take_whole<M: Clone + Default + PartialEq, T>(
    field: &mut Option<M>,
    write: impl FnOnce(&mut M) -> Option<T>,
) -> Option<T> {
    write_whole(&field.take().unwrap_or_default(), write)
}

/// A manifest. `fields` are those beside `metadata`.
fn document(kind: &str, metadata: Value, mut fields: Value) -> Value {
    fields["apiVersion"] = API_VERSION.into();
    fields["kind"] = kind.into();
    fields["metadata"] = metadata;
    fields
}

fn metadata(project: Option<&mut String>, name: &mut String, labels: &mut BTreeMap<String, String>) -> Value {
    without_empty(json!({"name": take(name), "project": project.map(project_name), "labels": take(labels)}))
}

fn project_name(project: &mut String) -> String {
    if project.is_empty() { "default".into() } else { take(project) }
}

/// Leaves out the members of an object that say nothing.
fn without_empty(mut object: Value) -> Value {
    if let Value::Object(members) = &mut object {
        members.retain(|_, value| match value {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(members) => !members.is_empty(),
            Value::Bool(_) | Value::Number(_) => true,
        });
    }
    object
}

fn amount(bytes: u64) -> String {
    Bytes(bytes).to_string()
}

fn percent(number: u32) -> String {
    format!("{number}%")
}

/// A duration in the largest unit that divides it.
fn span(millis: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let unit = units.into_iter().find(|(factor, _)| millis.is_multiple_of(*factor));
    unit.map_or_else(|| format!("{millis}ms"), |(factor, unit)| format!("{}{unit}", millis / factor))
}

fn to_yaml(manifest: &Value) -> Option<String> {
    serde_saphyr::to_string(manifest).ok()
}
