//! Conversions of calls about the contents of backup pools.

use berth_model::session::UserData;
use berth_model::storage::{
    BackupAccess, BackupAction, BackupAnswer, BackupCall, BackupDescription, BackupId, EtcdAction, FoundBackup,
    PoolAccess, PoolCopyTask, Retention, StatePart,
};
use berth_model::{Bytes, Millis, TimeZone, Timestamp, Uid};

use super::host_storage::{parse_optional, to_text};
use super::{ConvertError, convert_each, convert_optional, convert_required, each_to_wire, parse_field};
use crate::v1;
use crate::v1::host_backup_call::Action;
use crate::v1::host_etcd_call::Action as WireEtcdAction;

impl From<Retention> for v1::BackupRetention {
    fn from(Retention { last, daily, weekly, monthly, yearly }: Retention) -> Self {
        Self { last, daily, weekly, monthly, yearly: (yearly > 0).then_some(yearly) }
    }
}

impl From<v1::BackupRetention> for Retention {
    fn from(v1::BackupRetention { last, daily, weekly, monthly, yearly }: v1::BackupRetention) -> Self {
        Self { last, daily, weekly, monthly, yearly: yearly.unwrap_or_default() }
    }
}

impl From<&BackupAccess> for v1::HostBackupAccess {
    fn from(BackupAccess { access, key, era }: &BackupAccess) -> Self {
        Self { access: access.name().into(), key: key.clone().map(|key| key.0), era: *era }
    }
}

impl TryFrom<v1::HostBackupAccess> for BackupAccess {
    type Error = ConvertError;

    fn try_from(v1::HostBackupAccess { access, key, era }: v1::HostBackupAccess) -> Result<Self, ConvertError> {
        let access = PoolAccess::from_name(&access).ok_or_else(|| ConvertError::new("access", "is unknown"))?;
        Ok(Self { access, key: key.map(UserData), era })
    }
}

impl From<&BackupId> for v1::HostBackupId {
    fn from(BackupId { series, backup }: &BackupId) -> Self {
        Self { series: series.to_string(), backup: backup.to_string() }
    }
}

impl TryFrom<v1::HostBackupId> for BackupId {
    type Error = ConvertError;

    fn try_from(v1::HostBackupId { series, backup }: v1::HostBackupId) -> Result<Self, ConvertError> {
        Ok(Self { series: parse_field(&series, "series")?, backup: parse_field(&backup, "backup")? })
    }
}

impl From<&BackupDescription> for v1::HostBackupDescription {
    fn from(description: &BackupDescription) -> Self {
        let BackupDescription { project, name, created_at, disks, record, seed } = description.clone();
        let disks = disks.into_iter().map(|(label, id)| v1::HostDescribedDisk { label, id: Some((&id).into()) });
        Self {
            project: project.to_string(),
            name: name.to_string(),
            created_at_ms: created_at.as_millis(),
            disks: disks.collect(),
            record,
            seed: seed.map(|seed| seed.0),
        }
    }
}

impl TryFrom<v1::HostBackupDescription> for BackupDescription {
    type Error = ConvertError;

    fn try_from(wire: v1::HostBackupDescription) -> Result<Self, ConvertError> {
        let v1::HostBackupDescription { project, name, created_at_ms, disks, record, seed } = wire;
        let disks = disks.into_iter().map(|disk| Ok((disk.label, convert_required(disk.id, "disks.id")?)));
        Ok(Self {
            project: parse_field(&project, "project")?,
            name: parse_field(&name, "name")?,
            created_at: Timestamp::from_millis(created_at_ms),
            disks: disks.collect::<Result<_, ConvertError>>()?,
            record,
            seed: seed.map(UserData),
        })
    }
}

