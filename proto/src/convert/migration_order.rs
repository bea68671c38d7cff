//! Conversions of what the hosts of a migration are told, and of what they report.

use berth_model::Timestamp;
use berth_model::mobility::{MigrationOrder, MigrationPeer, MigrationReport, MigrationStage};

use super::{ConvertError, convert_required, each_to_text, enums, parse_each, parse_field};
use crate::v1;

impl From<&MigrationOrder> for v1::MigrationOrder {
    fn from(order: &MigrationOrder) -> Self {
        let MigrationOrder {
            migration,
            role,
            state,
            peer,
            method,
            settings,
            local_disks,
            running_since,
            is_source_outdated,
        } = order;
        let MigrationPeer { host, name, address } = peer;
        Self {
            migration: migration.to_string(),
            role: v1::MigrationRole::from(*role).into(),
            state: v1::MigrationState::from(*state).into(),
            peer_host: host.to_string(),
            peer_name: name.to_string(),
            peer_address: address.clone(),
            method: v1::MigrationMethod::from(*method).into(),
            settings: Some(settings.into()),
            local_disks: each_to_text(local_disks),
            running_since_ms: running_since.as_millis(),
            is_source_outdated: *is_source_outdated,
        }
    }
}

impl TryFrom<v1::MigrationOrder> for MigrationOrder {
    type Error = ConvertError;

    fn try_from(wire: v1::MigrationOrder) -> Result<Self, ConvertError> {
        let v1::MigrationOrder {
            migration,
            role,
            state,
            peer_host,
            peer_name,
            peer_address,
            method,
            settings,
            local_disks,
            running_since_ms,
            is_source_outdated,
        } = wire;
        Ok(Self {
            migration: parse_field(&migration, "migration")?,
            role: enums::migration_role(role, "role")?,
            state: enums::migration_state(state, "state")?,
            peer: MigrationPeer {
                host: parse_field(&peer_host, "peer_host")?,
                name: parse_field(&peer_name, "peer_name")?,
                address: peer_address,
            },
            method: enums::migration_method(method, "method")?,
            settings: convert_required(settings, "settings")?,
            local_disks: parse_each(&local_disks, "local_disks")?,
            running_since: Timestamp::from_millis(running_since_ms),
            is_source_outdated,
        })
    }
}

impl From<&MigrationReport> for v1::MigrationReport {
    fn from(report: &MigrationReport) -> Self {
        let MigrationReport { migration, vm, stage, figures } = report;
        let (stage, reason) = match stage {
            MigrationStage::Sending => (v1::MigrationStage::Sending, ""),
            MigrationStage::Sent => (v1::MigrationStage::Sent, ""),
            MigrationStage::Stayed { reason } => (v1::MigrationStage::Stayed, reason.as_str()),
            MigrationStage::Ready => (v1::MigrationStage::Ready, ""),
            MigrationStage::Refused { reason } => (v1::MigrationStage::Refused, reason.as_str()),
            MigrationStage::Arrived => (v1::MigrationStage::Arrived, ""),
            MigrationStage::Lost { reason } => (v1::MigrationStage::Lost, reason.as_str()),
        };
        Self {
            migration: migration.to_string(),
            vm: vm.to_string(),
            stage: stage.into(),
            reason: reason.to_owned(),
            figures: Some(figures.into()),
        }
    }
}

impl TryFrom<v1::MigrationReport> for MigrationReport {
    type Error = ConvertError;

    fn try_from(wire: v1::MigrationReport) -> Result<Self, ConvertError> {
        let v1::MigrationReport { migration, vm, stage, reason, figures } = wire;
        let stage = match v1::MigrationStage::try_from(stage) {
            Ok(v1::MigrationStage::Sending) => MigrationStage::Sending,
            Ok(v1::MigrationStage::Sent) => MigrationStage::Sent,
            Ok(v1::MigrationStage::Stayed) => MigrationStage::Stayed { reason },
            Ok(v1::MigrationStage::Ready) => MigrationStage::Ready,
            Ok(v1::MigrationStage::Refused) => MigrationStage::Refused { reason },
            Ok(v1::MigrationStage::Arrived) => MigrationStage::Arrived,
            Ok(v1::MigrationStage::Lost) => MigrationStage::Lost { reason },
            Ok(v1::MigrationStage::Unspecified) => return Err(ConvertError::missing("stage")),
            Err(_) => return Err(ConvertError::new("stage", format_args!("has the unknown value {stage}"))),
        };
        Ok(Self {
            migration: parse_field(&migration, "migration")?,
            vm: parse_field(&vm, "vm")?,
            stage,
            figures: figures.map_or_default(Into::into),
        })
    }
}
