//! Commands of cluster version 3, with extensions and appended variants.

use berth_model::network::DnsConfig;
use berth_model::testing::{NOW, name, network_uid, operator_actor};

use super::{assert_golden, parse_golden};
use crate::record::{decode_batch, encode_batch};
use crate::{Batch, Body, Command, LabelChanges, Precondition};

const GOLDEN_BATCHES: &str = include_str!("../golden/cluster-3-batches.hex");

fn command(body: Body) -> Command {
    Command { request: None, actor: operator_actor(), body }
}

fn label_changes() -> LabelChanges {
    LabelChanges { set: [("team".into(), "a".into())].into(), remove: vec!["old".into()] }
}

fn update_project(labels: LabelChanges) -> Body {
    Body::UpdateProject { name: name("shop"), quota: [].into(), labels, expect: Precondition::default() }
}

#[test]
fn cluster_version_3_commands_golden_bytes() {
    let dns = Some(DnsConfig { upstreams: vec![[192, 0, 2, 53].into()], search: vec!["example.org".into()] });
    let expect = Precondition::default();
    let steps = [LabelChanges::default(), label_changes()].map(update_project).map(command).into();
    let batches = [
        update_project(label_changes()),
        Body::UpdateNetwork { network: network_uid(1), labels: label_changes(), dns, expect },
        Body::Transaction { steps },
    ]
    .map(|body| Batch { proposed_at: NOW, commands: vec![command(body)] });
    let written: Vec<_> =
        batches.iter().map(|batch| (batch.commands[0].body.name().to_owned(), encode_batch(batch).unwrap())).collect();
    assert_golden("cluster-3-batches.hex", GOLDEN_BATCHES, &written);
    for (batch, (label, bytes)) in batches.iter().zip(parse_golden(GOLDEN_BATCHES)) {
        assert_eq!(&decode_batch(&bytes).unwrap(), batch, "{label}");
        assert_eq!(batch.commands[0].body.required_cluster_version(), 3, "{label}");
    }
}

#[test]
fn extension_at_its_default_needs_no_version() {
    let body = update_project(LabelChanges::default());
    assert_eq!(body.required_cluster_version(), 1);
    assert_eq!(Body::Transaction { steps: vec![command(body)] }.required_cluster_version(), 2);
}
