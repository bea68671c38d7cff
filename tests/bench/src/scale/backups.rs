//! Records of backups for all VMs. Simulated hosts have no pools, so this proposes them as a member does that has read a pool.

use std::collections::BTreeMap;
use std::time::SystemTime;

use anyhow::{Result, bail};
use berth_model::storage::{
    BackupFacts, BackupSchedule, CopyMethod, DiskFile, PoolKind, PoolSpec, Provenance, Snapshot, SnapshotConsistency,
    SnapshotDisk, SnapshotVm,
};
use berth_model::testing::{name, vm_spec};
use berth_model::vm::{NicSpec, VmSpec};
use berth_model::volume::{IoLimits, VolumeSource, VolumeSpec};
use berth_model::{Actor, Bytes, Meta, Name, Timestamp, Uid, VmUid, VolumeUid};
use berth_proto::v1;
use berth_rng::Rng;
use berth_state::record::{decode_command_answers, encode_batch};
use berth_state::storage::{BackupCommand, NewObject, StorageCommand};
use berth_state::{Batch, Body, Command};
use tonic::transport::Channel;

use super::drive::Drive;
use crate::wire::proto::raft::ProposeRequest;
use crate::wire::proto::raft::propose_response::Outcome;
use crate::wire::proto::raft::raft_client::RaftClient;

const POOL: &str = "vault";

/// `leader` leads to its port for members. Each day has one backup of each VM.
pub(super) async fn add(leader: Channel, drive: &mut Drive, days: u64) -> Result<()> {
    let (mut client, mut rng) = (RaftClient::new(leader), Rng::new(1));
    let uid = Uid::from_bits(rng.next_u128());
    let kind = PoolKind::BackupDirectory { path: "/mnt/vault".into() };
    let spec = PoolSpec { kind, overcommit_percent: 100, preallocates: false, server: None };
    let pool = NewObject::new(uid, Name::default_project(), name(POOL));
    propose(&mut client, vec![StorageCommand::CreatePool { pool, spec }.into()]).await?;
    let mut token = String::new();
    loop {
        let page = drive.page(v1::Consistency::Stale, token).await?;
        let vms = page.vms().map(|vm| Ok(vm?.meta.unwrap_or_default())).collect::<Result<Vec<_>>>()?;
        for age in (0..days).rev() {
            let at = Timestamp::from_millis(now()?.as_millis() - age * BackupSchedule::DAY.0);
            let imports = vms.iter().map(|vm| {
                Ok(BackupCommand::Import {
                    pool: uid,
                    backup: Box::new(backup_of(vm, at, &mut rng)?),
                    replaces: Vec::new(),
                }
                .into())
            });
            propose(&mut client, imports.collect::<Result<_>>()?).await?;
        }
        token = page.next_page_token;
        if token.is_empty() {
            return Ok(());
        }
    }
}

fn now() -> Result<Timestamp> {
    Ok(Timestamp::from_millis(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?))
}

async fn propose(client: &mut RaftClient<Channel>, bodies: Vec<Body>) -> Result<()> {
    let commands = bodies.into_iter().map(|body| Command { request: None, actor: Actor::leader(), body }).collect();
    let payload = encode_batch(&Batch { proposed_at: now()?, commands })?.into();
    match client.propose(ProposeRequest { payload, timeout_ms: 60_000 }).await?.into_inner().outcome {
        Some(Outcome::Response(answers)) => {
            Ok(decode_command_answers(&answers)?.into_iter().try_for_each(|answer| answer.result.map(drop))?)
        }
        other => bail!("the leader has not taken the backups: {other:?}"),
    }
}

/// An incremental one of a schedule, of a VM with one disk and one NIC.
fn backup_of(vm: &v1::Meta, at: Timestamp, rng: &mut Rng) -> Result<Snapshot> {
    let (series, id, stored): (Uid, _, _) =
        (vm.uid.parse()?, Uid::from_bits(rng.next_u128()), Bytes::mib(rng.within(1..1000)));
    let spec = VmSpec { nics: vec![NicSpec::in_network(Name::default_network())], ..vm_spec(2, Bytes::gib(4)) };
    let (size, volume) = (spec.disk_size, VolumeUid(series));
    let reason = format!("{stored} were read for the changes since the previous backup");
    let disk = SnapshotDisk {
        volume,
        name: format!("boot-{series}").parse()?,
        spec: VolumeSpec { size, source: VolumeSource::Image(spec.image.clone()), limits: IoLimits::default() },
        file: DiskFile {
            pool: name(POOL),
            host: None,
            id,
            device: None,
            series: Some(volume),
            size,
            image: None,
            is_created_on_use: false,
            layers: None,
        },
        stored,
        provenance: Some(Provenance { method: CopyMethod::Incremental, reason }),
    };
    Ok(Snapshot {
        meta: Meta::new(vm.project.parse()?, format!("{}-{:.18}", vm.name, id.as_str()).parse()?, id, at),
        vm: Some(SnapshotVm { uid: VmUid(series), name: vm.name.parse()?, spec, has_memory: false }),
        disks: vec![disk],
        consistency: Some(SnapshotConsistency::Frozen),
        damage: BTreeMap::new(),
        facts: BackupFacts { schedule: Some((name("nightly"), at)), ..BackupFacts::default() },
    })
}
