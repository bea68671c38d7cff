//! Command-line arguments. This module only parses; [`crate::settings`] adds environment and configuration file.

pub(crate) mod access;
pub(crate) mod account;
pub(crate) mod appliance;
pub(crate) mod backup;
pub(crate) mod catalog;
pub(crate) mod cd;
pub(crate) mod ceph;
pub(crate) mod clone;
pub(crate) mod cluster;
pub(crate) mod common;
pub(crate) mod drain;
pub(crate) mod failover;
pub(crate) mod history;
pub(crate) mod host;
pub(crate) mod image;
pub(crate) mod job;
pub(crate) mod kube;
pub(crate) mod migration;
pub(crate) mod network;
pub(crate) mod network_object;
pub(crate) mod placement;
pub(crate) mod pool;
pub(crate) mod preflight;
pub(crate) mod problem;
pub(crate) mod project;
pub(crate) mod receiver;
pub(crate) mod secret;
pub(crate) mod site_network;
pub(crate) mod snapshot;
pub(crate) mod sso;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod update;
pub(crate) mod usage;
pub(crate) mod vm;
pub(crate) mod vm_file;
pub(crate) mod volume;
pub(crate) mod web;

use std::path::PathBuf;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgGroup, ArgMatches, Args as ClapArgs, FromArgMatches as _, Parser, Subcommand, ValueEnum};

use crate::manifest::Kind;

