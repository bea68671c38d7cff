//! Sibling threads, migrations for memory, and pools that preallocate.

use berth_model::mobility::{MigrationCause, MigrationMethod};
use berth_model::storage::{PoolKind, PoolSpec};
use berth_model::testing::{NOW, operator_actor, vm_spec, vm_uid};
use berth_model::vm::CpuShape;
use berth_model::{Bytes, Uid};

use super::assert_golden;
use crate::mobility::MigrationCommand;
use crate::record::{decode_batch, encode_batch};
use crate::storage::StorageCommand;
use crate::testing::create_vm_command;
use crate::testing::storage::new_object;
use crate::{Batch, Body, Command};

const GOLDEN: &str = include_str!("../golden/cluster-4-templates.hex");

#[test]
fn templates_golden_bytes() {
    let mut vm = vm_spec(2, Bytes::mib(64));
    vm.tuning.cpu_shape = CpuShape::Host;
    let (method, cause) = (MigrationMethod::Live, MigrationCause::Memory);
    let request =
        MigrationCommand::Request { uid: Uid::from_bits(1), vm: vm_uid(1), to: None, method, cause, priority: None };
    let spec = PoolSpec {
        kind: PoolKind::Directory { path: "/srv/db".into() },
        overcommit_percent: 100,
        preallocates: true,
        server: None,
    };
    let bodies: [(&str, Body); 3] = [
        ("CreateVm", create_vm_command(1, vm)),
        ("RequestMigration", request.into()),
        ("CreatePool", StorageCommand::CreatePool { pool: new_object("db"), spec }.into()),
    ];
    let written = bodies.map(|(label, body)| {
        assert_eq!(body.required_cluster_version(), 4, "{label}");
        let batch =
            Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: operator_actor(), body }] };
        let bytes = encode_batch(&batch).unwrap();
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
        (label.to_owned(), bytes)
    });
    assert_golden("cluster-4-templates.hex", GOLDEN, &written);
}
