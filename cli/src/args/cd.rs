//! Arguments of `berth vm cd`.

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum CdVerb {
    /// Put an image into a CD drive of a VM, also while it runs
    Insert {
        #[command(flatten)]
        drive: Drive,
        /// Name of the image
        image: String,
    },
    /// Eject the CD from a drive of a VM, also while it runs
    Eject(Drive),
}

#[derive(Args, Debug)]
pub(crate) struct Drive {
    /// Name of the VM
    pub(crate) vm: String,
    /// Number of the drive, in the order of --cd
    #[arg(long = "drive", value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) number: u8,
}
