//! The keeper: the process that ends the protected VMs of a host without a lease, or lets the watchdog do it (decision 20).
//!
//! [`berth_host::keeper`] decides. This crate is kept small and uses neither libvirt nor the network, so that little can
//! stall it: a stall resets the host.

mod process;
pub mod protocol;
mod qemu;
pub mod slots;
mod watchdog;

pub use process::{Options, run};
