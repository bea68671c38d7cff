//! Metrics of a host and events of its VMs. Also checks that repeated starts and stops leak nothing.

use std::time::{Duration, Instant};

use berth_integration::{World, connection_rejection, print_duration, scrape, wait_until};
use berth_pki::{Credentials, Role};
use berth_proto::v1;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::leftovers::HostResources;
use crate::{DOMAIN_CHANGE_TIMEOUT, status, uid};

/// Timeout for a scrape: longer than the daemon waits for the VMs' metrics, and shorter than a monitoring system waits.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(8);
/// Number of starts and stops, unless `BERTH_CYCLES` is set.
const DEFAULT_CYCLES: u32 = 10;
/// The daemon opens two of its connections to libvirt when it first needs them, each with two files. The one for disks is
/// needed when a scan happens to see a starting domain as paused. A leak of one file in each cycle exceeds this.
const LATE_OPEN_FILES: usize = 4;
/// Maximum growth of the daemon's memory, in bytes. With two hundred cycles, a leak in each cycle exceeds it.
const MAX_MEMORY_GROWTH: u64 = 8 << 20;

async fn scrape_host_metrics(world: &World, scraper: &Credentials) -> String {
    let address = world.lab().member("h1").unwrap().api_address().to_string();
    let started = Instant::now();
    let text = scrape(Role::Host, &address, scraper).await;
    assert!(started.elapsed() < SCRAPE_TIMEOUT, "the answer took {:?}", started.elapsed());
    text
}

fn daemon_memory(world: &World) -> u64 {
    let daemon = world.lab().pid("h1").unwrap().expect("the daemon is running");
    let status = std::fs::read_to_string(format!("/proc/{daemon}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread")]
async fn host_metrics_survive_hung_vm_and_nothing_leaks() {
    let world = World::up(1).await;
    // Without optimisation, sled takes 20 MiB at the first record, which a slow machine writes during the cycles below.
    world.configure_hosts("usage_days = 0");
    world.add_idle_image().await;
    let (cli, api) = (world.cli(), world.api("c1"));
    let small = ["--image", "tiny", "--cpus", "1", "--memory", "64MiB"];
    for name in ["web", "stuck"] {
        cli.run_ok(&[&["vm", "create", name][..], &small].concat()).await;
    }

    // Metrics are served on the same port as consoles; a certificate of an operator is rejected there.
    let scraper = world.issue_credentials(Role::Scraper, "prometheus");
    let text = scrape_host_metrics(&world, &scraper).await;
    let subject = "node=\"h1\",namespace=\"default\",name=\"web\"";
    let lines = [
        format!("\nkubevirt_vmi_cpu_usage_seconds_total{{{subject}}} "),
        format!("\nkubevirt_vmi_vcpu_delay_seconds_total{{{subject},id=\"0\"}} "),
        format!("\nkubevirt_vmi_memory_resident_bytes{{{subject}}} "),
        format!("\nkubevirt_vmi_storage_iops_read_total{{{subject},drive=\"vda\"}} "),
        "\nberth_host_has_session 1\n".to_owned(),
        "\nberth_host_libvirt_answers 1\n".to_owned(),
        "\nberth_host_step_seconds_count{step=\"start\",result=\"done\"} 2\n".to_owned(),
    ];
    for line in lines {
        assert!(text.contains(&line), "{line:?} is not in\n{text}");
    }
    let address = world.lab().member("h1").unwrap().api_address().to_string();
    let other = world.issue_credentials(Role::Operator, "admin");
    assert_eq!(connection_rejection(&address, Role::Host, &other).await, berth_pki::ConnectionProblem::RoleRefused);

    // A QEMU process that hangs affects only its own metrics.
    let stuck = world.host("h1").vm_domain(&uid(&api.vm("stuck").await.unwrap()));
    kill(Pid::from_raw(stuck.pid), Signal::SIGSTOP).unwrap();
    let cpu = |text: &str| {
        let line = text.lines().find_map(|line| {
            line.strip_prefix("kubevirt_vmi_cpu_usage_seconds_total{node=\"h1\",namespace=\"default\",name=\"web\"} ")
        });
        line.map(|value| value.parse::<f64>().unwrap())
    };
    let before = cpu(&text).unwrap();
    wait_until("the metrics of the other VM are updated", Duration::from_secs(30), async || {
        let text = scrape_host_metrics(&world, &scraper).await;
        let age = text.lines().find_map(|line| line.strip_prefix("berth_host_vm_figures_age_seconds "));
        let age = age.and_then(|age| age.parse::<f64>().ok()).unwrap_or(f64::INFINITY);
        if age < 2.0 && cpu(&text).is_some_and(|now| now > before) {
            Ok(())
        } else {
            Err(format!("they are {age} s old"))
        }
    })
    .await;
    kill(Pid::from_raw(stuck.pid), Signal::SIGCONT).unwrap();
    cli.run_ok(&["vm", "delete", "stuck"]).await;

    // QEMU counts from the first look on.
    wait_until("disk latencies are measured", Duration::from_secs(30), async || {
        let text = scrape_host_metrics(&world, &scraper).await;
        let is_present = text.lines().any(|line| {
            line.starts_with("kubevirt_vmi_storage_io_latency_seconds_count") && line.contains("drive=\"vda\"")
        });
        if is_present { Ok(()) } else { Err("no latencies".to_owned()) }
    })
    .await;

    // The events of a VM come from the history alone.
    cli.run_ok(&["vm", "stop", "web", "--force"]).await;
    let events = cli.run_json(&["vm", "events", "web"]).await;
    let reasons: Vec<_> =
        events["items"].as_array().unwrap().iter().rev().map(|event| event["reason"].as_str().unwrap()).collect();
    let expected = ["Created", "Placed", "Running", "StopVm", "Stopped"];
    let mut left = expected.iter();
    let mut next = left.next();
    for reason in &reasons {
        if next == Some(reason) {
            next = left.next();
        }
    }
    assert_eq!(next, None, "{events:#}");
    let shown = cli.run_ok(&["vm", "show", "web"]).await;
    assert!(shown.contains("StopVm"), "{shown}");

    // Repeated starts and stops leave no resources behind.
    let cycles = std::env::var("BERTH_CYCLES")
        .map_or(DEFAULT_CYCLES, |cycles| cycles.parse().expect("BERTH_CYCLES is a number"));
    let (resources, used) = (HostResources::collect(&world), daemon_memory(&world));
    let started = Instant::now();
    for _ in 0..cycles {
        cli.run_ok(&["vm", "start", "web"]).await;
        cli.run_ok(&["vm", "stop", "web", "--force"]).await;
    }
    print_duration(&format!("{cycles} starts and stops"), started.elapsed());
    wait_until("the host has released all resources of the VM", DOMAIN_CHANGE_TIMEOUT, async || {
        let mut now = HostResources::collect(&world);
        if now.open_files <= resources.open_files + LATE_OPEN_FILES {
            now.open_files = resources.open_files;
        }
        if now == resources { Ok(()) } else { Err(format!("{now:#?}\nbefore: {resources:#?}")) }
    })
    .await;
    let grown = daemon_memory(&world).saturating_sub(used);
    println!("figure: the daemon grew by {} KiB", grown >> 10);
    assert!(grown < MAX_MEMORY_GROWTH, "the daemon grew by {} KiB in {cycles} cycles", grown >> 10);
    assert_eq!(status(&api.vm("web").await.unwrap()).phase(), v1::VmPhase::Stopped);
}
