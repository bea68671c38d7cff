//! Creates a VM or a volume from a backup, as it was.
//!
//! They may get the UIDs of their deleted originals. Their files are named after the job, so nothing that still removes the
//! originals can touch them.

use berth_model::network::{NicAddress, Transport};
use berth_model::storage::{JobAction, Pool};
use berth_model::vm::{NicSpec, Vm, VmSpec};
use berth_model::volume::Volume;
use berth_model::{Name, NetworkUid, Uid, VmUid, VolumeUid};

use super::copy::{self, CopyRequest};
use super::{backup, derive_uid, job, not_found, pool, refused};
use crate::apply::network;
use crate::apply::vm::{self as vm_commands, NewVm};
use crate::storage::{NewObject, Recreation, SavedNetwork, SavedVm, SavedVolume};
use crate::{Change, Cluster, NewNetwork, Outcome, Rejection};

pub(super) fn start(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    recreation: &Recreation,
) -> Result<Outcome, Rejection> {
    let Recreation { job: uid, backup, project, vm, volumes, host, is_instant } = recreation;
    let found = backup::find(cluster, backup)?;
    if let Some(taken) = volumes.iter().find(|new| cluster.volume(VolumeUid(new.object.uid)).is_some()) {
        return Err(refused(format!("the original of {} exists again", taken.object.name)));
    }
    let new_vm = vm.as_ref().map(|(vm, _)| VmUid(vm.object.uid));
    let mut job = job::new(cluster, *uid, project, JobAction::Fill { new_vm }, format!("restore {}", backup.name));
    job.snapshot = (*project == backup.project).then(|| backup.name.clone());
    let vm = vm.as_ref().map(|(vm, spec)| create_vm(cluster, changes, recreation, vm, spec)).transpose()?;
    let kept_on = vm.as_ref().and_then(|vm| cluster.stored_volumes_of(vm).find_map(|kept| kept.host));
    job.host = kept_on.or(*host);
    let (mut requests, mut created) = (Vec::new(), Vec::new());
    for SavedVolume { source, object, class, is_retained } in volumes {
        let disk = found.disks.iter().find(|disk| disk.volume == *source);
        let disk = disk.ok_or_else(|| not_found("disk of that backup", source))?;
        let mut volume =
            Volume { holder: new_vm, ..Volume::new(object.to_meta(cluster.last_entry_time), disk.spec.clone()) };
        volume.storage.is_retained = *is_retained;
        volume.storage.class = class.as_ref().or_else(|| cluster.default_class()).cloned();
        let pool = match &volume.storage.class {
            Some(class) => pool::class_for(cluster, class, volume.spec.size)?.pool,
            None => Pool::local_name(),
        };
        requests.push(CopyRequest {
            target_volume: Some(volume.uid()),
            pool,
            ..CopyRequest::of(disk.file.clone(), None)
        });
        created.push(volume);
    }
    job.options.is_instant = *is_instant;
    copy::plan(cluster, &mut job, requests)?;
    if *is_instant {
        super::stream::check(cluster, &job, &found)?;
    }
    for (volume, copy) in created.into_iter().zip(&job.copies) {
        if cluster.is_volume_name_taken(project, &volume.meta.name, volume.uid()) {
            return Err(Rejection::NameTaken { kind: "volume".into(), name: volume.meta.name.to_string() });
        }
        let volume = job::with_file(cluster, volume, &copy.target);
        cluster.put_volume(changes, volume);
    }
    if let Some(vm) = vm {
        cluster.put_vm(changes, |_| vm);
    }
    job::start(cluster, changes, job)
}

