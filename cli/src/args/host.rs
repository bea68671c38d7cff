//! Arguments of `berth host`.

use berth_view::spec::Effect;
use clap::{Args, Subcommand};

use super::common::{LabelChange, ObjectArgs, SelectorArgs, parse_label_change};
use super::drain::Drain;
use super::failover::{BmcVerb, Power};
use super::placement::split_effect;
use super::token::JoinTokenArgs;
use super::usage::UsageArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum HostVerb {
    /// List hosts
    #[command(alias = "ls")]
    List(SelectorArgs),
    /// Show a host: CPU topology, booked resources, accelerator and conditions
    Show {
        /// Name of the host
        name: String,
    },
    /// Show what happened to a host: heartbeats, fences, its keeper and its BMC, newest first
    Events {
        /// Name of the host
        name: String,
        /// Maximum number of changes whose events are shown, up to 1000
        #[arg(long, value_name = "COUNT", default_value_t = 50)]
        limit: u32,
    },
    /// Show free, booked and reserved capacity: of one host in detail, or of all hosts in a table
    Capacity {
        /// Name of the host
        name: Option<String>,
    },
    /// Show how busy a host was: charts of its CPU, memory, disk and network usage
    Usage {
        /// Name of the host
        name: String,
        #[command(flatten)]
        range: UsageArgs,
    },
    /// Change labels, zone, rack, groups, taints or overcommit ratios of a host; its VMs stay
    #[command(after_help = super::common::UPDATE_HELP)]
    Update(Box<Update>),
    /// Mark a host as unschedulable, so that no new VMs are placed on it; its VMs stay
    Cordon(ObjectArgs),
    /// Mark a host as schedulable again
    Uncordon(ObjectArgs),
    /// Cordon a host and move its running VMs away, each by its eviction strategy
    ///
    /// The command prints the plan, and asks for confirmation if the cluster would lose a majority without the machine. It
    /// follows the drain, and exits with 1 if VMs stay. The drain continues if the command ends; repeat it to follow it
    /// again. No VM is deleted.
    Drain(Drain),
    /// Manage the BMC of a host, with which the controllers switch its machine off and on
    #[command(subcommand)]
    Bmc(BmcVerb),
    /// Show or switch the power of a host's machine, by its BMC
    ///
    /// Nothing is switched unless the BMC has the machine UUID that the host has reported. 'berth audit accesses' lists
    /// each switch. Protected VMs of a host that is switched off fail over; to keep them running, drain it first.
    Power(Power),
    /// Call hosts back that are on, but have an expired certificate or do not know a restored cluster
    Recall {
        /// Names of the hosts; default: all that are not alive
        names: Vec<String>,
    },
    /// Confirm that a host is dead, so that its VMs are started on other hosts
    #[command(long_about = CONFIRM_DEAD)]
    ConfirmDead {
        #[command(flatten)]
        host: ObjectArgs,
        /// Name of the host again, instead of typing it at the prompt
        #[arg(long, value_name = "NAME")]
        yes_i_am_sure: Option<String>,
    },
    /// Remove a host from the cluster; its daemon must be stopped, and no VMs may be placed on it
    #[command(alias = "delete", alias = "rm")]
    Remove {
        #[command(flatten)]
        host: ObjectArgs,
        /// Confirm that the host never returns: remove it even if it has volumes, orphans or the last copy of an
        /// image, or may still run VMs that 'confirm-dead' has moved to other hosts; what only it has is lost
        #[arg(long)]
        never_returns: bool,
    },
    /// Create a join token with which a machine becomes a host of the cluster
    Add {
        /// Name of the host; if omitted, 'berth-hostd join' sets it, and must use a name that no known host has
        name: Option<String>,
        /// Create one token for this number of hosts, each with a name of its own; it can be valid for up to 31 days
        #[arg(long, value_name = "COUNT", conflicts_with = "name", value_parser = clap::value_parser!(u32).range(1..=1000))]
        count: Option<u32>,
        #[command(flatten)]
        join_token: JoinTokenArgs,
    },
    /// List orphans: VMs that run on a host but are unknown to the cluster, such as after a restore
    Orphans,
    /// Remove an orphan and its disk from its host
    RemoveOrphan {
        /// Name of the host
        host: String,
        /// UID of the orphan
        uid: String,
        /// Confirm that the disk of the orphan will be deleted
        #[arg(long)]
        yes: bool,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
}

const CONFIRM_DEAD: &str = "\
Confirm that a host is dead, so that its VMs are started on other hosts.

Only confirm this if the machine certainly runs nothing any more, for example because its power is off. Berth cannot
distinguish a dead machine from one that only lost its network connection. If the host is still running, each of its VMs
runs TWICE until the host reconnects and stops them, and both copies can write to a disk in a shared pool.

This cannot be undone. Disks in shared pools keep their data. A VM with an ordinary boot disk in the pool 'local' gets a
new disk from its image; its present disk, with all data, stays on the dead host. A VM with any other disk on the dead
host waits until the host returns, or the disk is detached or restored from a backup. VMs with the run strategy Manual
or Once are not started automatically.";

#[derive(Args, Debug)]
pub(crate) struct Update {
    #[command(flatten)]
    pub(crate) host: ObjectArgs,
    /// KEY=VALUE sets a label, KEY- removes it; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE|KEY-", value_parser = parse_label_change)]
    pub(crate) labels: Vec<LabelChange>,
    /// Zone of the host; '' removes it
    #[arg(long, value_name = "NAME")]
    pub(crate) zone: Option<String>,
    /// Rack of the host; '' removes it
    #[arg(long, value_name = "NAME")]
    pub(crate) rack: Option<String>,
    /// NAME adds the host to a group, NAME- removes it from the group; may be repeated
    #[arg(long = "group", value_name = "NAME|NAME-")]
    pub(crate) groups: Vec<String>,
    /// KEY[=VALUE]:EFFECT adds a taint, KEY- or KEY:EFFECT- removes it; may be repeated
    #[arg(long = "taint", value_name = "KEY[=VALUE]:EFFECT|KEY-", value_parser = parse_taint_change)]
    pub(crate) taints: Vec<TaintChange>,
    /// Virtual CPUs of over-subscribed VMs (template density) per CPU thread: 1 to 20, such as 4 or 2.5
    #[arg(long, value_name = "RATIO", value_parser = parse_ratio_as_percent)]
    pub(crate) cpu_overcommit: Option<u32>,
    /// Guest memory of over-subscribed VMs (template density) per byte of host memory: 1 to 20, such as 1.25
    #[arg(long, value_name = "RATIO", value_parser = parse_ratio_as_percent)]
    pub(crate) memory_overcommit: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TaintChange {
    /// Key, value and effect.
    Set(String, String, Effect),
    /// Key, and the effect; without one, all effects of the key.
    Remove(String, Option<Effect>),
}

pub(crate) fn parse_taint_change(text: &str) -> Result<TaintChange, String> {
    if let Some(removed) = text.strip_suffix('-') {
        let (key, effect) = split_effect(removed)?;
        if key.contains('=') || key.is_empty() {
            return Err(format!("{text:?} is not KEY- or KEY:EFFECT-"));
        }
        return Ok(TaintChange::Remove(key.to_owned(), effect));
    }
    let (marked, effect) = split_effect(text)?;
    let effect = effect.ok_or_else(|| {
        format!("the effect is missing in {text:?}; use KEY[=VALUE]:NoSchedule or KEY[=VALUE]:PreferNoSchedule")
    })?;
    let (key, value) = marked.split_once('=').unwrap_or((marked, ""));
    if key.is_empty() {
        return Err(format!("the key is missing in {text:?}"));
    }
    Ok(TaintChange::Set(key.to_owned(), value.to_owned(), effect))
}

/// Parses a ratio such as `1.25` into percent, without floating-point errors.
fn parse_ratio_as_percent(text: &str) -> Result<u32, String> {
    let invalid = || format!("{text:?} is not a ratio with at most two decimals, such as 4 or 1.25");
    let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
    let plain = |digits: &str, max: usize| {
        let fits = (1..=max).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
        fits.then(|| digits.parse::<u32>().ok()).flatten().ok_or_else(invalid)
    };
    let scale = if decimals.len() == 1 { 10 } else { 1 };
    Ok(plain(whole, 6)? * 100 + plain(decimals, 2)? * scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_parsed_exactly() {
        for (text, expected) in [("4", 400), ("4.0", 400), ("1.25", 125), ("2.5", 250), ("1.05", 105)] {
            assert_eq!(parse_ratio_as_percent(text), Ok(expected), "{text}");
        }
        for wrong in ["", ".5", "4.", "-1", "1.255", "1,5", "1e3", "99999999"] {
            assert!(parse_ratio_as_percent(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn taint_changes_are_parsed() {
        let set = |key: &str, value: &str, effect| Ok(TaintChange::Set(key.into(), value.into(), effect));
        assert_eq!(parse_taint_change("gpu=a100:NoSchedule"), set("gpu", "a100", Effect::NoSchedule));
        assert_eq!(parse_taint_change("old:PreferNoSchedule"), set("old", "", Effect::PreferNoSchedule));
        assert_eq!(parse_taint_change("old-"), Ok(TaintChange::Remove("old".into(), None)));
        let removed = TaintChange::Remove("old".into(), Some(Effect::NoSchedule));
        assert_eq!(parse_taint_change("old:NoSchedule-"), Ok(removed));
        for wrong in ["old", ":NoSchedule", "-", "a=b-", "old:Never"] {
            assert!(parse_taint_change(wrong).is_err(), "{wrong}");
        }
    }
}
