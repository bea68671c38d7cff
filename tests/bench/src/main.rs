//! The program behind `./x bench`: measures Berth and comparison systems on this machine, in the same run.
//!
//! Its subcommands are the benchmarks and the separate processes that they start: the load generator, and a
//! member of a key-value store on Berth's log.

mod backup;
mod cluster;
mod disk;
mod failover;
mod fleet;
mod host;
mod kube;
mod load;
mod machine;
mod migration;
mod network;
mod planner;
mod raft;
mod real;
mod reaper;
mod report;
mod rounds;
mod scale;
mod server;
mod space;
mod storage;
mod usage;
mod usage_history;
mod vm_start;
mod wire;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// The same allocator as in the controller.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Run the benchmarks, which compare Berth with other systems
#[derive(Debug, Parser)]
#[command(name = "berth-bench", version, disable_help_subcommand = true)]
struct Cli {
    /// Log filter for standard error
    #[arg(long, global = true, default_value = "warn,openraft=error", env = "BERTH_LOG")]
    log: String,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one member of a key-value store on Berth's log, with the API of etcd
    KvServer(server::Args),
    /// Generate load on one member of Berth or etcd
    Load(load::Args),
    /// Compare the replicated log with etcd
    Raft(raft::Args),
    /// Compare the Kubernetes API with kube-apiserver and etcd
    Kube(kube::Args),
    /// Measure how many VMs per second the planner places
    Planner(planner::Args),
    /// Measure three controllers with many simulated hosts and VMs
    Scale(scale::Args),
    /// Measure the daemon of one host
    Host(host::Args),
    /// Compare the start of a VM with that by libvirt alone
    VmStart(vm_start::Args),
    /// Compare a VM's disk with a disk of one queue
    Disk(disk::Args),
    /// Compare import, clone and first boot of an image with the plain tools
    Storage(storage::Args),
    /// Compare backups and restores of a disk image with restic
    Backup(backup::Args),
    /// Compare TCP across hosts with a VXLAN that was set up by hand
    Network(network::Args),
    /// Compare a live migration with that by virsh
    Migration(migration::Args),
    /// Compare a host that keeps a usage history with one that keeps none
    Usage(usage_history::Args),
}

fn main() -> ExitCode {
    let Cli { log, command } = Cli::parse();
    let outcome =
        berth_telemetry::init_logging(berth_telemetry::LogFormat::Text, &log).map_err(Into::into).and_then(|()| {
            match command {
                Command::KvServer(args) => server::run(&args),
                Command::Load(args) => load::run(&args),
                Command::Raft(args) => raft::run(&args),
                Command::Kube(args) => kube::run(&args),
                Command::Planner(args) => planner::run(&args),
                Command::Scale(args) => scale::run(&args),
                Command::Host(args) => host::run(&args),
                Command::VmStart(args) => vm_start::run(&args),
                Command::Disk(args) => disk::run(&args),
                Command::Storage(args) => storage::run(&args),
                Command::Backup(args) => backup::run(&args),
                Command::Network(args) => network::run(&args),
                Command::Migration(args) => migration::run(&args),
                Command::Usage(args) => usage_history::run(&args),
            }
        });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => complain(&error),
    }
}

fn complain(error: &anyhow::Error) -> ExitCode {
    eprintln!("berth-bench: {error:#}");
    ExitCode::FAILURE
}
