//! Tests of the real programs. Each test starts its own cluster.

mod access;
mod authorization;
mod backup;
mod compromised;
mod controllers;
mod crash_points;
mod debian;
mod disk;
mod export;
mod exposure;
mod failover;
mod failures;
mod file_server;
mod images;
mod joining;
mod kube;
mod leftovers;
mod lifecycle;
mod limits;
mod login;
mod machines;
mod manifests;
mod members;
mod metrics;
mod migration;
mod moves;
mod networks;
mod notifications;
mod placement;
mod ports;
mod projects;
mod readme;
mod scripts;
mod site;
mod situations;
mod storage;
mod supervision;
mod updates;
mod upgrade;
mod usage;
mod validation;
mod vms;
mod volumes;
mod web;

use std::time::Duration;

use berth_integration::World;
use berth_proto::v1;

/// Timeout for a guest from its start to its login prompt, under emulation, together with others on two busy cores.
const BOOT_TIMEOUT: Duration = Duration::from_secs(240);
/// Timeout from a request until the domain is running or removed.
const DOMAIN_CHANGE_TIMEOUT: Duration = Duration::from_secs(45);

fn uid(vm: &v1::Vm) -> String {
    vm.meta.as_ref().unwrap().uid.clone()
}

fn status(vm: &v1::Vm) -> &v1::VmStatus {
    vm.status.as_ref().unwrap()
}

fn condition<'a>(all: &'a [v1::Condition], kind: &str) -> &'a v1::Condition {
    all.iter().find(|condition| condition.kind == kind).unwrap_or_else(|| panic!("no condition {kind} in {all:#?}"))
}

/// Waits until a guest shows its login prompt; before that, it ignores the power button. Returns the console output.
async fn wait_until_booted(world: &World, name: &str) -> String {
    world.api("c1").wait_for_console_text(name, &format!("{name} login:"), BOOT_TIMEOUT).await
}
