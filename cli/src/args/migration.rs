//! Arguments of `berth vm migrate` and `berth migration`, and the options of VMs that are about their moves.

use std::time::Duration;

use berth_model::Bytes;
use berth_proto::v1;
use berth_view::spec::{ByteAmount, EvictionWord, MigrationOptions, ProtectionWord, Selection, StallWord};
use clap::{Args, Subcommand, ValueEnum};

use super::common::{FollowArgs, ObjectArgs};
use crate::duration::to_millis;

#[derive(Args, Debug)]
pub(crate) struct Migrate {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Host to migrate it to [default: the best other host]
    #[arg(long, alias = "host", value_name = "HOST")]
    pub(crate) to: Option<String>,
    /// Pause the guest while its memory is copied, so that the copy ends however busy the guest is
    #[arg(long)]
    pub(crate) paused: bool,
    /// Higher numbers leave the queue first; drains have 100, and rebalancing has 0 [default: 50]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pub(crate) priority: Option<i32>,
    /// Only show whether and where it can migrate, and how long that should take; exits with 1 if it cannot
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) waiting: FollowArgs,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// List the migrations that have not ended and the latest that have, oldest first
    #[command(alias = "ls")]
    List {
        /// Show the migrations of all projects
        #[arg(short = 'A', long)]
        all_projects: bool,
        /// Only the migrations of this VM
        #[arg(long, value_name = "NAME")]
        vm: Option<String>,
    },
    /// Show a migration with its progress or its result
    Show {
        /// UID of the migration, or the name of a VM for its last one
        name: String,
    },
    /// Cancel a migration, so that its VM stays where it is; exits with 1 if it is too late
    Cancel {
        /// UID of the migration, or the name of a VM for its last one
        name: String,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
        #[command(flatten)]
        waiting: FollowArgs,
    },
    /// Show the cluster's limits and defaults for migrations and rebalancing, or change those that you name
    ///
    /// A migration takes each setting from its VM, else from the policy that selects the VM, else from here.
    Settings(SettingsArgs),
    /// Manage migration policies, which have settings for groups of VMs
    ///
    /// Of several policies that select a VM, the one with the most conditions applies, and then the first by name.
    #[command(subcommand)]
    Policy(PolicyVerb),
}

#[derive(Args, Debug)]
pub(crate) struct SettingsArgs {
    /// Number of migrations that may be under way in the cluster
    #[arg(long, value_name = "COUNT")]
    pub(crate) max_per_cluster: Option<u32>,
    /// Number of migrations that may leave a host at once, and likewise arrive
    #[arg(long, value_name = "COUNT")]
    pub(crate) max_per_host: Option<u32>,
    /// When the moves of 'berth proposals' are executed
    #[arg(long, value_name = "MODE")]
    pub(crate) rebalance: Option<RebalanceMode>,
    /// Propose moves away from hosts whose CPU use stays above this, such as 80%; 'off' ignores the load
    #[arg(long, value_name = "PERCENT|off", value_parser = parse_busy_cpu)]
    pub(crate) busy_cpu: Option<BusyCpu>,
    /// Let a drain migrate VMs with the eviction strategy external once it has waited so long for their owners, such as 5m
    #[arg(long, value_name = "SPAN|off", value_parser = parse_wait)]
    pub(crate) migrate_external_after: Option<Duration>,
    #[command(flatten)]
    pub(crate) changes: OptionChanges,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(ValueEnum, serde::Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RebalanceMode {
    /// Only with 'berth proposals --execute'
    Manual,
    /// When a move has been proposed for some time
    Automatic,
}

impl From<RebalanceMode> for v1::RebalanceMode {
    fn from(mode: RebalanceMode) -> Self {
        match mode {
            RebalanceMode::Manual => Self::Manual,
            RebalanceMode::Automatic => Self::Automatic,
        }
    }
}

/// A percentage; none: the load is ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BusyCpu(pub(crate) Option<u32>);

fn parse_busy_cpu(text: &str) -> Result<BusyCpu, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(BusyCpu(None));
    }
    let number = text.strip_suffix('%').unwrap_or(text);
    let percent = number.parse().map_err(|_| format!("{text:?} is neither a percentage nor 'off'"))?;
    Ok(BusyCpu(Some(percent)))
}

/// The API has zero for `off`.
fn parse_wait(text: &str) -> Result<Duration, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(Duration::ZERO);
    }
    let wait = crate::duration::parse_with_unit(text)?;
    if wait < Duration::from_secs(1) { Err("wait at least 1s, or write 'off'".into()) } else { Ok(wait) }
}

