//! Arguments of `berth secret`.

use std::path::PathBuf;

use clap::Subcommand;

use super::common::{ListArgs, ObjectArgs, parse_key_value};

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// List secrets with their sizes; contents are never shown
    #[command(alias = "ls")]
    List(ListArgs),
    /// Create a secret from a file
    Create {
        /// Name of the secret, a DNS label
        name: String,
        /// File to read, at most 1MiB; `-` is standard input
        #[arg(short, long, alias = "from-file", value_name = "FILE")]
        file: PathBuf,
        /// Label to add; may be repeated
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
        labels: Vec<(String, String)>,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// Replace the content of a secret; existing VMs keep the old content
    #[command(after_help = super::common::UPDATE_HELP)]
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        /// File to read, at most 1MiB; `-` is standard input
        #[arg(short, long, alias = "from-file", value_name = "FILE")]
        file: PathBuf,
    },
    /// Delete a secret; existing VMs keep its content
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}
