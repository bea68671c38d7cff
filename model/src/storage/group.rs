//! Volume groups of LVM on LUNs that several hosts reach (decision 48).

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use crate::{BootId, Bytes, HostUid, Revision, Uid};

/// Who may change the metadata of a group, and what is to be changed (invariant: A volume group has one writer).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeGroup {
    /// The oldest first. Each stays until a host has made it.
    pub changes: Vec<GroupChange>,
    pub turn: Option<Turn>,
    /// After a restore of the controllers: whether a host may be in a turn that their original gave it.
    pub may_have_unknown_turn: bool,
    /// The hosts that may have mapped its volumes.
    pub users: BTreeSet<HostUid>,
    /// The last turn that has retired volumes, until those are erased.
    pub retired_in: Option<Revision>,
    /// Why a change or the erasure has last failed; empty once that or the last change has succeeded.
    pub failure: String,
}

/// The right of one host to make one change. It does not expire.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Turn {
    pub number: Revision,
    pub host: HostUid,
    pub boot: BootId,
    pub change: GroupChange,
}

/// Each can be repeated. A disk without snapshots counts as a tree with its own ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupChange {
    /// Also creates the group, or takes the new size of a LUN that it has.
    AddLun(String),
    /// The volumes for a target of a job, which waits for them.
    Create {
        job: Uid,
        tree: Uid,
        name: Uid,
        /// The revision of a job that adds a layer.
        layer: Option<Revision>,
        size: Bytes,
    },
    /// Gives all layers room for a disk of this size, because a merge may write into any.
    Grow { tree: Uid, size: Bytes },
    /// Keeps hosts from mapping the volumes of removed names, and the unlisted layers of jobs before this revision.
    Retire { tree: Uid, names: Vec<Uid>, before: Revision },
    /// Frees the volumes that were retired up to this turn.
    Remove(Revision),
}

/// What a host does for a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupWork {
    /// Without a change, it only waits for the end of all earlier turns, and refuses them from then on.
    Turn {
        number: Revision,
        change: Option<GroupChange>,
        may_create_group: bool,
    },
    /// Gives up the volumes that were retired up to this turn. Once they are erased, it also refuses to erase them again.
    Unmap {
        up_to: Revision,
        are_erased: bool,
    },
    Erase {
        up_to: Revision,
    },
}

impl VolumeGroup {
    /// The volume with the slots of keepers.
    pub const WITNESS: &str = "witness";
    /// The answer to a turn that is repeated, or is of an earlier boot. Its change gets another turn.
    pub const TURN_IS_OVER: &str = "the turn is over";
    /// Begins the answer if a LUN has not become part of the group.
    pub const LUN_REFUSED: &str = "if its data may be lost, clear it with 'wipefs --all'";
    /// The state of a new pool on a host that reaches its LUNs.
    pub const NOT_CREATED: &str = "it is being prepared: its volume group does not exist yet";

    /// Whether erased volumes still wait for their removal.
    pub fn has_removal(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, GroupChange::Remove(_)))
    }

    /// Without a hyphen, which the device mapper would double.
    pub fn name(pool: Uid) -> String {
        format!("berth_{pool}")
    }

    /// Whether this is the directory of a group in `/dev`, or a volume in it.
    pub fn has_path(path: &Path) -> bool {
        let rest = path.to_str().and_then(|path| path.strip_prefix("/dev/berth_"));
        // The group of a thin pool can have any name, but its volumes have a hyphen.
        rest.is_some_and(|rest| !rest.contains('-'))
    }

    /// The size of a volume that holds a full qcow2 file with its tables and bitmaps, and what crashes have leaked.
    pub const fn room_for(disk: Bytes) -> Bytes {
        Bytes(disk.0.saturating_add(disk.0 / 100).saturating_add(Bytes::mib(16).0))
    }
}

impl GroupChange {
    pub const fn job(&self) -> Option<Uid> {
        if let Self::Create { job, .. } = self { Some(*job) } else { None }
    }
}

impl fmt::Display for GroupChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddLun(device) => write!(f, "add the LUN {device}"),
            Self::Create { name, .. } => write!(f, "create the volumes of disk {name}"),
            Self::Grow { tree, size } => write!(f, "grow disk {tree} to {size}"),
            Self::Retire { tree, .. } => write!(f, "retire volumes of disk {tree}"),
            Self::Remove(_) => f.write_str("remove erased volumes"),
        }
    }
}
