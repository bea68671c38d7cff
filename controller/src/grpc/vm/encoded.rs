//! Cache of encoded VMs, for lists.
//!
//! Encoding takes most of the time of a page, and most VMs are the same in one list and the next. The cache has VMs without
//! their status. That depends on the host as well, so it is encoded each time and appended: protobuf merges the parts of a
//! message.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use berth_control::status;
use berth_model::VmUid;
use berth_model::vm::Vm;
use berth_proto::convert::{partial_vm_to_wire, vm_status_to_wire};
use berth_proto::v1;
use berth_state::Cluster;
use prost::Message;
use prost::bytes::Bytes;

/// About 5 MB. A list of more VMs gains little from the cache.
const MAX_VMS: usize = 10_000;

/// The encoded VMs. All clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct EncodeCache(Arc<Mutex<CachedVms>>);

/// Each VM with the value from which it was encoded: a VM that has changed is a new value.
type CachedVms = HashMap<VmUid, (Weak<Vm>, Bytes)>;

impl EncodeCache {
    /// Encodes these VMs, each as a [`v1::Vm`].
    pub(super) fn encode_all(&self, view: &Cluster, vms: &[Arc<Vm>]) -> Vec<Bytes> {
        let cached: Vec<Option<Bytes>> = {
            let cache = self.lock();
            let is = |vm: &Arc<Vm>, of: &Weak<Vm>| Weak::as_ptr(of) == Arc::as_ptr(vm);
            let find = |vm: &Arc<Vm>| cache.get(&vm.uid()).filter(|(of, _)| is(vm, of)).map(|(_, bytes)| bytes.clone());
            vms.iter().map(find).collect()
        };
        let (mut all, mut new) = (Vec::with_capacity(vms.len()), Vec::new());
        for (vm, cached) in vms.iter().zip(cached) {
            let itself = cached.unwrap_or_else(|| {
                let bytes = Bytes::from(partial_vm_to_wire(vm).encode_to_vec());
                new.push((vm, bytes.clone()));
                bytes
            });
            let status = Some(vm_status_to_wire(vm, status::derive_vm_status(view, vm)));
            let status = v1::Vm { status, ..v1::Vm::default() };
            let mut encoded = Vec::with_capacity(itself.len() + status.encoded_len());
            encoded.extend_from_slice(&itself);
            status.encode(&mut encoded).expect("encoding into a vector cannot fail");
            all.push(Bytes::from(encoded));
        }
        if !new.is_empty() {
            let mut cache = self.lock();
            if cache.len() > MAX_VMS {
                cache.clear();
            }
            cache.extend(new.into_iter().map(|(vm, bytes)| (vm.uid(), (Arc::downgrade(vm), bytes))));
            // Deleted VMs are removed once they may outnumber the existing ones.
            if cache.len() > 2 * view.vms.len() {
                cache.retain(|vm, _| view.vms.contains_key(vm));
            }
        }
        all
    }

    fn lock(&self) -> MutexGuard<'_, CachedVms> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::host::Liveness;
    use berth_model::testing::{MachineShape, vm_spec};
    use berth_state::testing::{World, delete_vm_command};

    use super::super::to_wire;
    use super::*;

    fn assert_cache_is_current(encoded: &EncodeCache, world: &World) {
        let view = &world.cluster;
        let vms: Vec<_> = view.vms.values().cloned().collect();
        for (vm, bytes) in vms.iter().zip(encoded.encode_all(view, &vms)) {
            assert_eq!(v1::Vm::decode(&bytes[..]).unwrap(), to_wire(view, vm));
        }
    }

    #[test]
    fn changed_vms_are_encoded_again() {
        let (mut world, encoded) = (World::new(), EncodeCache::default());
        let host = world.add_host(1, MachineShape::with_cores(8).inventory());
        let vms = [1, 2, 3].map(|number| world.add_vm(number, vm_spec(1, Bytes::mib(64))));
        assert_cache_is_current(&encoded, &world);
        world.assign(vms[0], host, [0], 0);
        assert_cache_is_current(&encoded, &world);
        world.set_liveness(host, Liveness::Lost);
        assert_cache_is_current(&encoded, &world);
        for vm in &vms[1..] {
            world.apply_ok(delete_vm_command(*vm));
        }
        world.add_vm(4, vm_spec(1, Bytes::mib(64)));
        assert_cache_is_current(&encoded, &world);
        assert!(encoded.lock().len() <= 2 * world.cluster.vms.len(), "VMs that are gone are forgotten");
    }
}
