//! Creation, placement and deletion of VMs, on real libvirt and QEMU.

use std::time::{Duration, Instant};

use berth_integration::request::{self, MIB};
use berth_integration::{HOST_HUGEPAGES, World, connection_rejection, error_code, print_duration};
use berth_pki::{ConnectionProblem, Role};
use berth_proto::v1;
use serde_json::json;

use crate::{DOMAIN_CHANGE_TIMEOUT, condition, status, uid, wait_until_booted};

/// Parses output of `virsh` with lines like `number: list` or `number list`.
fn parse_pins(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(|line| line.replace(':', " "));
    let pairs = lines.filter_map(|line| {
        let mut arguments = line.split_whitespace().map(str::to_owned);
        Some((arguments.next()?, arguments.next()?))
    });
    pairs.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn vm_is_pinned_on_hugepages_with_queue_per_cpu() {
    let world = World::up(2).await;
    world.add_tiny_image().await;
    let (cli, api) = (world.cli(), world.api("c1"));

    let started = Instant::now();
    let size = ["--cpus", "2", "--memory", "256MiB", "--performance", "high"];
    cli.run_ok(&[&["vm", "create", "first", "--image", "tiny"][..], &size].concat()).await;
    print_duration("`berth vm create` until the VM is running", started.elapsed());
    // The guest boots and prints its name on the console.
    let observed = cli.run_ok(&["vm", "console", "first", "--until", "tiny: first is up (", "--timeout", "180s"]).await;
    print_duration("the guest has booted", started.elapsed());
    assert!(observed.contains("tiny: first is up ("), "{observed}");
    let words = wait_until_booted(&world, "first").await;
    assert!(words.contains("first login:"), "{words}");

    let vm = api.vm("first").await.unwrap();
    assert_eq!(status(&vm).phase(), v1::VmPhase::Running, "{vm:#?}");
    let (id, on) = (uid(&vm), status(&vm).host_name.clone());
    let assignment = vm.assignment.clone().unwrap();
    let host = world.host(&on);
    let domain = format!("berth-{id}");
    let qemu = host.vm_domain(&id);
    assert_eq!(host.domain_names(), std::slice::from_ref(&domain));

    // Each vCPU is pinned to its own thread, according to libvirt and the kernel.
    let expected: Vec<_> =
        assignment.vcpus.iter().enumerate().map(|(vcpu, thread)| (vcpu.to_string(), thread.to_string())).collect();
    assert_eq!(expected.len(), 2);
    assert_ne!(expected[0].1, expected[1].1);
    assert_eq!(parse_pins(&host.virsh(&["vcpupin", &domain])), expected);
    for cpu in host.qmp(&domain, "query-cpus-fast", &json!({})).as_array().unwrap() {
        let vcpu = usize::try_from(cpu["cpu-index"].as_u64().unwrap()).unwrap();
        let thread = i32::try_from(cpu["thread-id"].as_i64().unwrap()).unwrap();
        assert_eq!(qemu.cpu_affinity(thread), assignment.vcpus[vcpu].to_string(), "vCPU {vcpu}");
    }
    for thread in host.qmp(&domain, "query-iothreads", &json!({})).as_array().unwrap() {
        let thread = i32::try_from(thread["thread-id"].as_i64().unwrap()).unwrap();
        assert_eq!(qemu.cpu_affinity(thread), assignment.iothread, "the IOThread");
    }
    assert_eq!(qemu.cpu_affinity(qemu.pid), assignment.emulator, "QEMU's main thread");
    // All guest memory is in hugepages, according to the kernel.
    assert_eq!(assignment.memory.iter().map(|pages| pages.count).sum::<u64>(), 128, "{assignment:?}");
    assert!(qemu.hugepage_kib() >= 256 * 1024, "{} KiB", qemu.hugepage_kib());
    // The disk has a queue for each vCPU and an IOThread, according to QEMU, and the VM's UID as serial number.
    let disk = |property: &str| {
        let arguments = json!({ "path": "/machine/peripheral/virtio-disk0", "property": property });
        host.qmp(&domain, "qom-get", &arguments)
    };
    assert_eq!(disk("serial"), json!(id));
    assert_eq!(disk("num-queues"), json!(2));
    assert_eq!(disk("iothread"), json!("/objects/iothread1"));

    // Conditions show whether guests run with KVM or emulation, and why.
    let report = api.host(&on).await.unwrap();
    let kvm = condition(&report.conditions, "KvmUsable");
    let accelerated = condition(&status(&vm).conditions, "Accelerated");
    let found = report.inventory.as_ref().unwrap().accelerator.clone().unwrap();
    let shown = cli.run_ok(&["host", "show", &on]).await;
    println!("figure: accelerator {}: {}", found.accelerator().as_str_name(), kvm.message);
    match found.accelerator() {
        v1::Accelerator::Tcg => {
            let step = found.failed_step.unwrap();
            assert_eq!(kvm.status(), v1::ConditionStatus::False);
            assert!(kvm.message.contains(&step), "{step}: {kvm:?}");
            assert_eq!(accelerated.status(), v1::ConditionStatus::False);
            assert!(accelerated.message.contains("TCG") && accelerated.message.contains(&step), "{accelerated:?}");
            assert!(shown.contains(&step) && shown.contains("TCG"), "{shown}");
        }
        v1::Accelerator::Kvm => {
            assert_eq!(kvm.status(), v1::ConditionStatus::True);
            assert_eq!(accelerated.status(), v1::ConditionStatus::True);
            assert!(shown.contains("KVM"), "{shown}");
        }
        v1::Accelerator::Unspecified => panic!("the host does not report its accelerator"),
    }

    // Stopping shuts the guest down, and keeps disk and placement.
    let started = Instant::now();
    cli.run_ok(&["vm", "stop", "first"]).await;
    print_duration("`berth vm stop`, with a shutdown by the guest", started.elapsed());
    assert!(!qemu.is_running(), "the VM is shown as stopped, but its QEMU process is running");
    let stopped = api.vm("first").await.unwrap();
    assert_eq!(stopped.assignment, vm.assignment);
    assert_eq!(api.host(&on).await.unwrap().r#use.unwrap().threads_booked, 2);
    cli.run_ok(&["vm", "start", "first"]).await;
    let second = host.vm_domain(&id);
    wait_until_booted(&world, "first").await;
    let started = Instant::now();
    cli.run_ok(&["vm", "restart", "first"]).await;
    print_duration("`berth vm restart` until the VM is running", started.elapsed());
    let third = host.vm_domain(&id);
    assert!(!second.is_running() && third.pid != second.pid, "{second:?} {third:?}");
    let observed = cli.run_ok(&["vm", "console", "first", "--until", ", boots: 3)", "--timeout", "180s"]).await;
    assert!(observed.contains("first is up"), "the disk was replaced: {observed}");
    assert_eq!(parse_pins(&host.virsh(&["vcpupin", &domain])), expected, "a restart changed the pinning");
    assert_eq!(api.vm("first").await.unwrap().restart_count, 1);

    // Deleting removes the domain, files and bookings.
    let started = Instant::now();
    cli.run_ok(&["vm", "delete", "first"]).await;
    print_duration("`berth vm delete` until the VM is removed", started.elapsed());
    assert_eq!(error_code(&api.vm("first").await.unwrap_err()), "BE-2002");
    assert!(!third.is_running());
    assert_eq!(host.domain_names(), Vec::<String>::new());
    assert_eq!(host.files_of(&id), Vec::<std::path::PathBuf>::new());
    let used = api.host(&on).await.unwrap().r#use.unwrap();
    assert_eq!((used.threads_booked, used.vms, used.ordinary_bytes_booked), (0, 0, 0), "{used:?}");
    assert!(used.hugepages.iter().all(|pool| pool.booked == 0), "{used:?}");
    world.assert_identical_lists().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unplaceable_vm_waits_until_capacity_is_free() {
    let world = World::up(2).await;
    world.add_idle_image().await;
    let (cli, api) = (world.cli(), world.api("c1"));

    // A host's daemon accepts only controllers.
    let (outsider, _) = world.other_ca_credentials();
    let operator = world.issue_credentials(Role::Operator, "eve");
    let address = world.lab().member("h1").unwrap().api_address().to_string();
    assert_eq!(connection_rejection(&address, Role::Host, &operator).await, ConnectionProblem::RoleRefused);
    assert_eq!(connection_rejection(&address, Role::Host, &outsider).await, ConnectionProblem::CertificateCaUnknown);

    // A VM that is too large even for an empty host is rejected immediately, with what each host has.
    let create = |arguments: &[&'static str]| [&["vm", "create", "--image", "tiny"], arguments].concat();
    for arguments in [
        create(&["big", "--cpus", "1", "--memory", "64GiB"]),
        create(&["big", "--cpus", "3", "--memory", "128MiB"]),
        create(&["big", "--instancetype", "standard-8"]),
    ] {
        let before = api.last_requested_revision().await;
        let output = cli.run(&arguments).await;
        output.assert_failed(1, "BE-3001");
        assert!(output.err.contains("h1 has") && output.err.contains("h2 has"), "{output:#?}");
        assert_eq!(api.last_requested_revision().await, before, "something changed");
    }

    // Two VMs fill both hosts, and a third one waits with a reason for each host.
    for name in ["a", "b"] {
        api.send_ok(request::create_sized_vm(name, 2, 128)).await;
    }
    let (a, _) = api.wait_for_phase("a", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    let (b, _) = api.wait_for_phase("b", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    assert_ne!(status(&a).host_name, status(&b).host_name);
    let output = cli.run(&create(&["c", "--cpus", "1", "--memory", "128MiB", "--wait-timeout", "2s"])).await;
    output.assert_failed(1, "BE-3002");
    assert!(
        output.err.contains("h1: has 0 free CPU threads") && output.err.contains("h2: has 0 free CPU"),
        "{output:#?}"
    );
    let waiting = api.vm("c").await.unwrap();
    assert_eq!(status(&waiting).phase(), v1::VmPhase::Pending);
    let unplaced = waiting.unplaced.clone().unwrap();
    let reasons: Vec<_> = unplaced.refusals.iter().map(|refusal| (refusal.host.as_str(), &refusal.why)).collect();
    assert_eq!(reasons.iter().map(|(host, _)| *host).collect::<Vec<_>>(), ["h1", "h2"], "{reasons:?}");
    assert!(reasons.iter().all(|(_, reason)| reason.contains("CPU threads")), "{reasons:?}");
    let placed = condition(&status(&waiting).conditions, "Placed");
    assert_eq!((placed.status(), placed.reason.as_str()), (v1::ConditionStatus::False, "NoHostFits"));
    let shown = cli.run_ok(&["vm", "show", "c"]).await;
    assert!(shown.contains("h1") && shown.contains("h2") && shown.contains("CPU threads"), "{shown}");
    world.wait_until_stable(&api).await;
    world.assert_identical_lists().await;

    // It is placed as soon as there is free capacity.
    let started = Instant::now();
    api.send_ok(request::delete_vm("b")).await;
    let (c, _) = api.wait_for_phase("c", v1::VmPhase::Running, DOMAIN_CHANGE_TIMEOUT).await;
    print_duration("a waiting VM is running after another one was deleted", started.elapsed());
    assert_eq!(status(&c).host_name, status(&b).host_name);
    assert_eq!(c.unplaced, None);
    // A VM that finds a free thread but too few hugepages waits too.
    let request = request::create_sized_vm("d", 1, 2 * HOST_HUGEPAGES - 64);
    api.send_ok(request).await;
    let has_reason = |vm: Option<&v1::Vm>| vm.is_some_and(|vm| vm.unplaced.is_some());
    let (d, _) = api.wait_for_vm("d", "has a reason to wait", Duration::from_secs(10), has_reason).await;
    let refusals = d.unwrap().unplaced.unwrap().refusals;
    let on_c = refusals.iter().find(|refusal| refusal.host == status(&c).host_name).unwrap();
    assert!(on_c.why.contains("hugepages"), "{refusals:?}");
    assert_eq!(c.spec.as_ref().unwrap().memory_bytes, Some(128 * MIB));
    world.assert_identical_lists().await;
}