/// Manage virtual machines and the Berth cluster that runs them
#[derive(Parser, Debug)]
#[command(
    name = "berth",
    version = berth_telemetry::BUILD_INFO.version,
    max_term_width = 100
)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[expect(clippy::struct_excessive_bools, reason = "each is a switch that a person sets or does not")]
#[derive(ClapArgs, Debug, Clone, Default)]
pub(crate) struct Global {
    /// Configuration file [default: ~/.config/berth/config.yaml]
    #[arg(long, global = true, env = "BERTH_CONFIG", value_name = "FILE", help_heading = "Global options")]
    pub(crate) config: Option<PathBuf>,
    /// Cluster to use, by its name in the configuration [default: its `current`]
    #[arg(long, global = true, env = "BERTH_CLUSTER", value_name = "NAME", help_heading = "Global options")]
    pub(crate) cluster: Option<String>,
    /// Controller to connect to, instead of those in the configuration; may be repeated
    #[arg(
        long,
        global = true,
        env = "BERTH_ENDPOINT",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        help_heading = "Global options"
    )]
    pub(crate) endpoint: Vec<String>,
    /// Token to authenticate with, instead of a certificate
    #[arg(
        long,
        global = true,
        env = "BERTH_TOKEN",
        hide_env_values = true,
        value_name = "TOKEN",
        help_heading = "Global options"
    )]
    pub(crate) token: Option<String>,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        env = "BERTH_OUTPUT",
        value_enum,
        default_value_t,
        hide_possible_values = true,
        value_name = "table|json|yaml",
        help_heading = "Global options"
    )]
    pub(crate) output: Output,
    /// Project to work in
    #[arg(
        short,
        long,
        global = true,
        env = "BERTH_PROJECT",
        value_name = "NAME",
        default_value = "default",
        help_heading = "Global options"
    )]
    pub(crate) project: String,
    /// Whether `project` is not the default value
    #[arg(skip)]
    pub(crate) is_project_given: bool,
    /// Read from the first controller that responds, even if its data is outdated or there is no leader
    #[arg(long, global = true, help_heading = "Global options")]
    pub(crate) stale: bool,
    /// Read from the leader without asking a majority: faster, and correct as long as all clocks run at the same speed
    #[arg(long, global = true, conflicts_with = "stale", help_heading = "Global options")]
    pub(crate) lease: bool,
    /// How long to try to reach the cluster: 500ms, 30s, 5m [default: 30s]
    #[arg(long, global = true, value_name = "SPAN", value_parser = crate::duration::parse, help_heading = "Global options")]
    pub(crate) timeout: Option<Duration>,
    /// Print without colors; the same as setting NO_COLOR
    #[arg(long, global = true, help_heading = "Global options")]
    pub(crate) no_color: bool,
    /// Print only data, warnings and errors, without progress and notes
    #[arg(short, long, global = true, help_heading = "Global options")]
    pub(crate) quiet: bool,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Output {
    /// Table for people
    #[default]
    Table,
    /// One JSON document
    Json,
    /// One YAML document
    Yaml,
    /// Comma-separated values; only some commands print them, see [`Command::prints_csv`]
    #[value(hide = true)]
    Csv,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Manage virtual machines
    #[command(subcommand)]
    Vm(vm::Verb),
    /// Create the objects of manifests, and update those that differ
    ///
    /// Fields that a manifest does not set stay as they are; to remove the values of a field, set it to an empty value,
    /// such as `devices: []`. Only the specs of policies, budgets, load balancers, address pools, receivers and single sign-on are replaced as a whole. After a
    /// failure, the command continues with the next object, and exits with 1 at the end; it stops only if no controller is
    /// available. It can be repeated.
    Apply(Apply),
    /// Delete the objects of manifests; on a terminal, this asks for confirmation
    ///
    /// Objects are deleted in the reverse of the order in which 'berth apply' creates them, VMs and volumes with their data.
    /// Those that do not exist are skipped. After a failure, the command continues with the next object, and exits with 1 at
    /// the end; it stops only if no controller is available. It can be repeated.
    Delete(Delete),
    /// Print the cluster as manifests, or with --project the objects of one project
    ///
    /// The data of secrets and disks, user data and uploaded images are not exported, and applying the export does not
    /// change them. Objects that belong to a guest cluster or to clients of the Kubernetes API are left out.
    Export {
        /// Only this kind, as in manifests; may be repeated
        #[arg(long = "kind", value_name = "KIND", value_delimiter = ',')]
        kinds: Vec<Kind>,
    },
    /// List the problems of the cluster, with their causes and remedies
    ///
    /// The first line and the exit code are those of a monitoring plugin: 0 for OK, 1 for a warning, 2 for a critical problem or
    /// if no controller answers, and 3 for any other failure. Silenced problems and those of the severity info do not count.
    Health {
        /// Also list silenced problems
        #[arg(long)]
        all: bool,
    },
    /// Manage silences, which stop the messages about problems for a time
    #[command(subcommand)]
    Silence(problem::SilenceVerb),
    /// Manage receivers, which get mails or webhooks about problems
    #[command(subcommand)]
    Receiver(receiver::Verb),
    /// Collect one file for a bug report, without secrets
    ///
    /// It has the state of the cluster, if that answers, and the logs and configuration of this machine, which may need root.
    Support {
        /// New file to write, which only you can read [default: berth-support-TIME.tar.gz]
        #[arg(long, value_name = "FILE", value_parser = crate::input::parse_regular_path)]
        file: Option<PathBuf>,
    },
    /// Manage single sign-on with an identity provider
    #[command(subcommand)]
    Sso(sso::Verb),
    /// Edit an object as a manifest, in the editor that VISUAL or EDITOR names
    Edit {
        /// Kind of object to edit
        kind: EditableKind,
        /// Name of the VM, volume or other object
        name: String,
        /// If the change requires a stopped VM, stop it, change it and start it again
        #[arg(long)]
        restart: bool,
    },
    /// Manage hosts, the machines that run VMs
    #[command(subcommand)]
    Host(host::HostVerb),
    /// Show who changed an object and when, or its state at an earlier revision
    #[command(subcommand)]
    History(history::HistoryVerb),
    /// Show, export and verify the audit log
    #[command(subcommand)]
    Audit(history::AuditVerb),
    /// Manage volumes, disks that exist independently of VMs
    #[command(subcommand)]
    Volume(volume::Verb),
    /// Manage images, from which disks are created
    #[command(subcommand)]
    Image(image::Verb),
    /// Manage snapshots, the data of a volume or a VM at one moment
    #[command(subcommand)]
    Snapshot(snapshot::Verb),
    /// Manage backups of volumes and VMs
    ///
    /// For the state of the controllers, see 'berth cluster backup'.
    #[command(subcommand)]
    Backup(backup::Verb),
    /// Manage pools, in which disks and backups are stored
    #[command(subcommand)]
    Pool(pool::Verb),
    /// Manage storage classes, by which users choose a pool
    #[command(subcommand, name = "storageclass")]
    StorageClass(pool::ClassVerb),
    /// Show, wait for and cancel jobs: imports and copies of disks
    #[command(subcommand)]
    Job(job::Verb),
    /// Manage instance types, named VM sizes
    #[command(subcommand, name = "instancetype")]
    InstanceType(catalog::InstanceTypeVerb),
    /// Manage preferences, named defaults for CPUs, memory and guest settings
    #[command(subcommand)]
    Preference(catalog::PreferenceVerb),
    /// Manage projects and their quotas
    #[command(subcommand)]
    Project(project::Verb),
    /// Manage secrets: user data of guests, and credentials for imports and backups
    #[command(subcommand)]
    Secret(secret::Verb),
    /// Manage accounts and their roles
    #[command(subcommand)]
    Account(account::Verb),
    /// Manage roles, named sets of rights
    #[command(subcommand)]
    Role(account::RoleVerb),
    /// Show your identity and rights, and renew or revoke certificates
    #[command(subcommand)]
    Auth(account::AuthVerb),
    /// Manage the certificate authority and the sealing key of the cluster
    #[command(subcommand)]
    Authority(token::AuthorityVerb),
    /// Manage tokens, with which programs authenticate instead of a certificate
    #[command(subcommand)]
    Token(token::Verb),
    /// Log in to a cluster, with a join token (--token) or its identity provider (--sso)
    Login(token::Login),
    /// Open the web console in a browser, logged in as you
    ///
    /// The link is valid once, within five minutes. The session lasts 12 hours.
    Web(web::Web),
    /// Print a configuration for kubectl, virtctl and other clients of the Kubernetes API
    ///
    /// It contains your certificate and key, or the token of --token, and has the project of --project as its namespace.
    Kubeconfig {
        /// Address at which clients reach the controllers [default: the first of their `api_names`, or the first controller]
        #[arg(long, value_name = "HOST:PORT")]
        server: Option<String>,
        /// Write it to this file, which only you can read
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Manage networks, the subnets of a project, and their policies
    #[command(subcommand)]
    Network(network::Verb),
    /// Manage load balancers, which spread the connections to one address over VMs
    #[command(subcommand)]
    Lb(network_object::ObjectVerb<network_object::NewBalancerArgs, network_object::BalancerArgs>),
    /// Manage external addresses of VMs, and address pools
    #[command(subcommand)]
    Address(network_object::AddressVerb),
    /// Show how many more VMs fit, or whether the cluster survives the loss of a host
    Capacity(Box<catalog::Capacity>),
    /// List the VMs that use most CPU, memory, disk or network now, and their hosts
    Top(top::TopArgs),
    /// List moves of VMs that would improve the cluster, or execute them
    #[command(group = ArgGroup::new("execution").args(["request_id", "wait", "no_wait", "wait_timeout"]).multiple(true).requires("execute"))]
    Proposals {
        /// Migrate the VMs as proposed, within their disruption budgets; exits with 1 if a migration is aborted
        #[arg(long)]
        execute: bool,
        #[command(flatten)]
        waiting: common::FollowArgs,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// Show and cancel migrations of running VMs, and manage their settings
    #[command(subcommand)]
    Migration(migration::Verb),
    /// Manage failover, which starts the protected VMs of a dead host elsewhere
    #[command(subcommand)]
    Ha(failover::Verb),
    /// Set up Ceph on the hosts, for disks that are stored on three of them
    #[command(subcommand)]
    Ceph(ceph::CephVerb),
    /// Manage the networks and system disks of machines that run Berth's system image
    #[command(subcommand)]
    Appliance(appliance::ApplianceVerb),
    /// Manage disruption budgets, which limit how many VMs of a group move at once
    #[command(subcommand)]
    Budget(drain::BudgetVerb),
    /// Update all machines from a channel, while their VMs run elsewhere
    #[command(subcommand)]
    Update(update::Verb),
    /// Manage guest clusters: Kubernetes clusters in VMs
    #[command(subcommand)]
    Kube(kube::Verb),
    /// Manage controllers, backups of their state, and the cluster version
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Check whether this machine is ready to become a host or a controller
    ///
    /// With --endpoint and --token, as in the `join` command that 'berth host add' or 'berth cluster member add' printed, the
    /// cluster is checked too. This does not use up the token.
    Preflight(preflight::Preflight),
    /// Print a completion script for a shell
    Completion {
        /// Shell to create the script for
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a directory
    Man {
        /// Directory to write to; it must exist
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Print the version of this program
    Version,
}

impl Command {
    pub(crate) const fn prints_csv(&self) -> bool {
        matches!(self, Self::Vm(vm::Verb::Usage { .. }) | Self::Host(host::HostVerb::Usage { .. }) | Self::Top(_))
    }
}

impl Args {
    /// Reads the parsed command line of `command`.
    pub(crate) fn from_matches(command: &mut clap::Command, matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut args = Self::from_arg_matches(matches).map_err(|error| error.format(command))?;
        args.global.is_project_given = matches.value_source("project") != Some(ValueSource::DefaultValue);
        if let (Command::Apply(apply), Some((_, options))) = (&mut args.command, matches.subcommand())
            && options.value_source("wait_timeout") != Some(ValueSource::DefaultValue)
        {
            apply.job_timeout = Some(apply.wait_timeout);
        }
        if args.global.output == Output::Csv && !args.command.prints_csv() {
            return Err(csv_error(command));
        }
        Ok(args)
    }
}

/// The error for an output format that does not exist.
fn csv_error(command: &clap::Command) -> clap::Error {
    let mut error = clap::Error::new(ErrorKind::InvalidValue).with_cmd(command);
    let formats = Output::value_variants().iter().filter_map(ValueEnum::to_possible_value);
    let formats = formats.filter(|format| !format.is_hide_set()).map(|format| format.get_name().to_owned()).collect();
    error.insert(ContextKind::InvalidArg, ContextValue::String("--output <table|json|yaml>".into()));
    error.insert(ContextKind::InvalidValue, ContextValue::String("csv".into()));
    error.insert(ContextKind::ValidValue, ContextValue::Strings(formats));
    error
}

#[expect(clippy::struct_excessive_bools, reason = "each is a switch that a person sets or does not")]
#[derive(ClapArgs, Debug)]
pub(crate) struct Apply {
    /// Manifest, or directory with manifests; `-` is standard input; may be repeated
    #[arg(short, long = "file", value_name = "FILE", required = true)]
    pub(crate) files: Vec<PathBuf>,
    /// Only check the changes, and show what would change and which hosts new VMs would get
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Like --dry-run, but show only what would change, each field before and after
    #[arg(long)]
    pub(crate) diff: bool,
    /// Also delete objects of these kinds that the manifests lack; needs --project or --all-projects
    ///
    /// `config` stands for all kinds without data. These must be named: `VirtualMachine`, `Volume`, `GuestCluster`, `Image`, `Secret`
    /// and `Pool`. The command lists what it will delete, and asks. It deletes nothing if any manifest fails.
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', value_parser = parse_pruned)]
    pub(crate) prune: Vec<PrunedKinds>,
    /// Prune in all projects, and also what belongs to none
    #[arg(short = 'A', long, requires = "prune")]
    pub(crate) all_projects: bool,
    /// Prune without asking for confirmation
    #[arg(long, requires = "prune")]
    pub(crate) yes: bool,
    /// If a change requires a stopped VM, stop it, change it and start it again
    #[arg(long)]
    pub(crate) restart: bool,
    /// Wait until the new VMs run, and until policies, load balancers and addresses are in force
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait for each object; the job of a new volume or image has a limit only if this is given
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "5m")]
    pub(crate) wait_timeout: Duration,
    /// `wait_timeout` unless that has its default, which is too short for a large import.
    #[arg(skip)]
    pub(crate) job_timeout: Option<Duration>,
}

/// What one value of `--prune` stands for.
#[derive(Clone, Debug)]
pub(crate) struct PrunedKinds(pub(crate) Vec<Kind>);

fn parse_pruned(text: &str) -> Result<PrunedKinds, String> {
    if text.eq_ignore_ascii_case("config") {
        return Ok(PrunedKinds(
            Kind::ALL.iter().copied().filter(|kind| !kind.is_permanent() && !kind.has_data()).collect(),
        ));
    }
    let kind: Kind = text.parse().map_err(|reason| format!("{reason}; or write 'config'"))?;
    if kind.is_permanent() { Err("hosts and settings are never pruned".into()) } else { Ok(PrunedKinds(vec![kind])) }
}

#[derive(ClapArgs, Debug)]
pub(crate) struct Delete {
    /// Manifest, or directory with manifests; `-` is standard input; may be repeated
    #[arg(short, long = "file", value_name = "FILE", required = true)]
    pub(crate) files: Vec<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Maximum time to wait until the VMs are gone, and again for the volumes
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "5m")]
    pub(crate) wait_timeout: Duration,
}

