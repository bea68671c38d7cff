//! Arguments of `berth vm`.

use std::path::PathBuf;
use std::time::Duration;

use berth_model::Bytes;
use clap::{Args, Subcommand, ValueEnum};

use super::access::{Agent, Console, PortForward, Screenshot, Ssh, Vnc};
use super::clone::{CloneArgs, RunStrategy};
use super::common::{JobWaitArgs, LabelChange, ListArgs, ObjectArgs, WaitArgs, parse_key_value, parse_label_change};
use super::migration::{Migrate, MobilityArgs};
use super::network::{NicArgs, NicVerb};
use super::placement::PlacementArgs;
use super::usage::UsageArgs;
use super::volume::DiskVerb;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Create a VM, and wait until it runs
    Create(Box<Create>),
    /// Create a VM with the settings of another one and copies of its disks
    ///
    /// The source may be running. The new VM gets its own MAC and IP addresses, and no user data.
    Clone {
        /// Name of the VM to copy
        source: String,
        #[command(flatten)]
        clone: CloneArgs,
    },
    /// Create a VM with its disks from an OVA, an OVF descriptor or a libvirt domain
    ///
    /// Disks and NICs that were not virtio become SATA disks and Intel NICs, for which guests have drivers. Options replace
    /// what the file says; --boot-bus applies to all disks.
    Import(Box<super::vm_file::Import>),
    /// Write a VM with its disks to an OVA
    ///
    /// The VM may be running: the disks come from a temporary snapshot.
    Export(super::vm_file::Export),
    /// Move a stopped VM with its local disks to another host
    Move(Move),
    /// Migrate a running VM with its local disks to another host
    ///
    /// The command shows the progress, and then the duration and how long the guest was paused. If the migration is aborted,
    /// the VM stays where it is, and the command exits with 1.
    Migrate(Migrate),
    /// List VMs
    #[command(alias = "ls")]
    List(ListArgs),
    /// Show a VM: its spec, placement with reasons, and observed state
    Show {
        /// Name of the VM
        name: String,
        /// Show the state at this revision
        #[arg(long, value_name = "REVISION")]
        revision: Option<u64>,
    },
    /// List the events of a VM, newest first
    Events {
        /// Name of the VM; a deleted VM can be queried until its name is used again
        name: String,
        /// Maximum number of changes whose events are shown
        #[arg(long, value_name = "COUNT", default_value_t = 100)]
        limit: u32,
    },
    /// Show how busy a VM was: charts of its CPU, memory, disk and network usage
    Usage {
        /// Name of the VM
        name: String,
        #[command(flatten)]
        range: UsageArgs,
    },
    /// Show which hosts can run a VM, why the others cannot, and which change would help
    Explain {
        /// Name of the VM
        name: String,
    },
    /// Change the size, labels, placement rules or other settings of a VM
    ///
    /// Labels and placement rules can change at any time, the size while the VM is stopped.
    /// While a VM runs, its CPUs and memory can only grow, up to --max-cpus and --max-memory, and not with the template 'high'.
    ///
    /// Each option replaces all earlier values of its kind. Some options are one kind: --near and --apart; the CPU and
    /// memory settings from --pages to --max-memory, which --performance and --preference reset too; the guest settings
    /// from --system to --seed, and --cd; the hardware options; the DNS options. To remove the values of a kind, use --drop.
    /// Placement rules apply when the VM is placed the next time, --cpu-model and --machine-type when it is started the next
    /// time.
    #[command(after_help = super::common::UPDATE_HELP)]
    Update(Box<Update>),
    /// Adopt an orphan, which runs on a host but is unknown to the cluster, as a VM
    Adopt {
        /// UID of the orphan, as 'berth host orphans' shows it
        uid: String,
        /// Host of the orphan; only needed if several hosts list it
        #[arg(long, value_name = "NAME")]
        host: Option<String>,
        /// Request ID, a UUIDv7; requests with the same ID are executed only once
        #[arg(long, value_name = "UUID")]
        request_id: Option<String>,
    },
    /// Start a VM, or several in their start order
    Start(VmSelection),
    /// Shut a VM down, or several; each keeps its disk and its placement
    Stop {
        #[command(flatten)]
        vms: VmSelection,
        /// Kill the guest immediately; data that it has not written to its disk is lost
        #[arg(long)]
        force: bool,
    },
    /// Restart a VM
    Restart(StopArgs),
    /// Rename a stopped VM; its guest gets the new hostname at the next start
    Rename(Rename),
    /// Show the notes of a VM, or replace them
    Notes {
        /// Name of the VM
        name: String,
        /// New notes, at most 4096 bytes; '' removes them
        text: Option<String>,
    },
    /// Reset a running VM, like its reset button
    Reset(VmChangeArgs),
    /// Pause a running VM
    Pause(VmChangeArgs),
    /// Resume a paused VM
    Resume(VmChangeArgs),
    /// Delete a VM, but not its volumes; on a terminal, this asks for confirmation
    ///
    /// Its boot disk is deleted too, unless the VM was created with --keep-disk or the disk is protected.
    #[command(alias = "rm")]
    Delete(DeleteArgs),
    /// Attach and detach volumes of a VM
    #[command(subcommand)]
    Disk(DiskVerb),
    /// Insert and eject CDs of a VM
    #[command(subcommand)]
    Cd(super::cd::CdVerb),
    /// Attach and detach NICs of a VM
    #[command(subcommand)]
    Nic(NicVerb),
    /// Set and remove labels of a VM; its other labels stay
    Label(Label),
    /// Connect to the serial console of a VM; Ctrl-] disconnects
    Console(Console),
    /// Query or control a guest through its guest agent
    Agent(Agent),
    /// Reboot the operating system of a guest; the VM keeps running
    Reboot {
        /// Name of the VM
        name: String,
    },
    /// Save a screenshot of a VM's screen
    Screenshot(Screenshot),
    /// Make the graphical console of a VM available to VNC clients
    Vnc(Vnc),
    /// Log in to a guest or run a command in it, with this machine's ssh
    ///
    /// The guest needs no reachable address.
    Ssh(Ssh),
    /// Forward local ports to TCP ports of a guest
    PortForward(PortForward),
    /// Watch changes of VMs, one line each
    Watch(Watch),
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// Name of the VM, a DNS label; also the hostname of the guest
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    pub(crate) name: Option<String>,
    /// Create VMs from a manifest instead; `-` is standard input
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) spec: VmSpecArgs,
    #[command(flatten)]
    pub(crate) placement: PlacementArgs,
    #[command(flatten)]
    pub(crate) nics: NicArgs,
    #[command(flatten)]
    pub(crate) mobility: MobilityArgs,
    /// Show where the VM would be placed and why not on other hosts, without creating it
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) waiting: WaitArgs,
    /// After the VM runs, also wait until its guest uses a network address, runs the guest agent or accepts SSH connections
    #[arg(long, value_name = "READINESS", conflicts_with_all = ["no_wait", "dry_run"])]
    pub(crate) wait_for: Option<Readiness>,
    /// Protect the VM against deletion, until its label kubevirt.io/vm-delete-protection is removed
    #[arg(long, conflicts_with = "file")]
    pub(crate) protect: bool,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID", conflicts_with = "file")]
    pub(crate) request_id: Option<String>,
}

