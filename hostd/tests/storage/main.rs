//! Storage tasks with real file systems, libvirt and QEMU. They need root.

#![expect(clippy::unwrap_used, reason = "a failed call fails the test")]

mod ceph;
mod fixture;
#[expect(dead_code, reason = "shared with the tests of berth-libvirt")]
#[path = "../../libvirt/tests/host/mod.rs"]
mod libvirt;
mod live;
mod metal;
mod nfs_clients;
mod offline;
mod pool_images;
#[path = "../daemon/trust.rs"]
mod trust;