#[derive(Subcommand, Debug)]
pub(crate) enum PolicyVerb {
    /// Create a migration policy
    Create {
        /// Name of the migration policy, a DNS label
        name: String,
        #[command(flatten)]
        selectors: PolicySelectors,
        #[command(flatten)]
        options: OperatorOptions,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// List migration policies
    #[command(alias = "ls")]
    List,
    /// Show a migration policy
    Show {
        /// Name of the migration policy
        name: String,
    },
    /// Change the settings of a migration policy that you name; migrations that are under way keep theirs
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        #[command(flatten)]
        selectors: PolicySelectors,
        #[command(flatten)]
        changes: OptionChanges,
    },
    /// Delete a migration policy
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}

#[derive(Args, Debug)]
pub(crate) struct PolicySelectors {
    /// Selector of its VMs, such as app=db; '*' selects all, as a new policy does without this option
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub(crate) selector: Option<Selection>,
    /// Selector of the projects of its VMs, likewise
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) projects: Option<Selection>,
}

// The settings of migrations that the owner of a VM may choose.
#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct OwnerOptions {
    /// Pause the guest only when the rest of its memory can be copied in this time, such as 300ms
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse_with_unit, help_heading = "Migration")]
    max_downtime: Option<Duration>,
    /// What happens if the guest changes its memory faster than it is copied
    #[arg(long, value_name = "ACTION", help_heading = "Migration")]
    on_stall: Option<StallWord>,
    /// Slow down a guest that changes its memory faster than it is copied
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Migration")]
    auto_converge: Option<bool>,
    /// Compress the memory, where both hosts can; this helps only on slow links
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Migration")]
    compression: Option<bool>,
}

impl From<OwnerOptions> for MigrationOptions {
    fn from(OwnerOptions { max_downtime, on_stall, auto_converge, compression }: OwnerOptions) -> Self {
        let max_downtime_ms = max_downtime.map(to_millis);
        Self {
            max_downtime_ms,
            bandwidth: None,
            streams: None,
            compression,
            auto_converge,
            on_stall,
            time_per_gib_ms: None,
        }
    }
}

// All settings of migrations.
#[derive(Args, Debug, Clone, Copy)]
pub(crate) struct OperatorOptions {
    #[command(flatten)]
    owner: OwnerOptions,
    /// Bytes per second for each migration, such as 500MiB; 0 means no limit
    #[arg(long, value_name = "AMOUNT", help_heading = "Migration")]
    bandwidth: Option<Bytes>,
    /// Number of parallel connections for the memory, from 1 to 16
    #[arg(long, value_name = "COUNT", help_heading = "Migration")]
    streams: Option<u32>,
    /// Count a migration as stalled after this time for each GiB that it copies, such as 150s
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse_with_unit, help_heading = "Migration")]
    time_per_gib: Option<Duration>,
}

impl From<OperatorOptions> for MigrationOptions {
    fn from(OperatorOptions { owner, bandwidth, streams, time_per_gib }: OperatorOptions) -> Self {
        Self {
            bandwidth: bandwidth.map(ByteAmount),
            streams,
            time_per_gib_ms: time_per_gib.map(to_millis),
            ..owner.into()
        }
    }
}

#[derive(Args, Debug)]
pub(crate) struct OptionChanges {
    #[command(flatten)]
    set: OperatorOptions,
    /// Remove this setting, so that its default applies again; may be repeated
    #[arg(long, value_name = "SETTING", help_heading = "Migration")]
    drop: Vec<OptionName>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum OptionName {
    MaxDowntime,
    OnStall,
    AutoConverge,
    Compression,
    Bandwidth,
    Streams,
    TimePerGib,
}

impl OptionChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.drop.is_empty() && MigrationOptions::from(self.set).is_empty()
    }

    /// Fails if a setting is both set and dropped.
    pub(crate) fn applied_to(&self, current: MigrationOptions) -> Result<MigrationOptions, &'static str> {
        let given = MigrationOptions::from(self.set);
        if self.without_dropped(given) != given {
            return Err("--drop removes what another option sets");
        }
        Ok(given.or(self.without_dropped(current)))
    }

    fn without_dropped(&self, mut options: MigrationOptions) -> MigrationOptions {
        for name in &self.drop {
            match name {
                OptionName::MaxDowntime => options.max_downtime_ms = None,
                OptionName::OnStall => options.on_stall = None,
                OptionName::AutoConverge => options.auto_converge = None,
                OptionName::Compression => options.compression = None,
                OptionName::Bandwidth => options.bandwidth = None,
                OptionName::Streams => options.streams = None,
                OptionName::TimePerGib => options.time_per_gib_ms = None,
            }
        }
        options
    }
}

