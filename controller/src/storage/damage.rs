//! Asks a host which backups of a volume are damaged, and commits what has changed.

use anyhow::Context as _;
use berth_control::storage::{damage_notes, written_backups};
use berth_control::{Consistency, Control};
use berth_model::Name;
use berth_model::host::Host;
use berth_model::storage::{BackupCheck, DiskFile};

use super::StorageHosts;

/// Updates the marks of all backups in the series of `file`. A failure is only logged: the pool keeps what is known, and the
/// next backup of the volume asks again.
pub(crate) async fn update_marks(
    control: &Control,
    hosts: &StorageHosts,
    host: &Host,
    project: &Name,
    file: &DiskFile,
) {
    if let Err(error) = try_update_marks(control, hosts, host, project, file).await {
        tracing::warn!(host = %host.meta.name, pool = %file.pool, "cannot check backups for damage: {error}");
    }
}

async fn try_update_marks(
    control: &Control,
    hosts: &StorageHosts,
    host: &Host,
    project: &Name,
    file: &DiskFile,
) -> anyhow::Result<()> {
    let view = control.view(Consistency::Linearizable).await?;
    let Some(series) = file.series.filter(|_| view.has_storage_recovery()) else { return Ok(()) };
    let check = BackupCheck {
        pool: view.pool(&file.pool).context("the pool was deleted")?.to_ref(),
        secret: control.secret_of_pool(&view, &file.pool)?,
        series,
        backups: written_backups(&view, project, file),
    };
    let found = hosts.check_backups(host, &check).await.map_err(|status| anyhow::anyhow!("{}", status.message()))?;
    for (backup, damage) in &found {
        tracing::warn!(pool = %file.pool, volume = %series, %backup, ?damage, "a backup is damaged");
    }
    Ok(control.record_damage(&damage_notes(&view, project, file, &found)).await?)
}