impl From<&BackupCall> for v1::HostBackupCall {
    fn from(BackupCall { pool, secret, access, action }: &BackupCall) -> Self {
        let action = match action {
            BackupAction::List { after } => Action::List(v1::HostBackupList { after: to_text(*after) }),
            BackupAction::Read { disks, with_seed } => {
                Action::Read(v1::HostBackupRead { disks: each_to_wire(disks), with_seed: *with_seed })
            }
            BackupAction::Measure(disks) => {
                Action::Measure(v1::HostBackupRead { disks: each_to_wire(disks), with_seed: false })
            }
            BackupAction::Describe(description) => Action::Describe(description.into()),
            BackupAction::Etcd(cluster, action) => Action::Etcd(etcd_call_to_wire(*cluster, action)),
            BackupAction::SaveState(StatePart { series, saved_at, index, data, retention, time_zone }) => {
                Action::SaveState(v1::HostStatePart {
                    series: series.clone(),
                    saved_at_ms: saved_at.as_millis(),
                    index: *index,
                    data: data.0.clone(),
                    retention: retention.map(Into::into),
                    time_zone: time_zone.name.clone(),
                })
            }
        };
        let secret = secret.clone().map(|secret| secret.0);
        Self { pool: Some(pool.into()), secret, access: Some(access.into()), action: Some(action) }
    }
}

impl TryFrom<v1::HostBackupCall> for BackupCall {
    type Error = ConvertError;

    fn try_from(v1::HostBackupCall { pool, secret, access, action }: v1::HostBackupCall) -> Result<Self, ConvertError> {
        let action = match action.ok_or_else(|| ConvertError::missing("action"))? {
            Action::List(v1::HostBackupList { after }) => BackupAction::List { after: parse_optional(after, "after")? },
            Action::Read(v1::HostBackupRead { disks, with_seed }) => {
                BackupAction::Read { disks: convert_each(disks, "disks")?, with_seed }
            }
            Action::Describe(description) => BackupAction::Describe(description.try_into()?),
            Action::Measure(read) => BackupAction::Measure(convert_each(read.disks, "disks")?),
            Action::Etcd(call) => etcd_call_from_wire(call)?,
            Action::SaveState(v1::HostStatePart { series, saved_at_ms, index, data, retention, time_zone }) => {
                BackupAction::SaveState(StatePart {
                    series,
                    saved_at: Timestamp::from_millis(saved_at_ms),
                    index,
                    data: UserData(data),
                    retention: retention.map(Into::into),
                    time_zone: TimeZone { name: time_zone },
                })
            }
        };
        Ok(Self {
            pool: convert_required(pool, "pool")?,
            secret: secret.map(UserData),
            access: convert_required(access, "access")?,
            action,
        })
    }
}

fn etcd_call_to_wire(cluster: Uid, action: &EtcdAction) -> v1::HostEtcdCall {
    let (saved_at_ms, part, action) = match action {
        EtcdAction::List => (0, None, WireEtcdAction::List(v1::HostNoDetails {})),
        EtcdAction::Write { saved_at, part, data } => {
            (saved_at.as_millis(), *part, WireEtcdAction::Write(data.0.clone()))
        }
        EtcdAction::Read { saved_at, part } => (saved_at.as_millis(), None, WireEtcdAction::Read(*part)),
        EtcdAction::Prune { before, kept } => {
            let times_ms = kept.iter().map(|time| time.as_millis()).collect();
            (before.as_millis(), None, WireEtcdAction::Prune(v1::HostTimes { times_ms }))
        }
    };
    v1::HostEtcdCall { cluster: cluster.to_string(), saved_at_ms, part, action: Some(action) }
}

fn etcd_call_from_wire(call: v1::HostEtcdCall) -> Result<BackupAction, ConvertError> {
    let v1::HostEtcdCall { cluster, saved_at_ms, part, action } = call;
    let saved_at = Timestamp::from_millis(saved_at_ms);
    let action = match action.ok_or_else(|| ConvertError::missing("etcd.action"))? {
        WireEtcdAction::List(_) => EtcdAction::List,
        WireEtcdAction::Write(data) => EtcdAction::Write { saved_at, part, data: UserData(data) },
        WireEtcdAction::Read(part) => EtcdAction::Read { saved_at, part },
        WireEtcdAction::Prune(v1::HostTimes { times_ms }) => {
            EtcdAction::Prune { before: saved_at, kept: times_ms.into_iter().map(Timestamp::from_millis).collect() }
        }
    };
    Ok(BackupAction::Etcd(parse_field(&cluster, "etcd.cluster")?, action))
}

