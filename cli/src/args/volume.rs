//! Arguments of `berth volume` and `berth vm disk`.

use berth_model::Bytes;
use clap::{Args, Subcommand};

use super::common::{JobWaitArgs, ListArgs, WaitArgs, parse_key_value};

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Create a volume, a disk that exists independently of VMs
    Create(Create),
    /// List volumes
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        list: ListArgs,
        /// List the boot disks of VMs instead
        #[arg(long)]
        boot_disks: bool,
    },
    /// Show a volume with its pool, its host, how it got its data, and the VM that uses it
    Show {
        /// Name of the volume; vm/NAME is the boot disk of a VM
        name: String,
        /// Show the state at this revision
        #[arg(long, value_name = "REVISION")]
        revision: Option<u64>,
    },
    /// Enlarge a volume; a running guest sees the new size immediately
    Resize {
        /// Name of the volume; vm/NAME is the boot disk of a VM
        name: String,
        /// New size, such as 20GiB
        size: Bytes,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
    },
    /// Limit the reads and writes of a volume; a running guest is limited immediately
    Limit {
        /// Name of the volume
        name: String,
        #[command(flatten)]
        limits: IoLimitArgs,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
    },
    /// Move a volume to another pool, also while its VM runs, or a free volume to another host
    Move {
        /// Name of the volume; vm/NAME is the boot disk of a VM
        name: String,
        /// Storage class to move it to; a pool that no class names serves as one
        #[arg(long, visible_alias = "pool", value_name = "NAME", required_unless_present = "host")]
        class: Option<String>,
        /// Host to move it to, in a pool that is not shared
        #[arg(long, value_name = "NAME")]
        host: Option<String>,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
        #[command(flatten)]
        waiting: JobWaitArgs,
    },
    /// Protect a volume against deletion; a protected boot disk stays when its VM is deleted
    Protect {
        /// Name of the volume; vm/NAME is the boot disk of a VM
        name: String,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
    },
    /// Allow the deletion of a volume; a boot disk is then deleted with its VM
    Unprotect {
        /// Name of the volume; vm/NAME is the boot disk of a VM
        name: String,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
    },
    /// Leave a volume out of the backups of its VM
    Exclude {
        /// Name of the volume
        name: String,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
    },
    /// Let the backups of its VM have a volume again
    Include {
        /// Name of the volume
        name: String,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
    },
    /// Delete a volume that no VM uses, and all its data
    #[command(alias = "rm")]
    Delete {
        /// Name of the volume
        name: String,
        #[command(flatten)]
        write_args: VolumeWriteArgs,
    },
}

#[derive(Args, Debug)]
pub(crate) struct VolumeWriteArgs {
    /// Fail unless the volume has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
    /// Fail unless the volume is at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) expected_revision: Option<u64>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// Name of the volume, a DNS label
    pub(crate) name: String,
    /// Size, such as 20GiB [default: size of the source]
    #[arg(long, value_name = "AMOUNT", required_unless_present_any = ["image", "from_volume", "from_snapshot"])]
    pub(crate) size: Option<Bytes>,
    /// Create the volume from this image instead of empty
    #[arg(long, value_name = "NAME")]
    pub(crate) image: Option<String>,
    /// Copy this volume, or with --from-snapshot this one of its disks; vm/NAME is the boot disk of a VM
    #[arg(long, value_name = "NAME", conflicts_with = "image")]
    pub(crate) from_volume: Option<String>,
    /// Copy a disk of this snapshot or backup
    #[arg(long, visible_alias = "from-backup", value_name = "NAME", conflicts_with = "image")]
    pub(crate) from_snapshot: Option<String>,
    /// Storage class [default: that of the copied disk, or the default class]
    #[arg(long, value_name = "NAME")]
    pub(crate) class: Option<String>,
    #[command(flatten)]
    pub(crate) limits: IoLimitArgs,
    /// Label to add; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) labels: Vec<(String, String)>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: JobWaitArgs,
}

#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct IoLimitArgs {
    /// Maximum number of reads and writes per second; 0 removes the limit
    #[arg(long, value_name = "COUNT")]
    pub(crate) iops: Option<u64>,
    /// Maximum amount of data read and written per second: 100MiB; 0 removes the limit
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) bandwidth: Option<Bytes>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum DiskVerb {
    /// Attach a volume to a VM, also while it runs
    Attach(Attach),
    /// Detach a volume from a VM, also while it runs
    Detach(Detach),
}

#[derive(Args, Debug)]
pub(crate) struct Attach {
    /// Name of the VM
    pub(crate) vm: String,
    /// Name of the volume
    pub(crate) volume: String,
    /// Bus of the virtual disk
    #[arg(long, value_enum, default_value = "virtio")]
    pub(crate) bus: berth_view::spec::BusWord,
    /// Serial number of the disk in the guest, instead of the UID of the volume
    #[arg(long, value_name = "TEXT")]
    pub(crate) serial: Option<String>,
    /// Attach the volume read-only
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: WaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Detach {
    /// Name of the VM
    pub(crate) vm: String,
    /// Name of the volume
    pub(crate) volume: String,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: WaitArgs,
}
