//! Arguments of `berth ha`, `berth host bmc` and `berth host power`.

use std::time::Duration;

use berth_model::failover::CapacityReserve;
use clap::{Args, Subcommand, ValueEnum};

use super::common::ObjectArgs;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Show the state of failover, and the protected VMs that would not come back
    Status {
        /// List all hosts and VMs, not only the first of each kind
        #[arg(long)]
        all: bool,
    },
    /// Show what would happen to a VM if its host died, and how long it would take at most
    Explain {
        /// Name of the VM
        name: String,
    },
    /// Switch failover on
    ///
    /// In the mode 'lease', a host that reaches neither the controllers nor its shared pools for the length of the lease
    /// kills its protected VMs. If they do not end, its watchdog resets the machine, with all its VMs.
    Enable(SettingsArgs),
    /// Switch failover off, and wait until no keeper is armed
    Disable(DisarmArgs),
    /// Show or change the settings of failover
    Settings(SettingsArgs),
    /// Suspend failover for work on the network or the storage, and wait until no keeper is armed
    ///
    /// No host is fenced meanwhile, but a fence that has begun continues. A host that the controllers do not reach keeps its
    /// keeper armed; the command names it, and exits with 1.
    Suspend {
        /// How long, up to 7d, such as 1h
        #[arg(long = "for", value_name = "SPAN", value_parser = crate::duration::parse_with_unit)]
        duration: Duration,
        #[command(flatten)]
        disarm: DisarmArgs,
    },
    /// End a suspension of failover
    Resume {
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct SettingsArgs {
    /// How a silent host is proven dead; at first: lease
    #[arg(long)]
    pub(crate) mode: Option<Mode>,
    /// How long protected VMs run on a host that reaches neither the leader nor a pool, 12s to 10m; at first: 30s
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse_with_unit)]
    pub(crate) lease_time: Option<Duration>,
    /// How many hosts may be fenced within five minutes; at first: half
    #[arg(long, value_name = "COUNT|half", value_parser = parse_limit)]
    pub(crate) max_fenced: Option<u32>,
    /// Keep the capacity of this number of hosts, or of the largest rack, free of new VMs; at first: none
    #[arg(long, value_name = "none|COUNT|rack", value_parser = parse_reserve)]
    pub(crate) reserve: Option<CapacityReserve>,
    /// How long a silent host shows no sign of life before its BMC cuts the power, 5s to 1h; at first: auto, by the lease
    #[arg(long, value_name = "SPAN|auto", value_parser = |text: &str| parse_span_or("auto", text))]
    pub(crate) bmc_wait: Option<Duration>,
    /// How long a host that may be booting keeps its power, up to 1h; at first: 10m
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse_with_unit)]
    pub(crate) boot_time: Option<Duration>,
    /// What becomes of a machine that its BMC has switched off; at first: stay-off
    #[arg(long)]
    pub(crate) after_fence: Option<AfterFence>,
    /// How long a protected guest waits for a pool that only its host has lost, 10s to 1d; at first: forever
    #[arg(long, value_name = "SPAN|forever", value_parser = |text: &str| parse_span_or("forever", text))]
    pub(crate) pool_wait: Option<Duration>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// Its lease expires, or its BMC has switched it off
    Lease,
    /// Only by its BMC; no host stops a VM or resets itself
    Bmc,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterFence {
    /// It waits for an operator
    StayOff,
    /// It is switched on when its VMs have failed over
    PowerOn,
}

#[derive(Args, Debug)]
pub(crate) struct DisarmArgs {
    /// Return without waiting for the keepers
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Maximum time to wait for the keepers
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "30s")]
    pub(crate) wait_timeout: Duration,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum BmcVerb {
    /// Set the BMC of a host, and wait until the leader has checked it
    ///
    /// If the check fails, the BMC stays set, and the command exits with 1. For a certificate that the controllers do not
    /// trust, the error shows its fingerprint: compare it with that of the BMC, and repeat the command with --fingerprint.
    Set(SetBmc),
    /// Remove the BMC of a host
    #[command(alias = "delete", alias = "rm")]
    Remove(ObjectArgs),
}

#[derive(Args, Debug)]
pub(crate) struct SetBmc {
    #[command(flatten)]
    pub(crate) host: ObjectArgs,
    /// Address of the BMC, with the scheme https for Redfish, or ipmi
    #[arg(long)]
    pub(crate) url: String,
    /// Secret that contains USER:PASSWORD
    #[arg(long, value_name = "[PROJECT/]NAME")]
    pub(crate) secret: String,
    /// Fingerprint of the certificate of a Redfish BMC, if no authority that the controllers trust has signed it
    #[arg(long, value_name = "SHA256")]
    pub(crate) fingerprint: Option<String>,
    /// Return without waiting for the check
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Maximum time to wait for the check
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "2m")]
    pub(crate) wait_timeout: Duration,
}

#[derive(Args, Debug)]
pub(crate) struct Power {
    /// Name of the host
    pub(crate) name: String,
    /// Whether to show the power state, or how to switch it
    #[arg(value_enum, default_value_t)]
    pub(crate) action: PowerWord,
    /// Do not ask for confirmation if the host has VMs
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum PowerWord {
    /// Show whether the machine is on
    #[default]
    Status,
    /// Switch the machine on
    On,
    /// Switch it off at once, without a shutdown
    Off,
    /// Restart it at once, like the reset button
    Reset,
}

/// 0 stands for half of the hosts, as in the API. As a number it is refused, because it would read as "never".
fn parse_limit(text: &str) -> Result<u32, String> {
    if text.eq_ignore_ascii_case("half") {
        return Ok(0);
    }
    text.parse()
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| format!("{text:?} is neither 'half' nor a number from 1"))
}

/// The word stands for 0, as in the API. As a time it is refused, because it would read as "at once".
fn parse_span_or(word: &str, text: &str) -> Result<Duration, String> {
    if text.eq_ignore_ascii_case(word) {
        return Ok(Duration::ZERO);
    }
    let span = crate::duration::parse_with_unit(text)?;
    if span.is_zero() { Err(format!("give a longer time, or '{word}'")) } else { Ok(span) }
}

pub(crate) fn parse_reserve(text: &str) -> Result<CapacityReserve, String> {
    match text.to_ascii_lowercase().as_str() {
        "none" | "0" => Ok(CapacityReserve::None),
        "rack" => Ok(CapacityReserve::Rack),
        count => count
            .parse()
            .map(CapacityReserve::Hosts)
            .map_err(|_| format!("{text:?} is not 'none', a number of hosts, or 'rack'")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_and_reserve_are_words_or_numbers() {
        assert_eq!(["Half", "3"].map(parse_limit), [Ok(0), Ok(3)]);
        assert!(parse_limit("0").is_err() && parse_limit("-1").is_err());
        let expected = [CapacityReserve::None, CapacityReserve::Hosts(2), CapacityReserve::Rack];
        assert_eq!(["none", "2", "Rack"].map(parse_reserve), expected.map(Ok));
        assert!(parse_reserve("zone").is_err());
    }
}
