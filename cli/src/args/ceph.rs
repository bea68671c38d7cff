//! Arguments of `berth ceph`.

use berth_model::Bytes;
use clap::{Args, Subcommand};

use super::common::FollowArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum CephVerb {
    /// Start Ceph's monitors on three or five hosts
    Init {
        /// Names of the hosts
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
        /// Name of the pool and its storage class [default: ceph]
        #[arg(long, value_name = "NAME")]
        pool: Option<String>,
        /// What no two copies share [default: host]
        #[arg(long, value_name = "KIND", value_parser = ["host", "rack", "zone"], ignore_case = true)]
        failure_domain: Option<String>,
        /// Subnet of Ceph's traffic, such as 10.0.1.0/24 [default: the addresses of the host daemons]
        #[arg(long, value_name = "SUBNET")]
        network: Option<String>,
        /// Subnet of the copies between disks [default: that of --network]
        #[arg(long, value_name = "SUBNET")]
        replication_network: Option<String>,
        /// Memory to book for each disk, at least 1280MiB [default: 5GiB]
        #[arg(long, value_name = "AMOUNT")]
        disk_memory: Option<Bytes>,
        #[command(flatten)]
        change: CephChange,
    },
    /// Give a whole disk to Ceph
    ///
    /// The pool is created as soon as three failure domains have a disk.
    AddDisk {
        /// Name of the host
        host: String,
        /// Path of the disk on that host, such as /dev/sdb
        device: String,
        /// Destroy what the disk holds; repeat its path here
        #[arg(long, value_name = "DEVICE")]
        erase: Option<String>,
        #[command(flatten)]
        change: CephChange,
    },
    /// Move the data of a disk to the others, and then release it
    RemoveDisk {
        /// Name of the host
        host: String,
        /// Path or name of the disk as 'berth ceph status' shows it, such as /dev/sdb or osd.3
        disk: String,
        #[command(flatten)]
        change: CephChange,
    },
    /// Start a further monitor, such as in place of that of a removed host
    AddMonitor {
        /// Name of the host
        host: String,
        #[command(flatten)]
        change: CephChange,
    },
    /// Show the health of Ceph, its hosts and its disks
    Status,
}

#[derive(Args, Debug)]
pub(crate) struct CephChange {
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}
