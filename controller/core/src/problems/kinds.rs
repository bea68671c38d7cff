//! The table of all kinds of problems. Their names are part of the API.

use std::fmt::Display;

use berth_model::Millis;
use berth_model::problem::{Problem, Severity};

const MAX_CAUSE_CHARACTERS: usize = 400;

struct Row {
    name: &'static str,
    severity: Severity,
    object_kind: &'static str,
    /// How long it must last before a message is sent.
    minutes: u64,
    page: &'static str,
    title: &'static str,
    remedy: &'static str,
}

macro_rules! kinds {
    ($($kind:ident: $severity:ident, $object:literal, $minutes:literal, $page:literal, $title:literal, $remedy:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Kind { $($kind),* }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind),*];
            const ROWS: &[Row] = &[$(Row {
                name: stringify!($kind), severity: Severity::$severity, object_kind: $object, minutes: $minutes, page: $page,
                title: $title, remedy: $remedy,
            }),*];
        }
    };
}

kinds! {
    NoLeader: Critical, "cluster", 1, "runbooks/BerthNoLeader", "the cluster has no leader",
        "Start a majority of the controllers, and check the network between them.";
    ControllerDown: Warning, "controller", 2, "runbooks/BerthControllerDown", "controller {} does not take part",
        "Start it, or replace it.";
    LogBehind: Warning, "controller", 10, "runbooks/BerthLogBehind", "controller {} lags behind",
        "Check its disk and its network.";
    SlowDisk: Warning, "controller", 5, "runbooks/BerthSlowDisk", "the disk of controller {} is too slow",
        "Give it a disk that syncs faster, and that nothing else keeps busy.";
    LogNearlyFull: Warning, "controller", 5, "runbooks/BerthLogFull", "the store of controller {} is nearly full",
        "Find the client that makes many or large changes in the audit log.";
    LogFull: Critical, "controller", 1, "runbooks/BerthLogFull", "the store of controller {} is full",
        "Free space on its disk, or stop the client that makes many changes.";
    ClockWrong: Warning, "cluster", 10, "runbooks/BerthClockWrong", "a clock is wrong",
        "Check the time service of the machine.";
    CertificateExpires: Warning, "controller", 0, "runbooks/BerthCredentialExpires", "a certificate of controller {} expires",
        "Renew or replace it.";
    AuthorityExpires: Warning, "cluster", 0, "runbooks/BerthCredentialExpires", "the certificate authority expires",
        "Replace the authority.";
    TokenExpires: Warning, "token", 0, "runbooks/BerthCredentialExpires", "API token {} expires",
        "Give its program a new token, then delete this one.";
    RestoreIncomplete: Warning, "cluster", 10, "operations/backup", "the restore of the cluster is not complete",
        "Take over its pools, and confirm the hosts that are dead.";
    ShutDown: Warning, "cluster", 30, "operations/outages", "the cluster keeps its guests down",
        "End the shutdown when the site is ready.";
    ClusterAdvice: Info, "cluster", 60, "operations/controllers", "the cluster could be set up better",
        "Plan the change; nothing is down.";
    HostLost: Critical, "host", 0, "runbooks/BerthHostLost", "host {} is lost",
        "Repair the machine or its network. Confirm it dead only if it is certainly off.";
    HostAway: Warning, "host", 30, "runbooks/BerthHostLost", "host {} has not returned",
        "Start it, or remove it from the cluster.";
    HostHasOtherMachine: Warning, "host", 5, "runbooks/BerthHostHasOtherMachine", "another machine claims to be host {}",
        "Switch the copy off, or accept the new machine.";
    HostOverbooked: Warning, "host", 10, "runbooks/BerthHostOverbooked", "host {} is overbooked",
        "Give it its CPUs, memory or devices back, or move VMs away.";
    Orphans: Warning, "host", 15, "runbooks/BerthOrphans", "host {} runs orphans",
        "Adopt or remove them.";
    LibvirtSilent: Critical, "host", 2, "runbooks/BerthLibvirtSilent", "libvirt on host {} does not answer",
        "Check its pools, then restart libvirt; guests go on.";
    HostMemoryLow: Critical, "host", 5, "runbooks/BerthHostMemoryLow", "host {} runs out of memory",
        "Move VMs away, or end what else uses its memory.";
    HostImpaired: Warning, "host", 5, "operations/troubleshooting", "host {} is impaired",
        "Mend what the cause names on that host.";
    KeeperUnable: Warning, "host", 5, "runbooks/BerthKeeperUnable", "host {} cannot guard its VMs",
        "Check its watchdog and its pools.";
    BmcFails: Warning, "host", 15, "runbooks/BerthBmcFails", "the BMC of host {} fails",
        "Check the address, the password and the certificate of the BMC.";
    DrainExpired: Warning, "host", 5, "runbooks/BerthDrainExpired", "the drain of host {} has expired",
        "Move or stop what is left there, or drain it again.";
    FailoverSuspended: Warning, "cluster", 240, "runbooks/BerthFailoverSuspended", "failover is suspended",
        "Resume it when the work is done.";
    BgpSessionDown: Warning, "peer", 5, "runbooks/BerthBgpSessionDown", "a session with BGP peer {} is down",
        "Compare its settings with those of the router.";
    PoolNearlyFull: Warning, "pool", 5, "runbooks/BerthPoolNearlyFull", "pool {} is nearly full",
        "Free or add space; guests are paused when it is full.";
    PoolUnavailable: Warning, "pool", 5, "operations/pools", "a host cannot use pool {}",
        "Check the storage, and the host's way to it.";
    PoolUnhealthy: Critical, "pool", 2, "runbooks/BerthPoolUnhealthy", "Ceph of pool {} fails",
        "Mend what Ceph reports.";
    PoolIncomplete: Warning, "pool", 60, "runbooks/BerthPoolIncomplete", "pool {} lacks images that its disks need",
        "Check its free space, and that a living host has these images.";
    BackupOverdue: Warning, "pool", 60, "runbooks/BerthBackupOverdue", "a schedule of pool {} is overdue",
        "Look at the failed jobs, and at what the VMs wait for.";
    CephFails: Critical, "ceph", 5, "runbooks/BerthCephFails", "Ceph fails",
        "Bring its hosts back, and mend what it reports.";
    CephDaemonDown: Warning, "host", 15, "runbooks/BerthCephDaemonDown", "a daemon of Ceph on host {} is down",
        "Start it, or replace its disk.";
    CephWarns: Warning, "ceph", 30, "runbooks/BerthCephFails", "Ceph is not healthy",
        "Mend what it reports, unless it is recovering.";
    CephNearlyFull: Warning, "ceph", 15, "runbooks/BerthCephNearlyFull", "Ceph is nearly full",
        "Add disks, or delete volumes.";
    AuditLogNearlyFull: Warning, "cluster", 60, "operations/accounts", "the audit log is nearly full",
        "Export it, and find the account that makes so many changes.";
    UpdateAvailable: Info, "cluster", 60, "runbooks/BerthUpdateAvailable", "an update is available",
        "Start a rollout.";
    UpdateStuck: Warning, "cluster", 5, "runbooks/BerthUpdateStuck", "the rollout does not go on",
        "Mend or skip the machine, and resume the rollout.";
    UpdateSourceFails: Warning, "cluster", 180, "runbooks/BerthUpdateSourceFails", "the source of updates fails",
        "Check its address, its proxy and its key.";
    VmsOnOldQemu: Info, "cluster", 360, "runbooks/BerthVmsOnOldQemu", "VMs run on an old QEMU",
        "Migrate or restart them.";
    ReceiverFails: Warning, "receiver", 10, "operations/problems", "receiver {} gets no messages",
        "Check its server and its settings, then send a test message.";
    VmWaits: Warning, "vm", 5, "runbooks/BerthVmWaits", "VM {} finds no host",
        "Add capacity, or loosen its rules.";
    VmFailing: Warning, "vm", 10, "runbooks/BerthVmsFailing", "VM {} fails",
        "Mend what the cause names; its host keeps trying.";
    VmPaused: Critical, "vm", 1, "operations/pools", "VM {} was paused by an error",
        "Check the space and the health of its pools.";
    VmDoesNotStart: Warning, "vm", 10, "runbooks/BerthVmDoesNotStart", "VM {} does not start",
        "Look at its events, and at its host.";
    VmWouldNotComeBack: Warning, "vm", 10, "runbooks/BerthVmsWouldNotComeBack", "VM {} would not fail over",
        "Remove the obstacle, or its protection.";
    MigrationsFail: Warning, "vm", 1, "runbooks/BerthMigrationsFail", "migrations of VM {} fail",
        "Check the network between the hosts, and the limits of its migrations.";
    MigrationHangs: Critical, "vm", 1, "runbooks/BerthMigrationHangs", "VM {} does not continue after its migration",
        "Bring its target back, or confirm that host dead.";
    BackupFailed: Warning, "vm", 0, "runbooks/BerthBackupOverdue", "the backup of VM {} has failed",
        "Mend what the cause names. The next good backup ends this problem.";
    PoolCopyBehind: Warning, "pool", 30, "operations/second-site", "pool {} does not follow its source",
        "Mend what the cause names, or give the copy more bandwidth.";
    PoolWaiting: Warning, "pool", 5, "operations/shared-lvm", "pool {} cannot create, grow or free disks",
        "Mend what the cause names. Running VMs, starts and failover do not wait.";
    PoolKeepsVersions: Info, "pool", 0, "operations/vm-backups", "deleting backups frees no space in pool {}",
        "Let its keys list and delete versions, or give the bucket a rule that ends old versions.";
    BackupDamaged: Warning, "backup", 5, "runbooks/BerthBackupDamaged", "backup {} is damaged",
        "Check its pool, make a new backup, and delete this one.";
    JobsFailed: Info, "project", 0, "operations/volumes", "jobs of project {} have failed in the last day",
        "Look at the jobs.";
    QuotaNearlyUsed: Info, "project", 60, "operations/projects", "project {} is near its quota",
        "Raise the quota, or delete what is not needed.";
    GuestClusterDegraded: Warning, "guestcluster", 15, "runbooks/BerthGuestClusterDegraded", "guest cluster {} is not healthy",
        "Look at its nodes and add-ons.";
    GuestClusterWaits: Warning, "guestcluster", 30, "runbooks/BerthGuestClusterWaits", "a change of guest cluster {} does not end",
        "Look at what its nodes wait for.";
    GuestBackupFails: Warning, "guestcluster", 30, "operations/guest-clusters", "guest cluster {} is not backed up",
        "Check its backup pool and its control plane.";
    GuestCertificateExpires: Warning, "guestcluster", 0, "runbooks/BerthCredentialExpires", "a certificate of guest cluster {} expires",
        "Find out why its node was not replaced.";
}

impl Kind {
    const fn row(self) -> &'static Row {
        &Self::ROWS[self as usize]
    }

    pub const fn name(self) -> &'static str {
        self.row().name
    }

    pub const fn severity(self) -> Severity {
        self.row().severity
    }

    pub(super) fn delay_of(problem: &Problem) -> Millis {
        Millis::seconds(Self::ROWS.iter().find(|row| row.name == problem.kind).map_or(0, |row| row.minutes * 60))
    }

    pub fn of(self, object: impl Display, cause: impl Display) -> Problem {
        self.of_part(object, "", cause)
    }

    /// For an object that can have several problems of this kind.
    pub fn of_part(self, object: impl Display, part: &str, cause: impl Display) -> Problem {
        let (row, object) = (self.row(), object.to_string());
        Problem {
            key: format!("{}:{object}:{part}", row.name).trim_end_matches(':').into(),
            kind: row.name.into(),
            severity: row.severity,
            object_kind: row.object_kind.into(),
            title: row.title.replace("{}", &object),
            object,
            cause: cause.to_string().chars().take(MAX_CAUSE_CHARACTERS).collect(),
            remedy: row.remedy.into(),
            runbook: format!("docs/{}.md", row.page),
        }
    }
}
