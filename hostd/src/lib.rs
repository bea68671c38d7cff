//! The host daemon: connects the agent, which makes the decisions, with the disk, libvirt, the machine and the
//! controllers.
//!
//! The decisions are in `berth-host`. This crate transfers data, stores the ledger before the agent acts on it, and
//! executes steps. [`service`] takes the [`config`] and starts one [`driver`] task, which owns the agent. Around it are
//! the connection to a controller, the [`ledger_store`], the [`known_controllers`], the [`backend`], the serial
//! [`console`]s, and the server for [`access`] to VMs. With the feature `sim`, which released programs do not have, one
//! process runs many hosts on simulated machines.

pub mod access;
pub mod arguments;
pub mod backend;
pub mod ceph;
pub mod clock;
pub mod config;
pub mod confinement;
mod connection;
pub mod console;
mod daemon;
pub mod device_classes;
pub mod directories;
pub mod driver;
pub mod facts;
#[cfg(feature = "sim")]
pub mod fleet;
pub mod guarantees;
pub mod guests;
mod images;
pub mod join;
mod keeper_link;
pub mod known_controllers;
pub mod ledger_store;
pub mod ledger_writers;
pub mod metrics;
mod migration;
mod needed_addresses;
mod neighbours;
pub mod passthrough;
pub mod paths;
pub mod placements;
mod random;
mod renewal;
pub mod service;
pub mod start_error;
mod step_runner;
pub mod storage;
mod system_disks;
mod tap_sync;
pub mod usage;
pub mod vnc;
mod watchdog;
