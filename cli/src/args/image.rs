//! Arguments of `berth image`.

use std::path::PathBuf;

use berth_model::Bytes;
use berth_model::image::Sha256Digest;
use berth_model::storage::Checksum;
use clap::{ArgGroup, Args, Subcommand};

use super::common::{JobWaitArgs, SelectorArgs, parse_key_value};

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Import an image from a URL, a container registry, a file or a volume; hosts then fetch it from each other
    ///
    /// The source is a raw, qcow2, VMDK, VHD, VHDX, VDI or ISO file, alone or in a tar, OVA or zip archive. It may be
    /// compressed with gzip, bzip2, xz or zstd.
    Create(Box<Create>),
    /// Download an image again from its URL or registry; existing disks do not change
    Refresh(Refresh),
    /// List images, and imports that run or have failed
    #[command(alias = "ls")]
    List(SelectorArgs),
    /// Show an image: its source, the progress or failure of its import, and the hosts that have its file
    Show {
        /// Name of the image
        name: String,
    },
    /// Delete an image that no VM uses, or its import; hosts keep the file until they need the space
    #[command(alias = "rm")]
    Delete {
        /// Name of the image
        name: String,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("source").args(["urls", "registry", "file", "from_volume", "sha256"]).required(true))]
pub(crate) struct Create {
    /// Name of the image, a DNS label that may have dots
    pub(crate) name: String,
    /// HTTP or HTTPS address that a host downloads; repeat it to name mirrors
    #[arg(long = "url", value_name = "URL", conflicts_with = "size")]
    pub(crate) urls: Vec<String>,
    /// Container disk that a host downloads
    #[arg(long, value_name = "REFERENCE", conflicts_with = "size")]
    pub(crate) registry: Option<String>,
    /// File to upload, unless a host has it; `-` is standard input. Repeat the command until a host has it
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["sha256", "size"])]
    pub(crate) file: Option<PathBuf>,
    /// Volume to copy through this machine; vm/NAME is a boot disk
    #[arg(long, value_name = "NAME", conflicts_with_all = ["size", "checksum", "checksum_file", "secret", "no_upload", "request_id"])]
    pub(crate) from_volume: Option<String>,
    /// Checksum that the source must have before it is unpacked; with --url also the URL of a checksum file
    #[arg(long, conflicts_with = "sha256")]
    pub(crate) checksum: Option<Checksum>,
    /// Checksum file on this machine that lists the source, such as SHA256SUMS
    #[arg(long, value_name = "FILE", conflicts_with_all = ["sha256", "checksum", "registry"])]
    pub(crate) checksum_file: Option<PathBuf>,
    /// Secret with HTTP headers or registry credentials, as NAME or PROJECT/NAME
    #[arg(long, value_name = "NAME", conflicts_with_all = ["file", "sha256"])]
    pub(crate) secret: Option<String>,
    /// Only register the digest of --file, a qcow2, raw or ISO file that you copy to a host yourself
    #[arg(long, conflicts_with_all = ["urls", "registry", "sha256"])]
    pub(crate) no_upload: bool,
    /// Only register a file that you copy to a host yourself, by its SHA-256 digest
    #[arg(long, value_name = "DIGEST", requires = "size")]
    pub(crate) sha256: Option<Sha256Digest>,
    /// With --sha256: virtual disk size that a guest sees: 64MiB, 10GiB
    #[arg(long, value_name = "AMOUNT", requires = "sha256")]
    pub(crate) size: Option<Bytes>,
    /// Give the image to the current project, so that no other sees or uses it
    #[arg(long = "private", conflicts_with_all = ["sha256", "no_upload"])]
    pub(crate) is_private: bool,
    /// Label to add; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) labels: Vec<(String, String)>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: JobWaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Refresh {
    /// Name of the image
    pub(crate) name: String,
    /// Checksum of the new file, or the URL of a checksum file [default: the one that was last given]
    #[arg(long)]
    pub(crate) checksum: Option<Checksum>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: JobWaitArgs,
}
