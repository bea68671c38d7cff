//! The time zones of backup schedules and of the maintenance window.

use berth_model::TimeZone;
use berth_model::storage::BackupSchedule;
use berth_model::testing::{NOW, operator_actor};
use berth_model::update::{MaintenanceWindow, UpdateSpec};

use crate::record::{decode_batch, encode_batch};
use crate::testing::storage::{daily_schedule, put_schedule};
use crate::updates::UpdateCommand;
use crate::{Batch, Body, Command, Precondition};

fn commands(time_zone: TimeZone) -> [Body; 2] {
    let window = MaintenanceWindow { days: 1, opens: 0, closes: 60, time_zone: time_zone.clone() };
    let spec = UpdateSpec { window: Some(window), ..UpdateSpec::default() };
    [
        put_schedule(BackupSchedule { time_zone, ..daily_schedule() }),
        UpdateCommand::Configure { spec, expect: Precondition::default() }.into(),
    ]
}

#[test]
fn time_zones_are_extensions() {
    assert_eq!(commands(TimeZone::UTC).each_ref().map(Body::required_cluster_version), [3, 3]);
    // A later release may know more zones.
    for (body, tag) in commands(TimeZone { name: "A/B".into() }).into_iter().zip([0x86, 0x87]) {
        assert_eq!(body.required_cluster_version(), 4);
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert!(bytes.ends_with(&[tag, 0x0d, 0, 4, 3, b'A', b'/', b'B']), "tag 1670 or 1671, the name: {bytes:?}");
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
    }
}