#[derive(Args, Debug, Default)]
pub(crate) struct VmSpecArgs {
    /// Image from which the disk is created; without one, --cd and --disk-size give a blank disk to install on
    #[arg(long, value_name = "NAME", required_unless_present_any = ["file", "boot_volume", "media", "boot_order"], conflicts_with = "file")]
    pub(crate) image: Option<String>,
    /// Instance type, which sets CPUs and memory
    #[arg(long, value_name = "NAME", conflicts_with = "file")]
    pub(crate) instancetype: Option<String>,
    /// Number of virtual CPUs
    #[arg(long, value_name = "COUNT", conflicts_with = "file")]
    pub(crate) cpus: Option<u32>,
    /// Guest memory, such as 256MiB or 8GiB
    #[arg(long, value_name = "AMOUNT", conflicts_with = "file")]
    pub(crate) memory: Option<Bytes>,
    /// Size of the disk [default: size of the image]
    #[arg(long, value_name = "AMOUNT", conflicts_with = "file")]
    pub(crate) disk_size: Option<Bytes>,
    /// Storage class of the boot disk [default: the default class]
    #[arg(long, value_name = "NAME", conflicts_with = "file")]
    pub(crate) class: Option<String>,
    /// Keep the boot disk as a volume when the VM is deleted
    #[arg(long, conflicts_with = "file")]
    pub(crate) keep_disk: bool,
    /// Make this free volume the boot disk; without --keep-disk or protection, it is deleted with the VM
    #[arg(long, value_name = "NAME", conflicts_with_all = ["file", "image", "class"])]
    pub(crate) boot_volume: Option<String>,
    /// Volume to attach; may be repeated
    #[arg(long = "volume", value_name = "NAME", conflicts_with = "file")]
    pub(crate) volumes: Vec<String>,
    /// File with user data, for cloud-init unless --seed selects another format; `-` is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub(crate) user_data: Option<PathBuf>,
    /// Secret of the project to use as user data
    #[arg(long, value_name = "NAME", conflicts_with_all = ["file", "user_data"])]
    pub(crate) user_data_secret: Option<String>,
    /// File with vendor data for cloud-init, which the user data overrides
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub(crate) vendor_data: Option<PathBuf>,
    /// File with cloud-init's network configuration [default: DHCP for each NIC]
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub(crate) network_config: Option<PathBuf>,
    /// Label to add; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value, conflicts_with = "file")]
    pub(crate) labels: Vec<(String, String)>,
    /// Annotation to add; may be repeated
    #[arg(long = "annotation", value_name = "KEY=VALUE", value_parser = parse_key_value, conflicts_with = "file")]
    pub(crate) annotations: Vec<(String, String)>,
    /// Create the VM without starting it
    #[arg(long, conflicts_with = "file")]
    pub(crate) halted: bool,
    /// When the VM runs [default: always]
    #[arg(long, value_name = "STRATEGY", conflicts_with_all = ["file", "halted"])]
    pub(crate) run_strategy: Option<RunStrategy>,
    /// Time that the guest has to shut down before it is killed [default: 30s]
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, conflicts_with = "file")]
    pub(crate) grace: Option<Duration>,
}

