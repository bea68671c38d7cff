//! Arguments of `berth history` and `berth audit`.

use berth_view::spec::Interval;
use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum HistoryVerb {
    /// Show the changes of a VM, or with --revision its earlier state
    Vm(HistoryArgs),
    /// Show the changes of a host, or with --revision its earlier state
    Host(HistoryArgs),
    /// Show the changes of an image, or with --revision its earlier state
    Image(HistoryArgs),
    /// Show the changes of an instance type, or with --revision its earlier state
    #[command(name = "instancetype")]
    InstanceType(HistoryArgs),
    /// Show the changes of a preference, or with --revision its earlier state
    Preference(HistoryArgs),
    /// Show the changes of a network, or with --revision its earlier state
    Network(HistoryArgs),
    /// Show the changes of a network policy, or with --revision its earlier state
    Policy(HistoryArgs),
    /// Show the changes of a load balancer, or with --revision its earlier state
    Lb(HistoryArgs),
    /// Show the changes of an external address of a VM, or with --revision its earlier state
    Address(HistoryArgs),
    /// Show the changes of a volume, or with --revision its earlier state
    Volume(HistoryArgs),
    /// Show the changes of a pool, or with --revision its earlier state
    Pool(HistoryArgs),
    /// Show the changes of a storage class, or with --revision its earlier state
    #[command(name = "storageclass")]
    StorageClass(HistoryArgs),
    /// Show the changes of a snapshot or backup, or with --revision its earlier state
    #[command(alias = "backup")]
    Snapshot(HistoryArgs),
    /// Show who started and cancelled a job, or with --revision its earlier state
    Job(HistoryArgs),
    /// Show the states of a migration, by its UID, or with --revision an earlier one
    Migration(HistoryArgs),
    /// Show the changes of a migration policy, or with --revision its earlier state
    MigrationPolicy(HistoryArgs),
    /// Show the changes of the cluster's settings for migrations, or with --revision their earlier state
    MigrationSettings(SingletonArgs),
    /// Show the changes of the cluster's settings for failover and migrations, or with --revision those of failover
    HaSettings(SingletonArgs),
    /// Show who changed receivers, silences and single sign-on
    Settings(ChangeArgs),
    /// Show when the cluster recorded messages about problems
    Notifications(ChangeArgs),
    /// Show the changes of Ceph, or with --revision its earlier state
    Ceph(SingletonArgs),
    /// Show who started and cancelled the drain of a host, or with --revision its earlier state
    Drain(HistoryArgs),
    /// Show the changes of the cluster's settings for updates, or with --revision their earlier state
    UpdateSettings(SingletonArgs),
    /// Show who started, paused and ended rollouts, or with --revision an earlier one
    Rollout(SingletonArgs),
    /// Show the steps of a machine in rollouts, or with --revision its earlier stage
    RolloutMachine(HistoryArgs),
    /// Show the changes of a disruption budget, or with --revision its earlier state
    Budget(HistoryArgs),
    /// Show the changes of a guest cluster, or with --revision its earlier spec
    Kube(HistoryArgs),
    /// Show the changes of a project, or with --revision its earlier state
    Project(HistoryArgs),
    /// Show the changes of a secret, or with --revision its earlier state; never its content
    Secret(HistoryArgs),
    /// Show the changes of an account, or with --revision its earlier state
    Account(HistoryArgs),
    /// Show the changes of a role, or with --revision its earlier state
    Role(HistoryArgs),
    /// Show who created and deleted a token, and who joined with it, or with --revision its earlier state
    Token(HistoryArgs),
    /// Show the changes of the authority, such as revocations, or with --revision its earlier state
    Authority(SingletonArgs),
    /// List the changes of all objects, newest first
    #[command(alias = "ls")]
    List(ChangeArgs),
}

// For an object that a cluster has only once.
#[derive(Args, Debug)]
pub(crate) struct SingletonArgs {
    /// Show the state at this revision
    #[arg(long, value_name = "REVISION")]
    revision: Option<u64>,
    /// Maximum number of changes, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 50, conflicts_with = "revision")]
    limit: u32,
}

impl SingletonArgs {
    pub(crate) fn with_name(self, name: &str) -> HistoryArgs {
        HistoryArgs { name: name.to_owned(), revision: self.revision, limit: self.limit }
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum AuditVerb {
    /// List the changes of all objects, newest first
    #[command(alias = "ls")]
    List(ChangeArgs),
    /// Verify that no change was altered, removed, added or moved, and print a hash to check against later
    Verify {
        /// Hash that was printed earlier; fail unless today's history still contains it
        #[arg(long, value_name = "REVISION:HASH", value_parser = parse_link)]
        since: Option<(u64, String)>,
    },
    /// List connections to VMs, power switches, single sign-on logins and rejected requests, newest first
    Accesses {
        /// Maximum number of entries per controller
        #[arg(long, value_name = "COUNT", default_value_t = 50)]
        limit: u32,
    },
    /// Print all stored changes as lines of JSON, oldest first
    Export {
        /// Only changes after this revision
        #[arg(long, value_name = "REVISION")]
        since: Option<u64>,
        /// Only changes by accounts, which are kept for longer
        #[arg(long)]
        by_accounts: bool,
    },
    /// Show or set how long the changes by accounts are kept
    Settings {
        /// From 30d to 3660d; a shorter one deletes what is older [default: 365d]
        #[arg(long, value_name = "SPAN")]
        retention: Option<Interval>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct ChangeArgs {
    /// Only changes after this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) since: Option<u64>,
    /// Only changes up to this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) until: Option<u64>,
    /// Only changes that are older than this: 90d
    #[arg(long, value_name = "SPAN")]
    pub(crate) older_than: Option<Interval>,
    /// Only changes by accounts, which are kept for longer
    #[arg(long)]
    pub(crate) by_accounts: bool,
    /// Only changes by this actor, such as `ada` or `operator/ada`
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(crate) actor: String,
    /// Maximum number of changes, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    pub(crate) limit: u32,
}

#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// Name of the {kind}
    pub(crate) name: String,
    /// Show the state at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) revision: Option<u64>,
    /// Maximum number of changes, up to 1000
    #[arg(long, value_name = "COUNT", default_value_t = 50, conflicts_with = "revision")]
    pub(crate) limit: u32,
}

/// Parses a link as it is printed: `REVISION:HASH`.
fn parse_link(text: &str) -> Result<(u64, String), String> {
    let parts = text.split_once(':').and_then(|(revision, link)| Some((revision.parse().ok()?, link)));
    let is_link = |link: &str| link.len() == 64 && link.bytes().all(|byte| byte.is_ascii_hexdigit());
    match parts {
        Some((revision, link)) if is_link(link) => Ok((revision, link.to_ascii_lowercase())),
        _ => Err("expected REVISION:HASH as 'berth audit verify' prints it; the hash has 64 hexadecimal digits".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_link_is_parsed() {
        let link = "0f".repeat(32);
        assert_eq!(parse_link(&format!("12:{link}")), Ok((12, link.clone())));
        for wrong in [link.clone(), format!("x:{link}"), format!("12:{link}0"), "12:".into(), String::new()] {
            assert!(parse_link(&wrong).is_err(), "{wrong}");
        }
    }
}
