//! Passes snapshots of etcd from a member to a backup pool, and back to a new founder. Only one part is in memory at a time.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_control::guest_cluster::BackupOrder;
use berth_model::guest_cluster::EtcdBackup;
use berth_model::session::UserData;
use berth_model::storage::EtcdAction;
use berth_model::{Bytes, Name, TimeZone, Timestamp, Uid, VmUid};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::client::{Messages, text};
use super::keys::hex;
use super::{CALL_TIMEOUT, Call, Infrastructure, console, etcd, read_identity};

/// Where `node.sh` takes the backup. Its user data has the checksum, so the sender need not prove who it is.
pub(super) const RESTORE_PORT: u16 = 2383;
/// Twice what etcd recommends at most. The member belongs to a user, who could otherwise fill the pool with one backup.
const MAX_SIZE: Bytes = Bytes::gib(16);
const PART_BYTES: u64 = EtcdAction::PART_BYTES as u64;

/// Stored as JSON beside the parts, so later releases must be able to read it.
#[derive(Serialize, Deserialize)]
struct Description {
    saved_at_ms: u64,
    bytes: u64,
    sha256: String,
    version: String,
    is_before_upgrade: bool,
}

/// The complete backups of a cluster, newest first.
pub(crate) async fn list(
    infrastructure: &dyn Infrastructure,
    pool: &Name,
    cluster: Uid,
) -> Result<Vec<EtcdBackup>, String> {
    let backup_of = |file: &UserData| {
        let Description { saved_at_ms, bytes, sha256, version, is_before_upgrade } =
            serde_json::from_slice(&file.0).ok()?;
        // It becomes a word of a script.
        let is_checksum = sha256.len() == 64 && sha256.bytes().all(|digit| digit.is_ascii_hexdigit());
        let (saved_at, version) = (Timestamp::from_millis(saved_at_ms), console::clean(&version));
        is_checksum.then(|| EtcdBackup {
            pool: pool.clone(),
            saved_at,
            size: Bytes(bytes),
            sha256,
            version,
            is_before_upgrade,
        })
    };
    let mut backups: Vec<_> =
        infrastructure.call_pool(pool, cluster, EtcdAction::List).await?.iter().filter_map(backup_of).collect();
    backups.sort_by_key(|backup| std::cmp::Reverse(backup.saved_at));
    Ok(backups)
}

/// Reads a whole backup, and compares it with its checksum.
pub(crate) async fn verify(
    infrastructure: &dyn Infrastructure,
    cluster: Uid,
    backup: &EtcdBackup,
) -> Result<(), String> {
    copy(infrastructure, cluster, backup, &mut tokio::io::sink()).await
}

pub(super) async fn deliver(call: &Call<'_>, founder: VmUid, backup: &EtcdBackup) -> Result<(), String> {
    let mut stream = call.infrastructure.connect(founder, RESTORE_PORT).await?;
    copy(call.infrastructure, call.cluster.meta.uid, backup, &mut stream).await?;
    let mut answer = String::new();
    stream.take(100).read_to_string(&mut answer).await.map_err(|error| error.to_string())?;
    if answer.trim() == "received" {
        Ok(())
    } else {
        Err("it has not arrived whole; is the disk of the node full?".into())
    }
}

async fn copy(
    infrastructure: &dyn Infrastructure,
    cluster: Uid,
    backup: &EtcdBackup,
    target: &mut (impl AsyncWrite + Unpin + Send),
) -> Result<(), String> {
    let mut digest = Context::new(&SHA256);
    for (part, _) in (0_u32..).zip(0..backup.size.0.div_ceil(PART_BYTES)) {
        let action = EtcdAction::Read { saved_at: backup.saved_at, part };
        for data in infrastructure.call_pool(&backup.pool, cluster, action).await? {
            digest.update(&data.0);
            target.write_all(&data.0).await.map_err(|_| "the node has ended the connection")?;
        }
    }
    if hex(digest.finish().as_ref()) == backup.sha256 {
        Ok(())
    } else {
        Err(format!("the backup of {} is damaged: its checksum differs", backup.saved_at))
    }
}

