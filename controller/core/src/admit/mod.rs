//! Admission: turns a request into a command with all defaults filled in, or rejects it with a hint.
//!
//! Admission may read an older state, so apply checks everything again that matters for safety (invariant: Apply
//! rechecks admission).

mod account;
mod backup_pool;
mod catalog;
mod ceph;
mod devices;
mod disk;
mod drain;
mod fencing;
pub(crate) mod fields;
mod find;
pub(crate) mod guest_cluster;
mod guest_cluster_request;
mod guest_networking;
pub(crate) mod guest_settings;
mod hardware;
mod host;
mod image_rights;
mod import;
mod machine;
mod migration;
mod mobility;
mod needed_addresses;
mod network;
mod network_config;
mod network_object;
mod orphan;
mod pool;
mod project;
mod protection;
mod resize;
mod restore;
mod rules;
mod secret;
mod seed_data;
mod snapshot;
mod spec;
mod user_data;
mod vm;
mod vm_copy;
mod vm_request;
mod volume;
mod windows;

use std::collections::BTreeMap;

use berth_model::image::{ImageSpec, Sha256Digest};
use berth_model::{Bytes, ImageUid, Uid};
use berth_state::{Body, Cluster};

pub use account::{
    CreateAccount, GrantRequest, UpdateAccount, create_account, create_role, delete_account, delete_role, find_account,
    parse_right, update_account, update_role,
};
pub(crate) use backup_pool::check_pool_key;
pub use backup_pool::{BackupPoolRequest, CopyRequest, ScheduleChanges, ScheduleRequest};
pub(crate) use backup_pool::{check_not_withheld, set_copy, set_schedules, set_up_backup_pool, take_over_pool};
pub use catalog::{create_instance_type, create_preference, delete_instance_type, delete_preference};
pub use ceph::CephRequest;
pub(crate) use ceph::change_ceph;
pub(crate) use devices::check_device_classes;
pub use disk::{DiskRequest, attach_disk, detach_disk};
pub use drain::{BudgetRequest, cancel_drain, create_budget, delete_budget, find_budget, start_drain, update_budget};
pub use fencing::{SetBmc, UpdateFailover, remove_bmc, set_bmc, suspend_failover, update_failover};
use fields::{check_label_changes, check_labels};
pub use fields::{is_label_key, is_label_word, parse_image_name, parse_name, parse_project, parse_volume_name};
pub use find::{Target, find_secret, find_snapshot, find_snapshot_disk, find_vm, find_volume};
pub use guest_cluster::{
    Surroundings, create as create_guest_cluster, find_guest_cluster, upgrade as upgrade_guest_cluster,
};
pub use guest_cluster_request::{EtcdBackupRequest, GuestClusterRequest, KubeadmRequest, NodePoolRequest};
pub use host::{HostTarget, UpdateHost, confirm_dead, find_host, remove_host, update_host};
pub(crate) use image_rights::{authorise_digest, authorise_image_change, authorise_import, delete_image};
pub use import::{ImportImage, import_image};
pub use migration::{
    MigrateVm, MigrationPolicyRequest, cancel_migration, create_migration_policy, delete_migration_policy,
    find_migration, find_migration_policy, migrate_vm, set_cluster_mobility, update_migration_policy,
};
pub use mobility::{check_cluster_mobility, check_migration_overrides, check_migration_policy};
pub use needed_addresses::{check_controller_address, keep_needed_addresses};
pub use network::{
    CreateNetwork, FixedSettings, UpdateNetwork, attach_nic, create_network, delete_network, detach_nic, find_network,
    update_network,
};
pub use network_object::{
    AllowAddress, NetworkObjectRequest, allow_address, check_balancer, check_policy, create_network_object,
    delete_network_object, find_network_object, missing_network_object, update_network_object,
};
pub use orphan::{OrphanTarget, resolve_orphan_target};
pub use pool::{
    CreatePool, CreateStorageClass, PoolChanges, ServerRequest, create_pool, create_storage_class, set_monitors,
    set_witness_lun, update_pool,
};
pub use project::{CreateProject, UpdateProject, create_project, delete_project, find_project, update_project};
pub use protection::default_protection_warning;
pub use restore::{Restore, RestoreOptions};
pub(crate) use restore::{find_backup, try_out};
pub use secret::{CreateSecret, create_secret, delete_secret, update_secret};
pub(crate) use secret::{decrypt_secret, is_secret_unchanged, use_secret};
pub(crate) use seed_data::seed_warnings;
pub use snapshot::{CreateSnapshot, create_snapshot, restore_snapshot};
pub(crate) use vm::preview_spec;
pub use vm::{UpdateVm, check_vm, create_vm, delete_vm, rename_vm, update_vm};
pub(crate) use vm_copy::choose_host;
pub use vm_copy::{CloneVm, clone_protection_warning, clone_vm, move_vm};
pub use vm_request::{BootDiskRequest, CreateVm};
pub use volume::{CreateVolume, UpdateVolume, create_volume, delete_volume, move_volume, update_volume};
pub(crate) use windows::drivers_warning;

use crate::error::Error;

/// Request to change the labels of a VM; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UpdateLabels {
    pub set: BTreeMap<String, String>,
    /// Keys of labels to remove.
    pub remove: Vec<String>,
}

pub fn update_labels(view: &Cluster, target: &Target, request: &UpdateLabels) -> Result<Body, Error> {
    let UpdateLabels { set, remove } = request;
    if set.is_empty() && remove.is_empty() {
        return Err(Error::invalid("BE-1012", "the request neither sets nor removes a label")
            .hint("give labels as KEY=VALUE to set them and as KEY- to remove them"));
    }
    check_label_changes("vm", set, remove)?;
    let vm = find_vm(view, target)?;
    let mut labels = vm.meta.labels.clone();
    labels.retain(|key, _| !remove.contains(key));
    labels.extend(set.clone());
    fields::check_start_order(&labels)?;
    Ok(Body::SetLabels { vm: vm.uid(), set: set.clone(), remove: remove.clone(), expect: target.precondition() })
}

/// Request to create an image; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateImage {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// SHA-256 digest of the file: 64 hexadecimal digits.
    pub sha256: String,
    /// Size of the disk that the guest sees, in bytes.
    pub virtual_size: u64,
}

pub fn create_image(view: &Cluster, request: &CreateImage, random: u128) -> Result<Body, Error> {
    let name = parse_image_name(&request.name)?;
    check_labels("labels", &request.labels, 63)?;
    import::check_is_not_kept(&request.labels)?;
    let sha256: Sha256Digest = request
        .sha256
        .parse()
        .map_err(|reason| Error::invalid("BE-1011", format!("sha256: {reason}")).hint("'sha256sum FILE' prints it"))?;
    let virtual_size = Bytes(request.virtual_size);
    if virtual_size.0 == 0
        || !virtual_size.0.is_multiple_of(512)
        || virtual_size > berth_model::vm::VmSpec::MAX_DISK_SIZE
    {
        return Err(Error::invalid(
            "BE-1006",
            format!("virtual_size {} is not a whole number of 512-byte sectors up to 64TiB", virtual_size.0),
        )
        .hint("'qemu-img info FILE' prints it"));
    }
    if view.images.contains_key(&name) {
        return Err(berth_state::Rejection::NameTaken { kind: "image".into(), name: name.to_string() }.into());
    }
    let uid = ImageUid(Uid::from_bits(random));
    Ok(Body::CreateImage { uid, name, labels: request.labels.clone(), spec: ImageSpec { sha256, virtual_size } })
}

#[cfg(test)]
mod tests;