#[derive(Args, Debug)]
pub(crate) struct Update {
    /// Name of the VM
    pub(crate) name: String,
    /// Instance type, which sets CPUs and memory
    #[arg(long, value_name = "NAME", conflicts_with_all = ["cpus", "memory"])]
    pub(crate) instancetype: Option<String>,
    /// Number of virtual CPUs
    #[arg(long, value_name = "COUNT")]
    pub(crate) cpus: Option<u32>,
    /// Guest memory, such as 256MiB or 8GiB
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) memory: Option<Bytes>,
    /// Image from which the disk is created; it cannot change after the VM was placed on a host
    #[arg(long, value_name = "NAME")]
    pub(crate) image: Option<String>,
    /// Size of the disk; it cannot become smaller after the VM was placed on a host
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) disk_size: Option<Bytes>,
    /// When the VM runs
    #[arg(long, value_name = "STRATEGY")]
    pub(crate) run_strategy: Option<RunStrategy>,
    /// Time that the guest has to shut down before it is killed
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse)]
    pub(crate) grace: Option<Duration>,
    #[command(flatten)]
    pub(crate) placement: PlacementArgs,
    /// Accepted while the VM waits for a host or is stopped.
    #[command(flatten)]
    pub(crate) nics: NicArgs,
    #[command(flatten)]
    pub(crate) mobility: MobilityArgs,
    /// KEY=VALUE sets a label, KEY- removes it; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE|KEY-", value_parser = parse_label_change)]
    pub(crate) labels: Vec<LabelChange>,
    /// From its next start, give the VM the CPU, machine type, devices and certificates that a new VM gets
    #[arg(long)]
    pub(crate) renew_hardware: bool,
    /// Remove all values of this kind; may be repeated
    #[arg(long, value_name = "KIND")]
    pub(crate) drop: Vec<ResetField>,
    /// If the change requires a stopped VM, stop it, change it and start it again
    #[arg(long)]
    pub(crate) restart: bool,
    /// With --restart: maximum time to wait until the VM is stopped, and until it runs again
    #[arg(long, value_name = "SPAN", value_parser = crate::duration::parse, default_value = "5m")]
    pub(crate) wait_timeout: Duration,
    /// Fail unless the VM has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
    /// Fail unless the VM is at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) expected_revision: Option<u64>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResetField {
    /// The VM's preference and its settings
    Preference,
    /// CPU and memory settings
    Tuning,
    /// Guest settings, including CDs
    Guest,
    /// All hardware options
    Hardware,
    /// The passed-through PCI devices
    Devices,
    /// All placement rules
    Rules,
    /// The rules of --on-hosts
    OnHosts,
    /// The rules of --prefer-hosts
    PreferHosts,
    /// The group of --host-group
    HostGroup,
    /// The tolerations of --tolerate
    Tolerate,
    /// The rules of --near and --apart
    Affinity,
    /// The rules of --spread
    Spread,
    /// The priority of --priority
    Priority,
    /// --max-downtime, --on-stall, --auto-converge and --compression
    Migration,
}

