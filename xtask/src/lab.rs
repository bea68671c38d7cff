//! `./x lab`: a cluster on this machine that runs until you stop it.

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use berth_lab::{Binaries, Lab, Options};
use clap::Subcommand;

use crate::{build, checkout, image};

#[derive(Debug, Subcommand)]
pub(crate) enum Args {
    /// Build the programs and start the lab; an existing lab is removed first
    Up {
        /// Number of controllers, 1 to 9
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
        controllers: u8,
        /// Number of hosts, 0 to 200
        #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=200))]
        hosts: u8,
        /// Guest image to install on every host and register in the cluster; may be repeated
        #[arg(long = "image", default_value = "tiny")]
        images: Vec<String>,
    },
    /// Show the processes of the lab
    Status,
    /// Run a command in the namespaces of a controller or host, such as `exec h1 virsh list`
    Exec {
        /// Controller or host: c1, h1, …
        member: String,
        /// Command to run, with its arguments
        #[arg(trailing_var_arg = true, required = true)]
        words: Vec<String>,
    },
    /// Stop the lab and remove all its processes, namespaces, mounts, bridges and hugepages
    Down,
}

/// Directory of this checkout's lab.
pub(crate) fn state_dir() -> PathBuf {
    checkout::root().join("target/lab")
}

/// Cargo's target directory, which `CARGO_TARGET_DIR` may override.
pub(crate) fn target() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| checkout::root().join("target"), PathBuf::from)
}

/// Directory with the programs of the dev profile.
pub(crate) fn binaries() -> PathBuf {
    target().join("debug")
}

/// Builds the programs, and meanwhile the images and the web console, which mostly wait for downloads.
fn build_all(images: &[String]) -> Result<Vec<image::Image>> {
    eprintln!("==> building berth-controller, berth-hostd and berth");
    std::thread::scope(|scope| {
        let programs = scope.spawn(build::programs);
        let images = images.iter().map(|name| image::ensure(name, false)).collect();
        // A lab is useful without the console, whose page then says how to get it.
        if let Err(error) = crate::web::ensure() {
            eprintln!("    the lab has no web console: {error:#}");
        }
        programs.join().map_err(|_| anyhow!("the thread that builds the programs panicked"))??;
        images
    })
}

/// Starts a lab that keeps running after this process, and registers the images in it.
pub(crate) fn up(controllers: u8, hosts: u8, images: &[String]) -> Result<Lab> {
    let images = build_all(images)?;
    let mut options = Options::new(state_dir(), Binaries::in_dir(&binaries()));
    (options.controllers, options.hosts, options.keep_running) = (controllers, hosts, true);
    options.keepers = true;
    options.on_progress = |stage| eprintln!("    {stage}");
    Lab::down_at(&options.state_dir).context("cannot remove the existing lab")?;
    eprintln!("==> lab: {controllers} controllers, {hosts} hosts");
    let lab = Lab::up(&options)?;
    for image in &images {
        lab.add_image(&image.path)?;
        let arguments = ["image", "create", &image.name, "--file"];
        checkout::run(berth(&lab).args(arguments).arg(&image.path))?;
    }
    Ok(lab)
}

/// `berth` with the configuration of the lab's operator.
pub(crate) fn berth(lab: &Lab) -> std::process::Command {
    let mut command = checkout::command(&binaries().join("berth").display().to_string());
    command.env("BERTH_CONFIG", lab.admin_config_path());
    command
}

pub(crate) fn run(args: &Args) -> Result<()> {
    match args {
        Args::Up { controllers, hosts, images } => {
            let lab = up(*controllers, *hosts, if *hosts == 0 { &[] } else { images })?;
            print!("{}", lab.status()?);
            println!("\nTo use it as its operator:");
            println!("  export BERTH_CONFIG={} PATH={}:$PATH", lab.admin_config_path().display(), binaries().display());
            println!("  berth host list");
        }
        Args::Status => print!("{}", Lab::attach(&state_dir())?.status()?),
        Args::Exec { member, words } => {
            let status = Lab::attach(&state_dir())?.command_in(member, &words[0])?.args(&words[1..]).status()?;
            anyhow::ensure!(status.success(), "{}: {status}", words[0]);
        }
        Args::Down => Lab::down_at(&state_dir()).context("the lab is not completely removed; run the command again")?,
    }
    Ok(())
}
