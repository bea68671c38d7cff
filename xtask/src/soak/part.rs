//! The parts of `./x soak`: what each tests, and how long it takes.

use clap::ValueEnum;

use crate::changes::Changes;

/// The code that runs phases or provides their files, by the start of its paths.
const RUN_PHASES: [&str; 6] =
    ["xtask/src/soak", "xtask/src/build", "xtask/src/kubectl", "xtask/src/lab", "xtask/src/provider", "xtask/src/web"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// Run each of the suites that take turns in ./x test. Needs root
    Turns,
    /// Test the replicated log: power cuts, kills, corrupted files, simulated and real faults
    Raft,
    /// Simulate clusters with random faults
    Sim,
    /// Run the property tests with a hundred times as many cases, from other seeds
    Properties,
    /// Fuzz every decoder of untrusted input with libFuzzer
    Fuzz,
    /// Start and stop a VM 200 times on real libvirt and QEMU, and check for leaks. Needs root
    Life,
    /// Run slow guest tests: Debian with user data, the maximum of devices, device passthrough on an emulated host. Needs root
    Guests,
    /// Fill a pool, kill processes at each step of each job, and use LVM, LUNs and NFS on emulated hosts. Needs root
    Storage,
    /// Restore the backups of a destroyed cluster and of a lost host, and kill retention. Needs root, and `weed` of SeaweedFS
    Backups,
    /// Send 1 GiB between guests on two hosts, announce addresses to BIRD, and test networks on Debian's kernel, with VLANs and WireGuard. Needs root
    Network,
    /// Migrate guests twenty times and a busy one, and kill each process and cut the link at each step of a migration. Needs root
    Migration,
    /// Freeze hosts, cut them from controllers and pools, and fence them by emulated BMCs, while a guest writes. Needs root
    Failover,
    /// Use commands at random while schedules, rollouts and failovers run, and check the records of all guests. Needs root
    Site,
    /// Install with cargo from git, and as Debian packages on emulated servers with systemd, as the manual says. Needs root
    Install,
    /// Use every feature that touches libvirt on emulated Debian 12 and 13 with KVM and AppArmor, from the packages. Needs root
    Server,
    /// Set up Ceph on three emulated servers as the manual says, and switch off the one with a protected VM. Needs root
    Ceph,
    /// Install the system image on emulated machines and update it, with power cuts; install from the offline bundle. Needs root
    Appliance,
    /// Store the usage history of 250 VMs for 30 days, and measure memory, disk space and CPU time
    Usage,
    /// Upgrade from each release, and run its tests with a mix of its programs and the current ones. Needs root
    Release,
    /// Use the Kubernetes API with real clients in Python, Go, JavaScript and Rust, and with the virtctl in $VIRTCTL. Needs root
    Kube,
    /// Create, scale, repair and delete a guest cluster with a real Kubernetes. Needs root and micromamba
    GuestCluster,
    /// Use a real guest through the web console in Chromium, from the upload of its image to its deletion. Needs root
    Web,
}

impl Part {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("every part has a name").get_name().to_owned()
    }

    /// Duration on two CPUs, until a pass has measured it.
    pub(super) fn estimated_minutes(self) -> u64 {
        match self {
            Self::Usage => 3,
            Self::Backups | Self::Web => 5,
            Self::Guests | Self::Life | Self::Network => 10,
            Self::Failover | Self::Migration | Self::Turns => 20,
            Self::Kube => 25,
            Self::Storage => 40,
            Self::Site => 35,
            Self::GuestCluster | Self::Install | Self::Release => 45,
            Self::Properties | Self::Raft => 60,
            Self::Ceph => 90,
            Self::Appliance | Self::Fuzz => 240,
            Self::Server | Self::Sim => 360,
        }
    }

    /// Whether these changes can give it another result.
    pub(super) fn is_affected_by(self, changes: &Changes) -> bool {
        let has = |packages: &[&str]| packages.iter().any(|package| changes.packages.contains(*package));
        // A change of the programs affects this package too.
        let affects_labs = has(&["berth-integration"]);
        let affects_own_code = match self {
            Self::Properties => changes.packages.iter().any(|package| package != "xtask"),
            Self::Sim => has(&["berth-sim"]),
            Self::Fuzz => has(&["berth-fuzz"]),
            Self::Usage => has(&["berth-usage"]),
            Self::Turns => affects_labs || has(&["berth-lab", "berth-libvirt", "berth-raftsim"]),
            Self::Raft => affects_labs || has(&["berth-durability", "berth-raft", "berth-raftsim"]),
            Self::Storage => affects_labs || has(&["berth-hostd"]),
            Self::Network => affects_labs || has(&["berth-hostnet"]),
            Self::Failover => affects_labs || has(&["berth-bmc"]),
            Self::Appliance => affects_labs || has(&["berth-appliance"]),
            Self::Kube => affects_labs || changes.touch(&["tests/kube-clients/"]),
            Self::GuestCluster => {
                affects_labs || has(&["berth-controller"]) || changes.touch(&["tests/guest-cluster/"])
            }
            Self::Web => affects_labs || changes.touch(&["web/"]),
            Self::Life
            | Self::Guests
            | Self::Backups
            | Self::Site
            | Self::Migration
            | Self::Install
            | Self::Server
            | Self::Ceph
            | Self::Release => affects_labs,
        };
        affects_own_code || changes.touch(&RUN_PHASES)
    }
}
