//! `berth-lab`: manages a lab from the command line.

use std::path::PathBuf;

use anyhow::Context as _;
use berth_lab::{Binaries, Lab, Options};
use clap::{Args, Parser, Subcommand, ValueEnum};

/// Run a Berth cluster on this machine, in network namespaces
#[derive(Debug, Parser)]
struct Arguments {
    /// Directory for the data, keys, logs and images of the lab
    #[arg(long, default_value = "/var/tmp/berth-lab")]
    state_dir: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a lab that keeps running until 'berth-lab down'
    Up(LabArgs),
    /// Start a lab, run a command with $BERTH_CONFIG set, and remove the lab again
    Run {
        #[command(flatten)]
        size: LabArgs,
        /// Command and its arguments
        #[arg(last = true, required = true)]
        words: Vec<String>,
    },
    /// Show the processes of the lab and whether they are ready
    Status,
    /// Run a command in the namespaces of a member
    Exec {
        /// Name of the member: c1, h1, …
        member: String,
        /// Command and its arguments
        #[arg(trailing_var_arg = true, required = true)]
        words: Vec<String>,
    },
    /// Switch a host off, which ends all its processes and VMs at once, or on again
    Power {
        /// Name of the host: h1, h2, …
        host: String,
        state: PowerState,
    },
    /// Be the watchdog of a host; the lab starts this by itself
    #[command(hide = true)]
    Watchdog { host: String },
    /// Remove the lab; only its logs are kept
    Down,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PowerState {
    Off,
    On,
}

#[derive(Debug, Args)]
struct LabArgs {
    /// Directory that contains berth-controller and berth-hostd
    #[arg(long)]
    binaries: PathBuf,
    /// Number of the lab, 0 to 199; by default the lowest free one
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=199))]
    number: Option<u8>,
    /// Number of controllers, at most 9
    #[arg(long, default_value_t = 3)]
    controllers: u8,
    /// Number of hosts, at most 200
    #[arg(long, default_value_t = 2)]
    hosts: u8,
    /// Hugepages of 2 MiB for each host
    #[arg(long, default_value_t = 512)]
    hugepages: u64,
    /// Memory of each host, in MiB
    #[arg(long, default_value_t = 2048)]
    memory_mib: u64,
    /// Times of heartbeats, liveness and leases, in percent of the real ones
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    liveness_percent: u16,
    /// Give each host a keeper and a watchdog, for failover
    #[arg(long)]
    keepers: bool,
}

impl LabArgs {
    fn options(&self, state_dir: PathBuf, keep: bool) -> Options {
        // The programs start in the root directory.
        let binaries = std::path::absolute(&self.binaries).unwrap_or_else(|_| self.binaries.clone());
        let mut options = Options::new(state_dir, Binaries::in_dir(&binaries));
        options.number = self.number;
        options.controllers = self.controllers;
        options.hosts = self.hosts;
        options.host_slice.hugepages_2m = self.hugepages;
        options.host_slice.memory_mib = self.memory_mib;
        options.liveness_percent = self.liveness_percent;
        options.keepers = self.keepers;
        options.keep_running = keep;
        options.on_progress = |stage| eprintln!("{stage}");
        options
    }
}

fn main() -> anyhow::Result<()> {
    let Arguments { state_dir, command } = Arguments::parse();
    match command {
        Command::Up(size) => {
            let lab = Lab::up(&size.options(state_dir, true))?;
            print!("{}", lab.status()?);
            println!("\nexport BERTH_CONFIG={}", lab.admin_config_path().display());
        }
        Command::Run { size, words } => {
            let lab = Lab::up(&size.options(state_dir, false))?;
            let mut command = std::process::Command::new(&words[0]);
            let status = command.args(&words[1..]).env("BERTH_CONFIG", lab.admin_config_path()).status();
            lab.down()?;
            let status = status.with_context(|| format!("cannot run {}", words[0]))?;
            anyhow::ensure!(status.success(), "{}: {status}", words[0]);
        }
        Command::Status => print!("{}", Lab::attach(&state_dir)?.status()?),
        Command::Exec { member, words } => {
            let lab = Lab::attach(&state_dir)?;
            let status = lab.command_in(&member, &words[0])?.args(&words[1..]).status()?;
            anyhow::ensure!(status.success(), "{}: {status}", words[0]);
        }
        Command::Power { host, state: PowerState::Off } => Lab::attach(&state_dir)?.power_off(&host)?,
        Command::Power { host, state: PowerState::On } => Lab::attach(&state_dir)?.power_on(&host)?,
        Command::Watchdog { host } => {
            Lab::attach(&state_dir)?.run_watchdog(&host)?;
            eprintln!("the watchdog has expired, and has switched {host} off");
        }
        Command::Down => {
            Lab::down_at(&state_dir)
                .context("the lab was not taken down completely; correct the cause and run the command again")?;
        }
    }
    Ok(())
}
