//! Conversions of the orders for keepers, their slots and their status.

use berth_model::failover::{FailoverReport, KeeperOrder, KeeperStatus, Slot, WitnessCall, WitnessPlace};
use berth_model::{Millis, Revision};

use super::{ConvertError, convert_each, convert_required, each_to_wire, parse_each, parse_field};
use crate::v1;
use crate::v1::keeper_slot::Place;

impl From<&Slot> for v1::KeeperSlot {
    fn from(Slot { pool, place, index, id }: &Slot) -> Self {
        let (place, pool_uid) = match place {
            WitnessPlace::Directory { path, pool } => (Place::Directory(path.clone()), pool.to_string()),
            WitnessPlace::Lun { device } => (Place::Lun(device.clone()), String::new()),
            WitnessPlace::Ceph { pool } => (Place::Ceph(pool.to_string()), String::new()),
        };
        Self { pool: pool.to_string(), place: Some(place), pool_uid, index: *index, id: id.0 }
    }
}

impl TryFrom<v1::KeeperSlot> for Slot {
    type Error = ConvertError;

    fn try_from(v1::KeeperSlot { pool, place, pool_uid, index, id }: v1::KeeperSlot) -> Result<Self, ConvertError> {
        let place = match place.ok_or_else(|| ConvertError::missing("place"))? {
            Place::Directory(path) => WitnessPlace::Directory { path, pool: parse_field(&pool_uid, "pool_uid")? },
            Place::Lun(device) if device.contains('/') => return Err(ConvertError::new("lun", "is a path")),
            Place::Lun(device) => WitnessPlace::Lun { device },
            Place::Ceph(pool) => WitnessPlace::Ceph { pool: parse_field(&pool, "ceph")? },
        };
        if index >= Self::PER_POOL {
            return Err(ConvertError::new("index", "is beyond the last slot"));
        }
        Ok(Self { pool: parse_field(&pool, "pool")?, place, index, id: Revision(id) })
    }
}

impl From<&KeeperOrder> for v1::KeeperOrder {
    fn from(KeeperOrder { version, lease, stops_vms, slots, vms }: &KeeperOrder) -> Self {
        let (slots, vms) = (each_to_wire(slots), vms.iter().map(ToString::to_string).collect());
        Self { version: version.0, lease_ms: lease.0, stops_vms: *stops_vms, slots, vms }
    }
}

impl TryFrom<v1::KeeperOrder> for KeeperOrder {
    type Error = ConvertError;

    fn try_from(
        v1::KeeperOrder { version, lease_ms, stops_vms, slots, vms }: v1::KeeperOrder,
    ) -> Result<Self, ConvertError> {
        let (slots, vms) = (convert_each(slots, "slots")?, parse_each(&vms, "vms")?.into_iter().collect());
        Ok(Self { version: Revision(version), lease: Millis(lease_ms), stops_vms, slots, vms })
    }
}

impl From<&KeeperStatus> for v1::KeeperState {
    fn from(status: &KeeperStatus) -> Self {
        match status {
            KeeperStatus::Missing => Self::Missing,
            KeeperStatus::Idle => Self::Idle,
            KeeperStatus::Unable { .. } => Self::Unable,
            KeeperStatus::Armed { .. } => Self::Armed,
        }
    }
}

impl From<&FailoverReport> for v1::FailoverReport {
    fn from(FailoverReport { keeper, machine_uuid }: &FailoverReport) -> Self {
        let (reason, version) = match keeper {
            Some(KeeperStatus::Unable { reason }) => (reason.clone(), 0),
            Some(KeeperStatus::Armed { version }) => (String::new(), version.0),
            Some(KeeperStatus::Missing | KeeperStatus::Idle) | None => (String::new(), 0),
        };
        let state = keeper.as_ref().map_or(v1::KeeperState::Unspecified, Into::into);
        Self { keeper: state.into(), reason, version, machine_uuid: machine_uuid.clone() }
    }
}

impl TryFrom<v1::FailoverReport> for FailoverReport {
    type Error = ConvertError;

    fn try_from(
        v1::FailoverReport { keeper, reason, version, machine_uuid }: v1::FailoverReport,
    ) -> Result<Self, ConvertError> {
        let keeper = match v1::KeeperState::try_from(keeper).map_err(|error| ConvertError::new("keeper", error))? {
            v1::KeeperState::Unspecified => None,
            v1::KeeperState::Missing => Some(KeeperStatus::Missing),
            v1::KeeperState::Idle => Some(KeeperStatus::Idle),
            v1::KeeperState::Unable => Some(KeeperStatus::Unable { reason }),
            v1::KeeperState::Armed => Some(KeeperStatus::Armed { version: Revision(version) }),
        };
        Ok(Self { keeper, machine_uuid })
    }
}

impl From<&WitnessCall> for v1::WitnessCall {
    fn from(WitnessCall { slot, revokes }: &WitnessCall) -> Self {
        Self { slot: Some(slot.into()), revokes: *revokes }
    }
}

impl TryFrom<v1::WitnessCall> for WitnessCall {
    type Error = ConvertError;

    fn try_from(v1::WitnessCall { slot, revokes }: v1::WitnessCall) -> Result<Self, ConvertError> {
        Ok(Self { slot: convert_required(slot, "slot")?, revokes })
    }
}
