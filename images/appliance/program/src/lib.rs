//! Berth's own system image: its installer, the first start of a machine, changes of its networks and disks, and the page on its console.
//!
//! The image is made from `images/appliance`. Its system is read-only. What belongs to the machine lies in the data
//! partition, which is `/var`; changes in `/etc` lie there too.

pub mod answers;
pub mod boot_partition;
mod console;
mod daemon_addresses;
mod disks;
pub mod install;
mod mirror;
mod network;
mod networkd;
pub mod orders;
mod questions;
pub mod settings;
pub mod setup;
pub mod status;
mod system_files;
pub mod trial;
