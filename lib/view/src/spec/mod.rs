//! The words of specs that manifests, options and output have in common, so that output can be applied as a manifest.

mod amount;
mod guest;
mod guest_cluster;
mod guest_settings;
mod hardware;
mod keyword;
mod mobility;
mod placement;
mod schedule;

pub use amount::ByteAmount;
pub use guest::{FirmwareWord, GuestSettings, SeedWord, SystemWord};
pub use guest_cluster::{AddonSpec, GuestClusterSpec, NodePoolSpec};
pub use guest_settings::{ControlPlaneFileSpec, EtcdBackupSpec, KubeadmSpec};
pub use hardware::{BusWord, HardwareSettings, IdentitySettings};
pub use keyword::deserialize_keyword;
pub use mobility::{
    BudgetSpec, EvictionWord, MigrationOptions, MigrationPolicySpec, ProtectionWord, Selection, Share, StallWord,
};
pub use placement::{
    AffinitySpec, AsText, Device, Effect, Numa, Pages, PerformanceTemplate, PreferredHostsSpec, RulesSpec, Shape, Smt,
    SpreadSpec, TolerationSpec, Tuning, Unsatisfiable, rule_lines, tuning_lines,
};
pub use schedule::{Interval, ScheduleSpec, TimeOfDay};

/// The values of a pool's `kind`.
pub const POOL_KINDS: [&str; 8] =
    ["directory", "shared-directory", "lvm-thin", "shared-lvm", "block", "rbd", "backup-directory", "s3"];
