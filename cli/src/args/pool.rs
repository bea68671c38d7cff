//! Arguments of `berth pool` and `berth storageclass`.

use std::time::Duration;

use berth_model::Bytes;
use berth_view::spec::{Interval, POOL_KINDS};
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser as _};
use clap::{ArgAction, Args, Subcommand};

use super::common::ObjectArgs;
use super::volume::IoLimitArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Create a pool, and wait until the hosts have checked it
    Create(Box<Create>),
    /// List pools with their space
    #[command(alias = "ls")]
    List,
    /// Show a pool, and its state and capabilities on each host
    Show {
        /// Name of the pool
        name: String,
    },
    /// Change the overcommit, witness or monitors of a pool, add LUNs to it, or take it over
    #[command(after_help = super::common::UPDATE_HELP)]
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        /// Limit for the sizes of all disks together, relative to the capacity: 150%
        #[arg(long, value_name = "PERCENT", value_parser = parse_overcommit, required_unless_present_any = ["devices", "witness", "no_witness", "monitors", "take_over", "stop_copying", "keep_deleted", "bandwidth"])]
        overcommit: Option<u32>,
        /// LUN to add, by its name in /dev/disk/by-id; may be repeated. Volumes overwrite its data. For shared-lvm, also one that has grown
        #[arg(long = "device", value_name = "ID")]
        devices: Vec<String>,
        /// LUN of the pool, at least 64MiB, by which failover sees which hosts live; it holds no volume, and its data is
        /// overwritten
        #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
        witness: Option<String>,
        /// Let volumes use the witness LUN again
        #[arg(long, conflicts_with = "witness")]
        no_witness: bool,
        /// For rbd: a monitor of Ceph; may be repeated, and replaces all earlier ones
        #[arg(long = "monitor", value_name = "HOST[:PORT]")]
        monitors: Vec<String>,
        /// For backups: make the location this cluster's, and lock out any other that uses it; the schedules stay. For disks: use them after a restore
        #[arg(long, conflicts_with_all = ["overcommit", "devices", "witness", "no_witness", "monitors", "stop_copying", "keep_deleted", "bandwidth"])]
        take_over: bool,
        /// For a copy: make it an ordinary pool, whose backups the cluster lists and restores
        #[arg(long, conflicts_with_all = ["keep_deleted", "bandwidth"])]
        stop_copying: bool,
        #[command(flatten)]
        copying: Copying,
    },
    /// Delete a pool that no volume, snapshot or storage class uses
    #[command(alias = "rm")]
    Delete {
        #[command(flatten)]
        object: ObjectArgs,
        /// Forget the backups in the pool, and leave their files; a read-only pool always does
        #[arg(long)]
        keep_backups: bool,
    },
    /// Print the key of an encrypted backup pool; keep it outside the cluster
    Key {
        /// Name of the pool
        name: String,
    },
}

