//! The backend on libvirt and QEMU.
//!
//! Pure functions decide how a domain looks ([`xml::render`], [`metadata`], [`scan::read_domain`]) and compare a running
//! VM with its definition ([`verify`]). What libvirt and QEMU support is probed ([`capabilities`]), never derived from
//! versions. The modules [`execute`], [`hotplug`], [`events`], [`guest`], [`inspect`] and [`migration`] call libvirt. Functions that the
//! `virt` crate lacks are in the only module that may use `unsafe`.
//!
//! A domain without Berth's metadata, or with that of another cluster, is never shown, changed or stopped (invariant:
//! Foreign domains are untouched).

mod apparmor;
pub mod backup;
pub mod block;
pub mod capabilities;
mod ceph;
mod connection;
mod element;
pub mod events;
pub mod execute;
mod ffi;
pub mod guest;
pub mod hotplug;
mod hung;
pub mod inspect;
mod interrupts;
pub mod killpoint;
pub mod latency;
pub mod layers;
mod live_settings;
mod live_xml;
pub mod metadata;
pub mod migration;
pub mod scan;
mod shares;
pub mod stats;
mod user;
pub mod verify;
pub mod xml;

pub use capabilities::Capabilities;
pub use ceph::CephSource;
pub use events::{EventSubscription, LibvirtEvent, LifecycleEvent};
pub use execute::{LibvirtBackend, Options, TpmStatePolicy};
pub use hotplug::HotplugDevice;
pub use stats::{StatValues, StatsDetail, VmStats};
pub use user::QemuUser;
pub use xml::disk::{DiskKind, HostIoSupport, VolumeFile};
pub use xml::{BaseImage, DiskFormat, RenderedDomain, SpareSlots, TapDevices, VmFiles};