// Options of `berth vm create` and `berth vm update`.
#[derive(Args, Debug)]
pub(crate) struct MobilityArgs {
    /// CPU that the guest sees: 'cluster', with all that its hosts have in common; 'host', with which the VM migrates
    /// only between identical CPUs; or a model of QEMU. A new VM gets 'cluster' if all its hosts share a good model, else 'host'
    #[arg(long, value_name = "cluster|host|MODEL", value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = "Migration")]
    cpu_model: Option<String>,
    /// Machine type of QEMU, such as pc-q35-7.2; 'q35' is the newest that all hosts offer, and the default
    #[arg(long, value_name = "TYPE", value_parser = clap::builder::NonEmptyStringValueParser::new(), help_heading = "Migration")]
    machine_type: Option<String>,
    /// Whether the guest can run VMs of its own; by default only on Intel's CPUs, where it can still migrate
    #[arg(long, value_name = "BOOL", help_heading = "Migration")]
    pub(crate) nested: Option<bool>,
    /// What a drain of its host may do with the VM; the default is migrate
    #[arg(long, alias = "eviction-strategy", value_name = "STRATEGY", help_heading = "Migration")]
    eviction: Option<EvictionWord>,
    #[command(flatten)]
    migration: OwnerOptions,
    /// Whether the VM starts on another host when its own has died. A new VM gets that of its preference, or else the default
    /// of its project if its disks allow it
    #[arg(long, value_name = "PROTECTION", help_heading = "Failover")]
    protection: Option<ProtectionWord>,
}

impl MobilityArgs {
    pub(crate) fn put_into(&self, spec: &mut v1::VmSpec) {
        let Self { cpu_model, machine_type, nested, eviction, migration, protection } = self;
        spec.machine = machine_request(cpu_model.clone(), machine_type.clone(), *nested);
        spec.mobility = mobility_request(*eviction, (*migration).into(), *protection);
    }

    /// The fields of the API that the options set.
    pub(crate) fn specified_fields(&self) -> Vec<String> {
        let Self { cpu_model, machine_type, nested, eviction, migration, protection } = self;
        let OwnerOptions { max_downtime, on_stall, auto_converge, compression } = migration;
        let fields = [
            ("machine.cpu_model", cpu_model.is_some()),
            ("machine.machine_type", machine_type.is_some()),
            ("machine.nested", nested.is_some()),
            ("mobility.eviction", eviction.is_some()),
            ("mobility.protection", protection.is_some()),
            ("mobility.migration.max_downtime_ms", max_downtime.is_some()),
            ("mobility.migration.on_stall", on_stall.is_some()),
            ("mobility.migration.auto_converge", auto_converge.is_some()),
            ("mobility.migration.compression", compression.is_some()),
        ];
        fields.into_iter().filter(|(_, is_given)| *is_given).map(|(field, _)| field.to_owned()).collect()
    }
}

/// None if nothing is set, so that controllers of release 0.2 can execute the request.
pub(crate) fn machine_request(
    cpu_model: Option<String>,
    machine_type: Option<String>,
    nested: Option<bool>,
) -> Option<v1::Machine> {
    let machine = v1::Machine {
        machine_type: machine_type.unwrap_or_default(),
        cpu_model: cpu_model.unwrap_or_default(),
        nested,
        ..Default::default()
    };
    Some(machine).filter(|machine| *machine != v1::Machine::default())
}

/// None if nothing is set, likewise.
pub(crate) fn mobility_request(
    eviction: Option<EvictionWord>,
    migration: MigrationOptions,
    protection: Option<ProtectionWord>,
) -> Option<v1::VmMobility> {
    let mobility = v1::VmMobility {
        eviction: eviction.map_or(v1::EvictionStrategy::Unspecified, Into::into).into(),
        migration: (!migration.is_empty()).then(|| migration.into()),
        protection: ProtectionWord::to_wire(protection),
    };
    Some(mobility).filter(|mobility| *mobility != v1::VmMobility::default())
}
