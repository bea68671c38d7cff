//! The one table that says which operation may disturb which (decision 36).

/// What somebody does with a VM, a volume or a host. From strong to weak.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Operation {
    /// The fence of a silent host.
    Failover,
    /// The next run of a guest that has ended without a request.
    Recovery,
    /// A start or restart on request.
    Start,
    /// Pause, resume or reset.
    Control,
    /// Of size, name, NICs or hardware.
    Change,
    /// A disk is attached, detached or grown.
    DiskChange,
    Deletion,
    /// One that a person has asked for.
    Backup,
    /// Any other job: a snapshot, copy, move, restore or import.
    Job,
    /// A migration in the queue.
    MigrationRequest,
    /// A migration that has a target.
    Migration,
    Drain,
    /// The update of a drained host.
    Rollout,
    /// Also the verification of such a backup, and a merge of layers.
    ScheduledBackup,
    /// A migration in the queue that only improves the placement, or renews QEMU.
    Rebalancing,
}

/// What happens to an operation that meets an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Allow,
    /// It begins by itself when the earlier one has ended.
    Wait,
    Refuse,
    /// The earlier one is ended for it.
    TakeOver,
}

impl Operation {
    pub const ALL: [Self; 15] = [
        Self::Failover,
        Self::Recovery,
        Self::Start,
        Self::Control,
        Self::Change,
        Self::DiskChange,
        Self::Deletion,
        Self::Backup,
        Self::Job,
        Self::MigrationRequest,
        Self::Migration,
        Self::Drain,
        Self::Rollout,
        Self::ScheduledBackup,
        Self::Rebalancing,
    ];

    /// As in the manual.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Recovery => "recovery",
            Self::Start => "start",
            Self::Control => "pause or reset",
            Self::Change => "change",
            Self::DiskChange => "change of disks",
            Self::Deletion => "deletion",
            Self::Backup => "backup",
            Self::Job => "job",
            Self::MigrationRequest => "queued migration",
            Self::Migration => "migration",
            Self::Drain => "drain",
            Self::Rollout => "rollout",
            Self::ScheduledBackup => "scheduled backup",
            Self::Rebalancing => "rebalancing",
        }
    }

    /// Whether it takes time. The others are one command, and so never hold a claim.
    pub const fn lasts(self) -> bool {
        !matches!(self, Self::Control | Self::Change | Self::DiskChange)
    }
}