impl From<&FoundBackup> for v1::HostFoundBackup {
    fn from(FoundBackup { id, size, written_at, description, damage }: &FoundBackup) -> Self {
        Self {
            id: Some(id.into()),
            size_bytes: size.map(|size| size.0),
            written_at_ms: written_at.as_millis(),
            description: description.as_ref().map(Into::into),
            damage: damage.clone(),
        }
    }
}

impl TryFrom<v1::HostFoundBackup> for FoundBackup {
    type Error = ConvertError;

    fn try_from(wire: v1::HostFoundBackup) -> Result<Self, ConvertError> {
        let v1::HostFoundBackup { id, size_bytes, written_at_ms, description, damage } = wire;
        Ok(Self {
            id: convert_required(id, "id")?,
            size: size_bytes.map(Bytes),
            written_at: Timestamp::from_millis(written_at_ms),
            description: convert_optional(description, "description")?,
            damage,
        })
    }
}

impl From<&BackupAnswer> for v1::HostBackupAnswer {
    fn from(BackupAnswer { listed, next, found, files, data_bytes, bytes_per_second }: &BackupAnswer) -> Self {
        let listed = listed
            .iter()
            .map(|(id, is_described)| v1::HostListedBackup { id: Some(id.into()), is_described: *is_described });
        Self {
            listed: listed.collect(),
            next: to_text(*next),
            found: each_to_wire(found),
            data_bytes: data_bytes.clone(),
            bytes_per_second: *bytes_per_second,
            files: files.iter().map(|file| file.0.clone()).collect(),
        }
    }
}

impl TryFrom<v1::HostBackupAnswer> for BackupAnswer {
    type Error = ConvertError;

    fn try_from(
        v1::HostBackupAnswer { listed, next, found, files, data_bytes, bytes_per_second }: v1::HostBackupAnswer,
    ) -> Result<Self, ConvertError> {
        let listed = listed.into_iter().map(|disk| Ok((convert_required(disk.id, "listed.id")?, disk.is_described)));
        Ok(Self {
            listed: listed.collect::<Result<_, ConvertError>>()?,
            next: parse_optional(next, "next")?,
            found: convert_each(found, "found")?,
            data_bytes,
            bytes_per_second,
            files: files.into_iter().map(UserData).collect(),
        })
    }
}

impl From<&PoolCopyTask> for v1::HostPoolCopy {
    fn from(PoolCopyTask { source, target, target_secret, now, keeps_deleted, bandwidth }: &PoolCopyTask) -> Self {
        Self {
            source: Some(source.into()),
            target: Some(target.into()),
            target_secret: target_secret.clone().map(|secret| secret.0),
            now_ms: now.map(Timestamp::as_millis),
            keeps_deleted_ms: keeps_deleted.0,
            bandwidth_bytes: bandwidth.map(|bytes| bytes.0),
        }
    }
}

impl TryFrom<v1::HostPoolCopy> for PoolCopyTask {
    type Error = ConvertError;

    fn try_from(wire: v1::HostPoolCopy) -> Result<Self, ConvertError> {
        let v1::HostPoolCopy { source, target, target_secret, now_ms, keeps_deleted_ms, bandwidth_bytes } = wire;
        Ok(Self {
            source: convert_required(source, "copy_pool.source")?,
            target: convert_required(target, "copy_pool.target")?,
            target_secret: target_secret.map(UserData),
            now: now_ms.map(Timestamp::from_millis),
            keeps_deleted: Millis(keeps_deleted_ms),
            bandwidth: bandwidth_bytes.map(Bytes),
        })
    }
}
