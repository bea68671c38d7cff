//! Translates between Berth's UIDs and the UUIDs that Ceph and partition tables need. The rest of the helper sees only UUIDs.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use berth_model::Uid;
use berth_proto::v1;
use uuid::Uuid;

const UID_BITS: u32 = 100;
/// Fills the other bits. Disks carry it, so it never changes.
const PREFIX: u128 = 0xbe7_ce00;

fn to_uuid(uid: &str) -> Result<String> {
    let bits = uid.parse::<Uid>()?.to_bits().with_context(|| format!("{uid} is no generated UID"))?;
    Ok(Uuid::from_u128(PREFIX << UID_BITS | bits).to_string())
}

fn to_uid(uuid: &str) -> Option<String> {
    let bits = uuid.parse::<Uuid>().ok()?.as_u128();
    (bits >> UID_BITS == PREFIX).then(|| Uid::from_bits(bits).to_string())
}

pub(super) fn with_uuids(mut order: v1::HostCephOrder) -> Result<v1::HostCephOrder> {
    let disks = order.new_disks.iter_mut().map(|disk| &mut disk.uid).chain(&mut order.leaving_disks);
    for id in disks.chain([&mut order.fsid]) {
        *id = to_uuid(id)?;
    }
    Ok(order)
}

pub(super) fn with_uids(report: v1::HostCephReport) -> v1::HostCephReport {
    fn by_uid<T>(disks: BTreeMap<String, T>) -> BTreeMap<String, T> {
        disks.into_iter().filter_map(|(uuid, value)| Some((to_uid(&uuid)?, value))).collect()
    }
    v1::HostCephReport {
        added_disks: by_uid(report.added_disks),
        waiting_disks: by_uid(report.waiting_disks),
        refused_disks: by_uid(report.refused_disks),
        removed_disks: report.removed_disks.iter().filter_map(|uuid| to_uid(uuid)).collect(),
        ..report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_is_fixed_and_leads_back_to_its_uid() {
        let (uid, in_ceph) = ("z0000000000000000001", "be7ce00f-8000-0000-0000-000000000001");
        assert_eq!(to_uuid(uid).unwrap(), in_ceph);
        assert_eq!(to_uid(in_ceph).unwrap(), uid);
        assert_eq!(to_uid("d7642497-1579-4a84-827e-5043ced21ec9"), None);
    }
}