/// No arm has a wildcard, so a new operation does not compile without its row and its column.
///
/// `apply` rejects commands by it, so a verdict about the claims of jobs and migrations is a stored format.
#[deny(clippy::wildcard_enum_match_arm)]
pub const fn decide(held: Operation, wanted: Operation) -> Verdict {
    use Operation::{
        Backup, Change, Control, Deletion, DiskChange, Drain, Failover, Job, Migration, MigrationRequest, Rebalancing,
        Recovery, Rollout, ScheduledBackup, Start,
    };
    use Verdict::{Allow, Refuse, TakeOver, Wait};
    match held {
        Control | Change | DiskChange => Allow,
        Failover => match wanted {
            Recovery | Start | Migration | Drain | Rollout | ScheduledBackup | Rebalancing => Wait,
            Failover | Control | Change | DiskChange | Deletion | Backup | Job | MigrationRequest => Allow,
        },
        Recovery | Start => match wanted {
            Failover | Deletion => TakeOver,
            ScheduledBackup | Rebalancing => Wait,
            Recovery | Start | Control | Change | DiskChange | Backup | Job | MigrationRequest | Migration | Drain
            | Rollout => Allow,
        },
        Deletion => match wanted {
            Drain | Rollout => Wait,
            Recovery | Start | Control | Change | DiskChange | Backup | Job | MigrationRequest | Migration
            | ScheduledBackup | Rebalancing => Refuse,
            Failover | Deletion => Allow,
        },
        Backup => match wanted {
            Failover | Recovery => TakeOver,
            Start | Migration | Drain | Rollout | ScheduledBackup | Rebalancing => Wait,
            DiskChange | Deletion | Backup | Job => Refuse,
            Control | Change | MigrationRequest => Allow,
        },
        Job => match wanted {
            Failover => TakeOver,
            Recovery | Start | Migration | Drain | Rollout | ScheduledBackup | Rebalancing => Wait,
            DiskChange | Deletion | Backup | Job => Refuse,
            Control | Change | MigrationRequest => Allow,
        },
        MigrationRequest => match wanted {
            Failover | Start | Deletion => TakeOver,
            Drain | Rollout | ScheduledBackup => Wait,
            MigrationRequest | Rebalancing => Refuse,
            Recovery | Control | Change | DiskChange | Backup | Job | Migration => Allow,
        },
        Migration => match wanted {
            Failover | Recovery | Start | Deletion => TakeOver,
            Drain | Rollout | ScheduledBackup => Wait,
            Control | Change | DiskChange | Backup | Job | MigrationRequest | Rebalancing => Refuse,
            Migration => Allow,
        },
        Drain => match wanted {
            Start | Rollout | ScheduledBackup | Rebalancing => Wait,
            Failover | Recovery | Control | Change | DiskChange | Deletion | Backup | Job | MigrationRequest
            | Migration | Drain => Allow,
        },
        Rollout => match wanted {
            Start | ScheduledBackup | Rebalancing => Wait,
            Backup | Job => Refuse,
            Failover | Recovery | Control | Change | DiskChange | Deletion | MigrationRequest | Migration | Drain
            | Rollout => Allow,
        },
        ScheduledBackup => match wanted {
            Failover | Recovery | Start | DiskChange | Deletion | Backup | Job | Migration | Drain | Rollout => {
                TakeOver
            }
            ScheduledBackup | Rebalancing => Wait,
            Control | Change | MigrationRequest => Allow,
        },
        Rebalancing => match wanted {
            Failover | Start | Deletion | MigrationRequest | Drain | Rollout => TakeOver,
            Rebalancing => Refuse,
            Recovery | Control | Change | DiskChange | Backup | Job | Migration | ScheduledBackup => Allow,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::{Operation, Verdict, decide};

    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/claims.md");
    const HEADER: &str = "| while there is | these take over | these wait | these are refused |\n|---|---|---|---|\n";

    #[test]
    fn manual_has_this_table() {
        let mut table = HEADER.to_owned();
        for held in Operation::ALL.into_iter().filter(|held| held.lasts()) {
            let [taking, waiting, refused] = [Verdict::TakeOver, Verdict::Wait, Verdict::Refuse].map(|verdict| {
                let wanted = Operation::ALL.into_iter().filter(|wanted| decide(held, *wanted) == verdict);
                wanted.map(Operation::name).collect::<Vec<_>>().join(", ")
            });
            writeln!(table, "| {} | {taking} | {waiting} | {refused} |", held.name()).unwrap();
        }
        let page = std::fs::read_to_string(PAGE).unwrap();
        let (before, rest) = page.split_once(HEADER).unwrap();
        let expected =
            format!("{before}{}\n\n{}", table.replace("|  |", "| |").trim_end(), rest.split_once("\n\n").unwrap().1);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(PAGE, &expected).unwrap();
        } else {
            assert_eq!(page, expected, "UPDATE_GOLDEN=1 writes the table");
        }
    }

    #[test]
    fn nothing_takes_over_from_a_stronger_operation_but_a_deletion() {
        for (held, wanted) in Operation::ALL.into_iter().flat_map(|held| Operation::ALL.map(|wanted| (held, wanted))) {
            let takes_over = decide(held, wanted) == Verdict::TakeOver && wanted != Operation::Deletion;
            assert!(!takes_over || wanted < held, "{wanted:?} ends {held:?}");
        }
    }

    #[test]
    fn scheduled_backup_holds_up_nothing_stronger() {
        for wanted in Operation::ALL.into_iter().filter(|wanted| *wanted < Operation::ScheduledBackup) {
            assert!(
                matches!(decide(Operation::ScheduledBackup, wanted), Verdict::Allow | Verdict::TakeOver),
                "{wanted:?}"
            );
        }
    }
}
