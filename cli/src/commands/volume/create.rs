//! `berth volume create`.

use berth_proto::v1;
use berth_view::{JobView, VolumeView};

use super::super::{Session, WriteOptions, job, pool, require_field};
use super::{check_command, read, service_client};
use crate::args::volume::Create;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

pub(super) async fn run(mut session: Session<'_>, create: Create) -> Result<ExitStatus, Failure> {
    let Create { name, size, image, from_volume, from_snapshot, class, limits, labels, request_id, waiting } = create;
    let is_copy = from_volume.is_some() || from_snapshot.is_some();
    if is_copy || class.is_some() {
        pool::require_support(&mut session).await?;
    }
    let project = session.global.project.clone();
    let WriteOptions { write, request_kind } =
        WriteOptions::new(request_id.as_deref(), None, None, check_command(&project, &name));
    let spec = v1::VolumeSpec {
        size_bytes: size.map_or(0, |size| size.0),
        image: image.unwrap_or_default(),
        iops_limit: limits.iops,
        bandwidth_limit_bytes: limits.bandwidth.map(|bytes| bytes.0),
        ..v1::VolumeSpec::default()
    };
    let request = v1::CreateVolumeRequest {
        write: Some(write),
        project,
        name,
        labels: labels.into_iter().collect(),
        spec: Some(spec),
        storage_class: class.unwrap_or_default(),
        from_volume: from_volume.unwrap_or_default(),
        from_snapshot: from_snapshot.unwrap_or_default(),
        ..v1::CreateVolumeRequest::default()
    };
    let answer =
        session
            .client
            .call(&request_kind, request, |channel, request| async move {
                service_client(channel).create_volume(request).await
            })
            .await?;
    let mut volume = VolumeView::from(require_field(answer.volume, "volume")?);
    let job = match volume.status.job.clone() {
        Some(job) => Some(job::wait::finish(&mut session, *job, waiting).await?),
        // It may have ended before the answer was sent.
        None if is_copy => job::wait::finish_creation(&mut session, &volume.metadata, waiting).await?,
        None => None,
    };
    if job.as_ref().is_some_and(JobView::has_succeeded) {
        volume = read::get(&mut session, volume.name()).await?;
    }
    session.print(&volume, |_| {
        let (name, size, pool) = (&volume.metadata.name, volume.spec.size, &volume.status.pool);
        match &job {
            Some(job) if job.is_running() => render::job::summary(job),
            Some(job) => format!("created volume {name} of {size} in pool {pool}\n{}", render::job::methods(job)),
            None => {
                format!("created volume {name} of {size}; it uses no disk space until it is first attached to a VM\n")
            }
        }
    })?;
    Ok(ExitStatus::Ok)
}
