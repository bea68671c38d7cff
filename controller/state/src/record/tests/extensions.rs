//! Commands of cluster version 3, with extensions and appended variants.

use berth_model::network::{DnsConfig, HealthCheck, LoadBalancerSpec, NetworkObjectSpec};
use berth_model::testing::{NOW, name, network_uid, operator_actor};

use super::{assert_golden, parse_golden};
use crate::record::{decode_batch, encode_batch};
use crate::testing::network::{balancer, create_object};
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

#[test]
fn internal_balancer_is_an_extension() {
    let spec = NetworkObjectSpec::LoadBalancer(LoadBalancerSpec { is_internal: true, ..balancer("api") });
    let batch = Batch { proposed_at: NOW, commands: vec![command(create_object("api", spec))] };
    assert_eq!(batch.commands[0].body.required_cluster_version(), 3);
    let bytes = encode_batch(&batch).unwrap();
    assert!(bytes.ends_with(&[0x90, 0x08, 0, 1, 1]), "tag 1040, first occurrence, one byte, true");
    assert_eq!(decode_batch(&bytes).unwrap(), batch);
}

#[test]
fn refresh_of_an_image_is_an_extension() {
    use berth_model::storage::{Checksum, ImageImport, ImageSource};

    let checksum = Some(Checksum::File("u".into()));
    let request = ImageImport { source: ImageSource::Registry("r".into()), checksum, secret: None };
    let mut image = crate::testing::storage::new_object("a");
    image.name = berth_model::Name::with_dots("a.1").unwrap();
    let refresh = crate::storage::StorageCommand::ImportImage { image, request, is_refresh: true };
    let batch = Batch { proposed_at: NOW, commands: vec![command(refresh.into())] };
    let bytes = encode_batch(&batch).unwrap();
    assert!(bytes.ends_with(&[5, 1, b'u', 0, 0x94, 0x0a, 0, 1, 1]), "the checksum, no secret, tag 1300: {bytes:?}");
    assert_eq!(decode_batch(&bytes).unwrap(), batch);
}

#[test]
fn https_check_is_an_extension() {
    let batches = [false, true].map(|is_https| {
        let health_check = Some(HealthCheck { port: 6443, http_path: Some("/readyz".into()), is_https });
        let spec = NetworkObjectSpec::LoadBalancer(LoadBalancerSpec { health_check, ..balancer("api") });
        Batch { proposed_at: NOW, commands: vec![command(create_object("api", spec))] }
    });
    assert_eq!(batches.each_ref().map(|batch| batch.commands[0].body.required_cluster_version()), [2, 3]);
    let bytes = encode_batch(&batches[1]).unwrap();
    assert!(bytes.ends_with(&[0x86, 0x08, 0, 1, 1]), "tag 1030, first occurrence, one byte, true");
    assert_eq!(decode_batch(&bytes).unwrap(), batches[1]);
}

#[test]
fn hardware_and_serial_numbers_are_extensions() {
    use berth_model::testing::{vm_spec, vm_uid, volume_uid};
    use berth_model::vm::{BootDevice, Guest, Hardware, NicModel, VmSpec};
    use berth_model::volume::DiskBus;

    let hardware = Hardware {
        boot_bus: DiskBus::Sata,
        boot_order: vec![BootDevice::Cd1],
        nic_model: NicModel::E1000e,
        ..Hardware::default()
    };
    let guest =
        Guest { hardware, has_blank_disk: true, has_file_disks: true, ..Guest::defaults() }.with_drives(vec![None]);
    let create = crate::testing::create_vm_command(1, VmSpec { guest, ..vm_spec(1, berth_model::Bytes::mib(64)) });
    let (vm, volume, expect) = (vm_uid(1), volume_uid(1), Precondition::default());
    let attach =
        Body::AttachDisk { vm, volume, bus: DiskBus::Virtio, read_only: false, serial: Some("A".into()), expect };
    let tags_2_to_5 = [2, 0, 13, 2, 0, 1, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 3, 0, 2, 1, 0, 4, 0, 1, 1, 5, 0, 1, 1];
    for (body, extensions) in [(create, &tags_2_to_5[..]), (attach, &[0xf6, 0x07, 0, 3, 1, 1, b'A'])] {
        assert_eq!(body.required_cluster_version(), 3);
        let batch = Batch { proposed_at: NOW, commands: vec![command(body)] };
        let bytes = encode_batch(&batch).unwrap();
        assert!(bytes.ends_with(extensions), "{bytes:?}");
        assert_eq!(decode_batch(&bytes).unwrap(), batch);
    }
}

#[test]
fn settings_for_outages_are_an_extension() {
    use berth_model::failover::{FailoverSettings, OutageSettings};

    let outages = OutageSettings { powers_on: true, ..OutageSettings::default() };
    let (settings, expect) = (FailoverSettings { outages, ..FailoverSettings::default() }, Precondition::default());
    let body = Body::from(crate::failover::FailoverCommand::Configure { settings, expect });
    assert_eq!(body.required_cluster_version(), 4);
    let batch = Batch { proposed_at: NOW, commands: vec![command(body)] };
    let bytes = encode_batch(&batch).unwrap();
    assert!(bytes.ends_with(&[0xde, 0x0c, 0, 4, 0, 0, 1, 0]), "tag 1630, first occurrence, four bytes: {bytes:?}");
    assert_eq!(decode_batch(&bytes).unwrap(), batch);
}