pub(super) async fn back_up(call: &Call<'_>, server: VmUid, order: &BackupOrder) -> Result<EtcdBackup, String> {
    let (cluster, BackupOrder { pool, saved_at, version, is_before_upgrade, .. }) =
        (call.cluster.meta.uid, order.clone());
    // What failed attempts have left must not keep a pool full.
    prune(call, order, false).await?;
    let kept: u64 = list(call.infrastructure, &pool, cluster)
        .await?
        .iter()
        .fold(0, |sum, backup| sum.saturating_add(backup.size.0));
    let room = call.infrastructure.free_storage(&call.cluster.meta.project).map(|free| free.0.saturating_sub(kept));
    let write = |part, data| {
        call.infrastructure.call_pool(&pool, cluster, EtcdAction::Write { saved_at, part, data: UserData(data) })
    };
    let mut snapshot = open_snapshot(call, server).await?;
    let (mut digest, mut pending, mut parts, mut bytes) = (Context::new(&SHA256), Vec::new(), 0, 0);
    // etcd's last message is the checksum of all before it.
    let mut is_whole = false;
    while let Some(message) = call.within(CALL_TIMEOUT, snapshot.next()).await? {
        let blob = message["result"]["blob"].as_str().and_then(|blob| STANDARD.decode(blob).ok());
        let blob =
            blob.ok_or_else(|| format!("etcd has ended its snapshot: {}", text(&message["error"]["message"])))?;
        is_whole = blob.len() == SHA256.output_len() && digest.clone().finish().as_ref() == blob;
        digest.update(&blob);
        bytes += blob.len() as u64;
        if bytes > MAX_SIZE.0 {
            return Err(format!("the snapshot of etcd has more than {MAX_SIZE}"));
        }
        if room.is_some_and(|room| bytes > room) {
            return Err("the backups of etcd need more than the project's quota of storage leaves; raise it".into());
        }
        pending.extend(blob);
        while pending.len() >= EtcdAction::PART_BYTES {
            write(Some(parts), pending.drain(..EtcdAction::PART_BYTES).collect()).await?;
            parts += 1;
        }
    }
    if !is_whole {
        return Err("the snapshot of etcd has not arrived whole".into());
    }
    if !pending.is_empty() {
        write(Some(parts), pending).await?;
    }
    let sha256 = hex(digest.finish().as_ref());
    let description = Description {
        saved_at_ms: saved_at.as_millis(),
        bytes,
        sha256: sha256.clone(),
        version: version.clone(),
        is_before_upgrade,
    };

    let backup = EtcdBackup { pool: pool.clone(), saved_at, size: Bytes(bytes), sha256, version, is_before_upgrade };
    // Only its description makes it count (invariant: Retention keeps a good backup).
    verify(call.infrastructure, cluster, &backup).await?;
    write(None, serde_json::to_vec(&description).map_err(|error| error.to_string())?).await?;
    if let Err(error) = prune(call, order, true).await {
        tracing::warn!(cluster = %call.cluster.meta.name, error, "old backups of etcd stay until the next one");
    }
    Ok(backup)
}

/// `server` has answered the last survey, and may have died since.
async fn open_snapshot(call: &Call<'_>, server: VmUid) -> Result<Messages, String> {
    let failure = match call.within(CALL_TIMEOUT, etcd::snapshot(call, server)).await {
        Ok(snapshot) => return Ok(snapshot),
        Err(failure) => failure,
    };
    for other in call.cluster.nodes.iter().filter(|node| node.is_control_plane() && node.is_ready && node.vm != server)
    {
        if let Ok(snapshot) = call.within(CALL_TIMEOUT, Box::pin(open_checked_snapshot(call, other.vm))).await {
            return Ok(snapshot);
        }
    }
    Err(failure)
}

/// A member that is cut off, or that has lost its disk, would send old data or none.
async fn open_checked_snapshot(call: &Call<'_>, server: VmUid) -> Result<Messages, String> {
    if read_identity(&mut call.api_server(server).await?).await? != call.cluster.observed.identity {
        return Err("it answers as another cluster".into());
    }
    etcd::snapshot(call, server).await
}

/// Removes incomplete backups that are older than this one, and with `by_retention` those that no rule keeps.
async fn prune(call: &Call<'_>, order: &BackupOrder, by_retention: bool) -> Result<(), String> {
    let Some(retention) = order.retention else { return Ok(()) };
    let mut backups = list(call.infrastructure, &order.pool, call.cluster.meta.uid).await?;
    // One from a clock that was ahead takes no place of a rule.
    backups.retain(|backup| backup.saved_at <= order.saved_at);
    let times: Vec<_> = backups.iter().map(|backup| backup.saved_at).collect();
    let by_rule =
        times.iter().zip(retention.keeps(&times, &TimeZone::UTC)).filter(|(_, is_kept)| *is_kept || !by_retention);
    let before_upgrade = backups.iter().find(|backup| backup.is_before_upgrade).map(|backup| backup.saved_at);
    let kept = by_rule.map(|(time, _)| *time).chain(before_upgrade).collect();
    // It may have begun during this backup, and needs the one that it has chosen.
    if call.infrastructure.is_being_restored(call.cluster) {
        return Ok(());
    }
    let action = EtcdAction::Prune { before: order.saved_at, kept };
    call.infrastructure.call_pool(&order.pool, call.cluster.meta.uid, action).await.map(drop)
}
