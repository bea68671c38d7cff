//! Black-box tests of the real programs in a lab.
//!
//! This library is the test harness. The tests are in `tests/lab`, and each test creates its own cluster. They use the
//! product only as an operator or an attacker could: through the API with certificates, `berth`, signals, files, and
//! libvirt on a host.
//!
//! | task | use |
//! |---|---|
//! | start a cluster, kill parts of it, find the leader | [`World`] |
//! | call the API of a member with any certificate | [`Api`], [`ApiRequest`] |
//! | send a change as a client should: with one request ID until it is answered | [`request::retry_on_members`] |
//! | run the command line | [`Cli`] |
//! | log in at an identity provider | [`IdentityProvider`] |
//! | run programs of the last release together with current ones | [`Programs`] |
//! | read the metrics of a program | [`scrape()`] |
//! | inspect a host: libvirt, QEMU, the kernel | [`Host`] |
//! | test with PCI devices, NUMA nodes and an IOMMU | [`metal`] |
//! | inject random faults under load and check what clients saw | [`faults`] |
//! | wait for a condition, and report the last state after a timeout | [`wait_until`] |
//!
//! A test that this machine cannot run fails and says what is missing; no test is skipped.

mod api;
mod cli;
pub mod faults;
mod host;
mod idle_guest;
mod machine;
mod manual;
pub mod metal;
mod programs;
mod provider;
mod raw;
pub mod request;
mod scrape;
pub mod server;
mod wait;
mod world;

pub use api::{Api, ApiRequest, connection_rejection, error_code};
pub use cli::{Cli, CommandOutput, run_controller, run_hostd};
pub use host::{Domain, Host, is_process_running};
pub use idle_guest::idle_image;
pub use machine::{
    GuestImage, checkout, faketime_library, image, kubectl_path, packages, program_dir, program_path,
    released_program_dir, tiny_image,
};
pub use manual::documented_commands;
pub use programs::Programs;
pub use provider::IdentityProvider;
pub use raw::{RawLists, call_for_first_message};
pub use scrape::scrape;
pub use wait::{print_duration, wait_until};
pub use world::{HOST_HUGEPAGES, World};