#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch that a person sets or does not")]
pub(crate) struct Create {
    /// Name of the pool, a DNS label
    pub(crate) name: String,
    /// Kind of storage
    #[arg(long, value_parser = PossibleValuesParser::new(POOL_KINDS).map(|kind| kind.to_ascii_lowercase()))]
    pub(crate) kind: String,
    /// For the kinds of directories: its absolute path, the same on every host
    #[arg(long, value_name = "DIR")]
    pub(crate) path: Option<String>,
    /// For lvm-thin: volume group and thin pool
    #[arg(long, value_name = "GROUP/POOL")]
    pub(crate) thin_pool: Option<String>,
    /// For shared-lvm and block: a LUN, by its name in /dev/disk/by-id; may be repeated. Volumes overwrite its data
    #[arg(long = "device", value_name = "ID")]
    pub(crate) devices: Vec<String>,
    /// For shared and backup directories: an export that every host mounts, at --path or /mnt/berth/NAME
    #[arg(long, value_name = "SERVER:/PATH", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) nfs: Option<String>,
    /// Options of that mount: vers=4.2,nconnect=4
    #[arg(long, value_name = "LIST")]
    pub(crate) nfs_options: Option<String>,
    /// For LUNs: an iSCSI portal at which every host logs in; repeat it for multipath
    #[arg(long = "portal", value_name = "HOST[:PORT]")]
    pub(crate) portals: Vec<String>,
    /// The iSCSI target at these portals
    #[arg(long, value_name = "IQN")]
    pub(crate) target: Option<String>,
    /// For block: the one of its LUNs, at least 64MiB, by which failover sees which hosts live; it holds no volume
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) witness: Option<String>,
    /// For rbd: name of the pool in Ceph
    #[arg(long, value_name = "NAME")]
    pub(crate) ceph_pool: Option<String>,
    /// For rbd: a monitor of Ceph, or a list of them; may be repeated
    #[arg(long = "monitor", value_name = "HOST[:PORT]")]
    pub(crate) monitors: Vec<String>,
    /// For rbd: user in Ceph [default: berth]
    #[arg(long, value_name = "NAME")]
    pub(crate) ceph_user: Option<String>,
    /// For s3: address of the bucket, perhaps followed by a prefix
    #[arg(long)]
    pub(crate) url: Option<String>,
    /// For s3 and rbd: secret with the keys or the keyring, as NAME or PROJECT/NAME
    #[arg(long, value_name = "NAME")]
    pub(crate) secret: Option<String>,
    /// For s3: region of the bucket [default: us-east-1]
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// For backups: secret with the key that encrypts them, 64 hexadecimal digits, as NAME or PROJECT/NAME
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) key_secret: Option<String>,
    /// For backups: list and restore those of another cluster, and write nothing
    #[arg(long)]
    pub(crate) read_only: bool,
    /// For backups: continue those of another cluster, which can then no longer use the location
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) take_over: bool,
    /// For backups: get those of this pool, with its key, and no others
    #[arg(long, value_name = "POOL", conflicts_with = "read_only", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) copy_of: Option<String>,
    #[command(flatten)]
    pub(crate) copying: Copying,
    /// For directories with disks: give each disk all its space at its first use, which suits databases
    #[arg(long)]
    pub(crate) preallocate: bool,
    /// Limit for the sizes of all disks together, relative to the capacity [default: 400%, or 100% with --preallocate and for shared-lvm]
    #[arg(long, value_name = "PERCENT", value_parser = parse_overcommit)]
    pub(crate) overcommit: Option<u32>,
    /// Return as soon as the cluster has accepted the request
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Maximum time to wait for the hosts
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "1m")]
    pub(crate) wait_timeout: Duration,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Args, Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Copying {
    /// For a copy: how long it keeps backups that its source no longer has [default: 7d]
    #[arg(long, value_name = "SPAN")]
    pub(crate) keep_deleted: Option<Interval>,
    /// For a copy: limit per second: 10MiB; 0 means none
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) bandwidth: Option<Bytes>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ClassVerb {
    /// Create a storage class; its I/O limits apply to new volumes that have none
    Create {
        /// Name of the class, a DNS label
        name: String,
        /// Pool in which its volumes are stored
        #[arg(long, value_name = "NAME")]
        pool: String,
        /// Use it for new volumes and boot disks that name no class
        #[arg(long)]
        default: bool,
        /// Maximum size of a volume: 500GiB
        #[arg(long, value_name = "AMOUNT")]
        max_size: Option<Bytes>,
        #[command(flatten)]
        limits: IoLimitArgs,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// List storage classes, and the pools that serve as one
    #[command(alias = "ls")]
    List,
    /// Make a storage class the default, or end that
    #[command(after_help = super::common::UPDATE_HELP)]
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        /// Whether new volumes and boot disks that name no class get this one
        #[arg(long, value_name = "true|false", action = ArgAction::Set, required = true, hide_possible_values = true)]
        default: bool,
    },
    /// Delete a storage class; its volumes stay where they are
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}

/// The percent sign is required, because `4` could also be a ratio. The cluster checks the range.
fn parse_overcommit(text: &str) -> Result<u32, String> {
    text.strip_suffix('%')
        .and_then(|digits| digits.trim().parse().ok())
        .filter(|percent| *percent > 0)
        .ok_or_else(|| "use a percentage above 0, such as 400%".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overcommit_is_a_percentage() {
        assert_eq!(parse_overcommit("400%"), Ok(400));
        for text in ["4", "0%", "-1%", "1.5%", "%"] {
            assert!(parse_overcommit(text).is_err(), "{text}");
        }
    }
}