/// Kinds that `berth edit` opens.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EditableKind {
    Vm,
    Volume,
    Project,
    Account,
    Role,
    Network,
    Policy,
    Lb,
    Budget,
    MigrationPolicy,
    Kube,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_consistent() {
        crate::command().debug_assert();
    }

    #[test]
    fn global_options_are_accepted_after_command() {
        let args =
            Args::try_parse_from(["berth", "vm", "list", "-o", "json", "--endpoint", "a:1,b:2", "--timeout", "5s"]);
        let global = args.unwrap().global;
        assert_eq!(global.output, Output::Json);
        assert_eq!(global.endpoint, ["a:1", "b:2"]);
        assert_eq!(global.timeout, Some(Duration::from_secs(5)));
    }

    fn parse(words: &str) -> Result<Args, clap::Error> {
        let mut command = crate::command();
        let matches = command.try_get_matches_from_mut(words.split(' '))?;
        Args::from_matches(&mut command, &matches)
    }

    #[test]
    fn apply_limits_jobs_only_when_asked() {
        let limit = |words| match parse(words).unwrap().command {
            Command::Apply(apply) => apply.job_timeout,
            other => panic!("{other:?}"),
        };
        assert_eq!(limit("berth apply -f a"), None);
        assert_eq!(limit("berth apply -f a --wait-timeout 5m"), Some(Duration::from_secs(300)));
    }

    #[test]
    fn only_usage_is_printed_as_csv() {
        for command in ["berth vm usage x", "berth host usage x", "berth top"] {
            assert_eq!(parse(&format!("{command} -o csv")).unwrap().global.output, Output::Csv, "{command}");
            assert_eq!(parse(command).unwrap().global.output, Output::Table, "{command}");
        }
        assert_eq!(parse("berth -o csv top").unwrap().global.output, Output::Csv);
        assert_eq!(parse("berth top -o json").unwrap().global.output, Output::Json);
        let [csv, other] = ["csv", "xyz"].map(|format| parse(&format!("berth vm list -o {format}")).unwrap_err());
        assert_eq!(csv.to_string(), other.to_string().replace("xyz", "csv"));
        assert_eq!(csv.exit_code(), 2);
    }

    #[test]
    fn default_project_is_not_given() {
        assert!(!parse("berth top").unwrap().global.is_project_given);
        assert!(parse("berth top -p default").unwrap().global.is_project_given);
        assert!(parse("berth --project lab top").unwrap().global.is_project_given);
    }

    #[test]
    fn usage_range_has_one_beginning() {
        assert!(parse("berth vm usage x --last 6h --until 2026-12-21").is_ok());
        assert!(parse("berth vm usage x --from 2026-12-20 --until 2026-12-21").is_ok());
        assert!(parse("berth vm usage x --last 6h --from 2026-12-21").is_err());
        assert!(parse("berth top --limit 0").is_err());
    }

    #[test]
    fn manifest_conflicts_with_name() {
        assert!(Args::try_parse_from(["berth", "vm", "create", "-f", "vm.yaml"]).is_ok());
        assert!(Args::try_parse_from(["berth", "vm", "create", "x", "-f", "vm.yaml"]).is_err());
        assert!(Args::try_parse_from(["berth", "vm", "create"]).is_err());
        assert!(Args::try_parse_from(["berth", "vm", "create", "x", "--wait", "--no-wait"]).is_err());
    }
}
