//! `berth-hostd`: the host daemon.

use std::process::ExitCode;

use berth_hostd::arguments::{Arguments, Command, EXIT_INVALID_CONFIG};
use berth_hostd::config::{Config, ConfigError};
#[cfg(feature = "sim")]
use berth_hostd::fleet::{self, Fleet};
use berth_hostd::guarantees::isolation::helper;
use berth_hostd::service;
use berth_hostd::start_error::StartError;
use berth_hostsys::kvm;
use clap::Parser;
use tokio_util::sync::CancellationToken;

enum RunMode {
    /// This machine as a host.
    Host(Box<Config>),
    /// Hosts on simulated machines.
    #[cfg(feature = "sim")]
    Fleet(Fleet),
}

impl RunMode {
    fn load(arguments: &Arguments) -> Result<Self, ConfigError> {
        #[cfg(feature = "sim")]
        if let Some(fleet::BackendKind::Sim) = arguments.fleet.backend {
            return Fleet::load(&arguments.config, arguments.fleet.clone()).map(Self::Fleet);
        }
        Config::load(&arguments.config).map(Box::new).map(Self::Host)
    }

    async fn run(self, stop: CancellationToken) -> Result<(), StartError> {
        match self {
            Self::Host(config) => service::run(*config, stop).await,
            #[cfg(feature = "sim")]
            Self::Fleet(fleet) => fleet.run(stop).await,
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match &arguments.command {
        Some(Command::Preflight) => preflight(),
        Some(Command::Join(join)) => report(join.run(&arguments.config)),
        Some(Command::Keeper) => keep(&arguments),
        Some(Command::RunUpdate(update)) => report(update.run("berth-hostd.service")),
        Some(Command::Ceph) => help_with_ceph(&arguments),
        Some(Command::ReadBackup) => report(berth_hostd::storage::reader::run().map(|()| String::new())),
        Some(Command::Isolate) => report(helper::run(&arguments.config).map(|()| String::new())),
        None => {
            berth_hostsys::memory::configure_allocator();
            serve(&arguments)
        }
    }
}

#[expect(clippy::print_stdout, reason = "what was found is the data that was asked for")]
fn preflight() -> ExitCode {
    let found = kvm::preflight(kvm::PREFLIGHT_TIMEOUT);
    for step in &found.passed {
        println!("passed  {step}");
    }
    if let Some((step, detail)) = &found.failure {
        println!("failed  {step}: {detail}");
        println!("KVM does not work on this machine: VMs will run with emulation (TCG), which is slow");
    } else {
        println!("KVM works on this machine");
    }
    ExitCode::SUCCESS
}

#[expect(clippy::print_stdout, reason = "it answers a person, and there is no log")]
fn report(outcome: anyhow::Result<String>) -> ExitCode {
    match outcome {
        Ok(report) => {
            print!("{report}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

fn help_with_ceph(arguments: &Arguments) -> ExitCode {
    let logging = berth_telemetry::init_logging(arguments.log_format, &arguments.log);
    if let Err(error) = logging.map_err(anyhow::Error::msg).and_then(|()| berth_hostd::ceph::serve()) {
        print_error(&error);
    }
    ExitCode::FAILURE
}

fn keep(arguments: &Arguments) -> ExitCode {
    let logging =
        berth_telemetry::init_logging(arguments.log_format, &arguments.log).map_err(|error| error.to_string());
    let config = match logging.and_then(|()| Config::load(&arguments.config).map_err(|error| error.to_string())) {
        Ok(config) => config,
        Err(error) => {
            print_error(&error);
            return ExitCode::from(EXIT_INVALID_CONFIG);
        }
    };
    berth_hostsys::memory::configure_allocator();
    if let Err(error) = berth_hostsys::memory::lock_process() {
        tracing::warn!(%error, "cannot lock the keeper in memory; a slow disk may stall it, which resets the host");
    }
    let options = berth_keeper::Options {
        dir: config.keeper_dir(),
        ceph_dir: config.ceph_dir(),
        watchdog: config.keeper_watchdog,
    };
    match berth_keeper::run(options, || berth_telemetry::supervisor::notify_ready(Vec::new())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "keeper failed");
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stderr, reason = "there is no log yet, or none was asked for")]
fn serve(arguments: &Arguments) -> ExitCode {
    let work = match RunMode::load(arguments) {
        Ok(work) => work,
        Err(error) => {
            print_error(&error);
            return ExitCode::from(EXIT_INVALID_CONFIG);
        }
    };
    if arguments.check_config {
        eprintln!("berth-hostd: {} is valid", arguments.config.display());
        return ExitCode::SUCCESS;
    }
    if let Err(error) = berth_telemetry::init_logging(arguments.log_format, &arguments.log) {
        print_error(&error);
        return ExitCode::from(EXIT_INVALID_CONFIG);
    }
    berth_telemetry::raise_open_files_limit();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start the async runtime");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(async {
        let stop = berth_telemetry::shutdown_signal().map_err(anyhow::Error::from)?;
        work.run(stop).await.map_err(anyhow::Error::from)
    });
    // Do not wait for blocking calls that hang. libvirt completes its operations without the daemon.
    runtime.shutdown_background();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "host daemon failed");
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stderr, reason = "the operator must see the error even without a log")]
fn print_error(error: &dyn std::fmt::Display) {
    eprintln!("berth-hostd: {}", berth_text::terminal::escape(&format!("{error:#}")));
}
