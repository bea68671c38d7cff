//! Commands that bypass admission.

use std::collections::BTreeMap;

use berth_model::network::DnsConfig;
use berth_model::vm::{NicSpec, RunStrategy, VmSpec};
use berth_model::{HostUid, Name, NetworkUid, Revision, VmUid};
use berth_rng::Rng;
use berth_state::{Body, Cluster, HostPatch, NewNetwork, Precondition};

use super::Operation;
use crate::world::specs::{self, IMAGE_NAME};

/// A VM with these NICs; everything else is copied from an existing VM.
fn create_vm_with_nics(view: &Cluster, uid: VmUid, nics: Vec<NicSpec>) -> Body {
    let Some(other) = view.vms.values().next() else {
        return Body::DeleteImage { name: IMAGE_NAME.parse().expect("the name is valid") };
    };
    Body::CreateVm {
        uid,
        project: Name::default_project(),
        name: "crowd".parse().expect("the name is valid"),
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
        spec: Box::new(VmSpec { nics, user_data: None, ..other.spec.clone() }),
    }
}

/// A random command that admission would usually reject.
pub(super) fn random_raw_command(rng: &mut Rng, view: &Cluster, vm_count: u64) -> Operation {
    let vms: Vec<_> = view.vms.keys().copied().collect();
    let hosts: Vec<_> = view.hosts.keys().copied().collect();
    let unknown_vm = VmUid(berth_model::Uid::from_bits(rng.next_u128()));
    let vm = rng.try_pick(&vms).copied().unwrap_or(unknown_vm);
    let host = rng.try_pick(&hosts).copied().unwrap_or(HostUid(unknown_vm.0));
    let name = |text: &str| text.parse::<Name>().expect("the name is valid");
    let expect = Precondition { revision: Some(Revision(1)) };
    Operation::RawCommand(match rng.within(0..19) {
        0 => Body::SetRun { vm, run: RunStrategy::Always, expect },
        1 => Body::RestartVm { vm, force: false, expect: Precondition::default() },
        2 => Body::SetLabels {
            vm,
            set: (0..65).map(|number| (format!("key-{number}"), String::new())).collect(),
            remove: Vec::new(),
            expect: Precondition::default(),
        },
        3 => Body::DeleteImage { name: name(IMAGE_NAME) },
        4 => Body::AdoptOrphan { host, vm: unknown_vm, expect: Precondition::default() },
        5 => Body::RemoveOrphan { host, vm: unknown_vm, expect: Precondition::default() },
        6 => Body::RestartVm { vm: unknown_vm, force: false, expect: Precondition::default() },
        7 => Body::DeleteVm { vm, expect },
        8 => match view.vms.get(&vm) {
            Some(existing) => Body::CreateVm {
                uid: unknown_vm,
                project: Name::default_project(),
                name: existing.meta.name.clone(),
                labels: BTreeMap::new(),
                annotations: BTreeMap::new(),
                // User data is sealed for one VM and cannot be decrypted for another.
                spec: Box::new(VmSpec { user_data: None, ..existing.spec.clone() }),
            },
            None => Body::DeleteImage { name: name(&format!("image-{vm_count}")) },
        },
        9 => Body::SetLabels {
            vm,
            set: BTreeMap::new(),
            remove: vec!["colour".to_owned()],
            expect: Precondition::default(),
        },
        10 => Body::DeleteInstanceType { name: name("standard-2") },
        11 => Body::RemoveHost { host, never_returns: false, expect: Precondition::default() },
        12 => Body::Bootstrap { cluster: berth_model::testing::cluster_id(), version: Cluster::NEWEST_VERSION },
        13 => match view.vms.get(&vm) {
            Some(existing) => {
                let spec = Box::new(VmSpec { cpus: existing.spec.cpus % 3 + 1, ..existing.spec.clone() });
                Body::SetSpec { vm, spec, expect: Precondition::default() }
            }
            None => Body::DeleteImage { name: name(&format!("image-{vm_count}")) },
        },
        14 => Body::ConfirmDead { host, expect },
        15 => Body::CreateNetwork {
            network: Box::new(NewNetwork {
                uid: NetworkUid(unknown_vm.0),
                project: Name::default_project(),
                name: name("loop"),
                labels: BTreeMap::new(),
                v4: "127.0.0.0/8".parse().ok(),
                v6: None,
                dns: DnsConfig::default(),
                mtu: None,
                transport: berth_model::network::Transport::Overlay,
            }),
        },
        // The network has too few addresses for six NICs, and the MAC address of an existing NIC is rejected.
        16 => create_vm_with_nics(view, unknown_vm, vec![specs::small_network_nic(); 6]),
        17 => {
            let existing = view.vms.get(&vm).and_then(|existing| existing.spec.nics.first().zip(existing.nics.first()));
            let duplicate = existing.map(|(nic_spec, nic)| NicSpec { mac: Some(nic.address.mac), ..nic_spec.clone() });
            create_vm_with_nics(
                view,
                unknown_vm,
                duplicate.map_or_else(|| vec![specs::small_network_nic(); 6], |duplicate| vec![duplicate]),
            )
        }
        _ => Body::UpdateHost {
            host,
            patch: Box::new(HostPatch {
                set_labels: (0..65).map(|number| (format!("key-{number}"), String::new())).collect(),
                ..HostPatch::default()
            }),
            expect: Precondition::default(),
        },
    })
}
