//! The developer commands of `./x`: checks, tests, guest images, benchmarks.
//!
//! Each subcommand has its own file; `main.rs` only lists them.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool: prints results to standard output, progress and errors to standard error"
)]

mod appliance;
mod bench;
mod build;
mod bundle;
mod changes;
mod checkout;
mod demo;
mod dependencies;
mod fix;
mod image;
mod kubectl;
mod lab;
mod package;
mod portability;
mod provider;
mod publish;
mod released;
mod sim;
mod soak;
mod steps;
mod test;
mod tidy;
mod tools;
mod units;
mod verify;
mod web;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Build, test and check Berth. Installs missing packages first
#[derive(Debug, Parser)]
#[command(name = "x", version, bin_name = "./x", disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Install the packages that this machine lacks, also Node.js and those of the web console
    Setup,
    /// Check formatting, lints, documentation, dependencies and spelling, without changing files
    Verify(verify::Args),
    /// Format the code, apply suggestions of clippy, correct spelling, and update generated pages
    Fix,
    /// Build what the tests need, and run them
    Test(test::Args),
    /// Give ./x test the next turn and new seeds, in tests/rotation.toml
    Advance,
    /// Check the rules of ARCHITECTURE.md that the compiler does not enforce
    Tidy,
    /// Build a guest image from Debian packages, or reuse the existing one
    Image(image::Args),
    /// Build the web console, or reuse the existing build, and print its directory
    Web,
    /// Build Debian packages of the three programs; builds the release profile first
    Package(package::Args),
    /// Build one signed file with everything that an installation without a network needs
    Bundle(bundle::Args),
    /// Add a version to a source of updates, or withdraw one, and sign its index
    #[command(disable_help_flag = true)]
    Publish(publish::Args),
    /// Unpack the identity provider for the tests, and print its directory
    Provider,
    /// Unpack kubectl for the tests, and print its path
    Kubectl,
    /// Build the programs of a release, and print their directory
    Released(released::Args),
    /// Boot a VM on a local cluster, show how it runs, and show that it survives the death of a controller and of a host daemon
    Demo,
    /// Run the benchmarks, which compare Berth with other systems; builds the release profile first
    #[command(subcommand)]
    Bench(bench::Args),
    /// Start, use or stop a cluster on this machine
    #[command(subcommand)]
    Lab(lab::Args),
    /// Simulate a large cluster, or run random fault scenarios from seeds; builds the release profile first
    #[command(disable_help_flag = true)]
    Sim(sim::Args),
    /// Run long tests, or list those whose code has changed since they passed
    Soak(soak::Args),
    /// Check that Berth installs, builds and links in a plain Debian chroot without backports
    Portability(portability::Args),
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        // The script `x` has already installed the packages of the distribution.
        Command::Setup => web::command("npm").map(drop),
        Command::Verify(args) => verify::run(&args),
        Command::Fix => fix::run(),
        Command::Test(args) => test::run(&args),
        Command::Advance => test::rotation::advance(),
        Command::Tidy => tidy::run(),
        Command::Image(args) => image::run(&args),
        Command::Web => web::ensure().map(|dir| println!("{}", dir.display())),
        Command::Package(args) => package::run(&args),
        Command::Bundle(args) => bundle::run(&args),
        Command::Publish(args) => publish::run(&args),
        Command::Provider => provider::ensure().map(|dir| println!("{}", dir.display())),
        Command::Kubectl => kubectl::ensure().map(|program| println!("{}", program.display())),
        Command::Released(args) => released::print(&args),
        Command::Demo => demo::run(),
        Command::Bench(args) => bench::run(&args),
        Command::Lab(args) => lab::run(&args),
        Command::Sim(args) => sim::run(&args),
        Command::Soak(args) => soak::run(&args),
        Command::Portability(args) => portability::run(&args),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("x: {error:#}");
            ExitCode::FAILURE
        }
    }
}