impl ResetField {
    /// Name of the field in the API.
    pub(crate) const fn field_name(self) -> &'static str {
        match self {
            Self::Preference => "preference",
            Self::Tuning => "tuning",
            Self::Guest => "guest",
            Self::Hardware => "guest.hardware",
            Self::Devices => "devices",
            Self::Rules => "rules",
            Self::OnHosts => "rules.hosts",
            Self::PreferHosts => "rules.host_wishes",
            Self::HostGroup => "rules.host_group",
            Self::Tolerate => "rules.tolerations",
            Self::Affinity => "rules.affinity",
            Self::Spread => "rules.spread",
            Self::Priority => "rules.priority",
            Self::Migration => "mobility.migration",
        }
    }
}

/// What the guest of a new VM must do.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Readiness {
    /// It uses a network address
    Address,
    /// It runs the guest agent
    Agent,
    /// It accepts SSH connections
    Ssh,
}

#[derive(Args, Debug)]
pub(crate) struct Move {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Host to move it to [default: the best other host]
    #[arg(long, value_name = "NAME")]
    pub(crate) host: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: JobWaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Rename {
    /// Name of the VM
    pub(crate) name: String,
    /// New name, a DNS label
    pub(crate) new_name: String,
    /// Fail unless the VM has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct VmChangeArgs {
    /// Name of the VM
    pub(crate) name: String,
    /// Fail unless the VM has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
    /// Fail unless the VM is at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) expected_revision: Option<u64>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: WaitArgs,
}

#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(crate) change: VmChangeArgs,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct VmSelection {
    /// Name of the VM
    #[arg(required_unless_present = "selector")]
    pub(crate) name: Option<String>,
    /// All VMs of the project whose labels match, such as app=web,tier!=cache
    #[arg(short = 'l', long, value_name = "SELECTOR", conflicts_with_all = ["name", "expected_uid", "expected_revision", "request_id"])]
    pub(crate) selector: Option<String>,
    /// Fail unless the VM has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
    /// Fail unless the VM is at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) expected_revision: Option<u64>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
    #[command(flatten)]
    pub(crate) waiting: WaitArgs,
}

impl VmSelection {
    /// None with a selector.
    pub(crate) fn one(&self) -> Option<VmChangeArgs> {
        Some(VmChangeArgs {
            name: self.name.clone()?,
            expected_uid: self.expected_uid.clone(),
            expected_revision: self.expected_revision,
            request_id: self.request_id.clone(),
            waiting: self.waiting,
        })
    }
}

#[derive(Args, Debug)]
pub(crate) struct StopArgs {
    #[command(flatten)]
    pub(crate) change: VmChangeArgs,
    /// Kill the guest immediately; data that it has not written to its disk is lost
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Label {
    /// Name of the VM
    pub(crate) name: String,
    /// KEY=VALUE sets a label, KEY- removes one
    #[arg(required = true, value_name = "KEY=VALUE|KEY-", value_parser = parse_label_change)]
    pub(crate) changes: Vec<LabelChange>,
    /// Fail unless the VM has this UID
    #[arg(long, value_name = "UID")]
    pub(crate) expected_uid: Option<String>,
    /// Fail unless the VM is at this revision
    #[arg(long, value_name = "REVISION")]
    pub(crate) expected_revision: Option<u64>,
    /// Request ID, a UUIDv7; requests with the same ID are executed only once
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Watch {
    /// Watch only this VM
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) list: ListArgs,
    /// Show only changes after this revision, without the current state
    #[arg(long, value_name = "REVISION")]
    pub(crate) from_revision: Option<u64>,
}