/// Stores the VM with the volumes that exist. Returns it with all its disks, to be stored after them.
fn create_vm(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    recreation: &Recreation,
    saved: &SavedVm,
    spec: &VmSpec,
) -> Result<Vm, Rejection> {
    let NewObject { uid, project, name, labels, annotations } = &saved.object;
    let (uid, at) = (VmUid(*uid), cluster.last_entry_time);
    if let Some(host) = cluster.hosts.values().find(|host| host.orphans.iter().any(|orphan| orphan.vm == uid)) {
        return Err(refused(format!("host {} still has VM {name} as an orphan; adopt or remove it", host.meta.name)));
    }
    for (number, network) in saved.networks.iter().enumerate() {
        create_network(cluster, changes, derive_uid(recreation.job, "network", number), project, network)?;
    }
    let mut first = spec.clone();
    first.disks.retain(|disk| recreation.volumes.iter().all(|new| new.object.uid != disk.volume.0));
    first.nics = saved.nics.iter().map(|(nic, address)| with_free_addresses(cluster, project, nic, *address)).collect();
    vm_commands::create(cluster, changes, at, &NewVm { uid, project, name, labels, annotations, spec: &first })?;
    let mut vm = Vm::clone(&cluster.vms[&uid]);
    // The spec names only the addresses that its owner chose, so that the owner's manifest still matches.
    for (nic, (original, _)) in vm.spec.nics.iter_mut().zip(&saved.nics) {
        nic.mac = original.mac.and(nic.mac);
    }
    let kept = std::mem::take(&mut vm.spec.disks);
    for disk in &spec.disks {
        vm.spec.disks.push(kept.iter().find(|kept| kept.volume == disk.volume).unwrap_or(disk).clone());
    }
    Ok(vm)
}

/// Unless it exists by now. It gets other subnets if its own are taken.
fn create_network(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    project: &Name,
    saved: &SavedNetwork,
) -> Result<(), Rejection> {
    let SavedNetwork { name, labels, v4, v6, dns, link } = saved.clone();
    if cluster.network_by_name(project, &name).is_some() {
        return Ok(());
    }
    if matches!(link.transport, Transport::Provider(_)) {
        return Err(refused(format!(
            "network {name} needs an interface of the hosts; create it, or choose another with --network {name}=OTHER"
        )));
    }
    // Creating it needs more rights than a restore has.
    if matches!(link.transport, Transport::Routed { .. }) {
        return Err(refused(format!(
            "network {name} is routed; create it, or choose another with --network {name}=OTHER"
        )));
    }
    let mut new = NewNetwork {
        uid: NetworkUid(uid),
        project: project.clone(),
        name,
        labels,
        v4: Some(v4),
        v6: Some(v6),
        dns,
        mtu: Some(link.mtu),
        transport: link.transport,
    };
    if network::preview_network(cluster, &new).is_err() {
        (new.v4, new.v6) = (None, None);
    }
    network::create(cluster, changes, cluster.last_entry_time, &new).map(drop)
}

fn with_free_addresses(cluster: &Cluster, project: &Name, nic: &NicSpec, address: Option<NicAddress>) -> NicSpec {
    let Some(network) = cluster.network_by_name(project, &nic.network) else { return nic.clone() };
    let mac = address.map(|address| address.mac).or(nic.mac);
    let v4 = address.map(|address| address.v4).filter(|_| network.spec.assigns_addresses());
    NicSpec {
        mac: mac.filter(|mac| cluster.ipam.mac_owner(network.uid(), *mac).is_none()),
        v4: v4.filter(|v4| cluster.ipam.is_free(&network.spec, *v4)),
        ..nic.clone()
    }
}

#[cfg(test)]
mod tests {
    use berth_model::network::{DnsConfig, Link};

    use super::*;
    use crate::testing::World;

    #[test]
    fn restore_creates_no_network_that_needs_more_rights() {
        for (transport, is_created) in [(Transport::Overlay, true), (Transport::Routed { is_encrypted: false }, false)]
        {
            let saved = SavedNetwork {
                name: Name::default_network(),
                labels: [].into(),
                v4: "10.0.0.0/24".parse().unwrap(),
                v6: "fd00::/64".parse().unwrap(),
                dns: DnsConfig::default(),
                link: Link { transport, ..Link::default() },
            };
            let mut cluster = World::new().cluster;
            let result =
                create_network(&mut cluster, &mut Vec::new(), Uid::from_bits(1), &Name::default_project(), &saved);
            assert_eq!(result.is_ok(), is_created, "{result:?}");
        }
    }
}
