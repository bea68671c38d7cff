//! Conversions of the tasks in shared volume groups.

use berth_model::storage::{GroupChange, GroupWork, PoolRef, Work};
use berth_model::{BootId, Bytes, Revision};

use super::{ConvertError, convert_required, parse_each, parse_field};
use crate::v1;
use crate::v1::host_group_task::Work as WireWork;
use crate::v1::host_group_turn::Change;

pub(super) fn to_wire(pool: &PoolRef, boot: &BootId, work: &GroupWork) -> v1::HostGroupTask {
    let work = match work.clone() {
        GroupWork::Turn { number, change, may_create_group } => {
            WireWork::Turn(v1::HostGroupTurn { number: number.0, may_create_group, change: change.map(change_to_wire) })
        }
        GroupWork::Unmap { up_to, are_erased: false } => WireWork::Unmap(up_to.0),
        GroupWork::Unmap { up_to, are_erased: true } => WireWork::UnmapErased(up_to.0),
        GroupWork::Erase { up_to } => WireWork::Erase(up_to.0),
    };
    v1::HostGroupTask { pool: Some(pool.into()), boot: boot.0.clone(), work: Some(work) }
}

pub(super) fn from_wire(v1::HostGroupTask { pool, boot, work }: v1::HostGroupTask) -> Result<Work, ConvertError> {
    let work = match work.ok_or_else(|| ConvertError::missing("group.work"))? {
        WireWork::Turn(v1::HostGroupTurn { number, may_create_group, change }) => GroupWork::Turn {
            number: Revision(number),
            change: change.map(change_from_wire).transpose()?,
            may_create_group,
        },
        WireWork::Unmap(turn) => GroupWork::Unmap { up_to: Revision(turn), are_erased: false },
        WireWork::UnmapErased(turn) => GroupWork::Unmap { up_to: Revision(turn), are_erased: true },
        WireWork::Erase(turn) => GroupWork::Erase { up_to: Revision(turn) },
    };
    Ok(Work::Group { pool: convert_required(pool, "group.pool")?, boot: BootId(boot), work })
}

fn change_to_wire(change: GroupChange) -> Change {
    match change {
        GroupChange::AddLun(device) => Change::AddLun(device),
        GroupChange::Create { job, tree, name, layer, size } => Change::Create(v1::HostGroupCreate {
            job: job.to_string(),
            tree: tree.to_string(),
            name: name.to_string(),
            layer: layer.map(|layer| layer.0),
            size_bytes: size.0,
        }),
        GroupChange::Grow { tree, size } => {
            Change::Grow(v1::HostGroupGrow { tree: tree.to_string(), size_bytes: size.0 })
        }
        GroupChange::Retire { tree, names, before } => Change::Retire(v1::HostGroupRetire {
            tree: tree.to_string(),
            names: names.iter().map(ToString::to_string).collect(),
            before: before.0,
        }),
        GroupChange::Remove(up_to) => Change::Remove(up_to.0),
    }
}

fn change_from_wire(change: Change) -> Result<GroupChange, ConvertError> {
    Ok(match change {
        Change::AddLun(device) => GroupChange::AddLun(device),
        Change::Create(v1::HostGroupCreate { job, tree, name, layer, size_bytes }) => GroupChange::Create {
            job: parse_field(&job, "create.job")?,
            tree: parse_field(&tree, "create.tree")?,
            name: parse_field(&name, "create.name")?,
            layer: layer.map(Revision),
            size: Bytes(size_bytes),
        },
        Change::Grow(v1::HostGroupGrow { tree, size_bytes }) => {
            GroupChange::Grow { tree: parse_field(&tree, "grow.tree")?, size: Bytes(size_bytes) }
        }
        Change::Retire(v1::HostGroupRetire { tree, names, before }) => GroupChange::Retire {
            tree: parse_field(&tree, "retire.tree")?,
            names: parse_each(&names, "retire.names")?,
            before: Revision(before),
        },
        Change::Remove(up_to) => GroupChange::Remove(Revision(up_to)),
    })
}
