//! Arguments of `berth project`.

use berth_model::Bytes;
use berth_model::project::{QuotaResource, UnknownQuotaResource};
use berth_view::spec::ProtectionWord;
use clap::Subcommand;

use super::common::{LabelChange, ObjectArgs, SelectorArgs, parse_key_value, parse_label_change};

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// List projects with their usage
    #[command(alias = "ls")]
    List(SelectorArgs),
    /// Show a project with its usage and quota
    Show {
        /// Name of the project
        name: String,
    },
    /// Create a project
    Create {
        /// Name of the project, a DNS label
        name: String,
        /// Quota, such as vms=10,cpus=64,memory=256GiB; may be repeated
        #[arg(long, value_name = "RESOURCE=AMOUNT", value_parser = parse_quota_limit, value_delimiter = ',')]
        quota: Vec<QuotaLimit>,
        /// Label to add; may be repeated
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
        labels: Vec<(String, String)>,
        /// Protection of new VMs that choose none, as far as their disks allow it [default: off]
        #[arg(long, value_name = "PROTECTION")]
        default_protection: Option<ProtectionWord>,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// Change the quota, the labels or the default protection of a project; existing objects stay
    #[command(after_help = super::common::UPDATE_HELP)]
    Update {
        #[command(flatten)]
        object: ObjectArgs,
        /// New quota, such as cpus=64, or cpus=none to remove the limit; may be repeated
        #[arg(long, value_name = "RESOURCE=AMOUNT", value_parser = parse_quota_limit, value_delimiter = ',', required_unless_present_any = ["labels", "default_protection"])]
        quota: Vec<QuotaLimit>,
        /// KEY=VALUE sets a label, KEY- removes it; may be repeated
        #[arg(long = "label", value_name = "KEY=VALUE|KEY-", value_parser = parse_label_change)]
        labels: Vec<LabelChange>,
        /// Protection of new VMs that choose none, as far as their disks allow it
        #[arg(long, value_name = "PROTECTION")]
        default_protection: Option<ProtectionWord>,
    },
    /// Delete a project without VMs, volumes and secrets; its networks are deleted with it
    #[command(alias = "rm")]
    Delete(ObjectArgs),
}

/// A resource and its limit; `None` means no limit.
pub(crate) type QuotaLimit = (QuotaResource, Option<u64>);

fn parse_quota_limit(text: &str) -> Result<QuotaLimit, String> {
    let (name, amount) = text.split_once('=').ok_or_else(|| format!("{text:?} is not RESOURCE=AMOUNT"))?;
    let resource: QuotaResource = name.parse().map_err(|reason: UnknownQuotaResource| reason.to_string())?;
    let amount = match amount {
        "none" => None,
        amount if resource.is_bytes() => Some(amount.parse::<Bytes>().map_err(|reason| reason.to_string())?.0),
        amount => Some(amount.parse().map_err(|_| format!("{amount:?} is not a whole number"))?),
    };
    Ok((resource, amount))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_is_parsed_in_unit_of_resource() {
        assert_eq!(parse_quota_limit("vms=10"), Ok((QuotaResource::Vms, Some(10))));
        assert_eq!(parse_quota_limit("memory=1GiB"), Ok((QuotaResource::Memory, Some(1 << 30))));
        assert_eq!(parse_quota_limit("storage=none"), Ok((QuotaResource::Storage, None)));
        for wrong in ["vms", "vms=", "vms=1GiB", "vms=-1", "pods=3", "memory=much"] {
            assert!(parse_quota_limit(wrong).is_err(), "{wrong}");
        }
    }
}
