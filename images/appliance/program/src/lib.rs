//! Berth's own system image: its installer, the first start of a machine, and the page on its console.
//!
//! The image is made from `images/appliance`. Its system is read-only. What belongs to the machine lies in the data
//! partition, which is `/var`; changes in `/etc` lie there too.

pub mod answers;
mod console;
mod disks;
pub mod install;
mod network;
mod questions;
pub mod setup;
pub mod status;
