//! Has hosts fetch the images that they need, and remove unused ones when their pool gets full.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_control::storage::{MissingImages, removable_images};
use berth_control::{Consistency, Control, Environment as _};
use berth_model::HostUid;
use berth_model::image::Sha256Digest;
use berth_model::storage::{JobResult, Work};
use berth_pki::ticket::Right;
use tokio::time::sleep;

use super::{StorageHosts, Workers, next_change};
use crate::environment::SystemEnvironment;

/// Pause after a fetch: for the host's report of the image, or before another source is tried.
const FETCH_DELAY: Duration = Duration::from_secs(2);
/// One host is cleaned up in this interval, so that each decision knows the result of the one before.
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn distribute(control: Control, hosts: StorageHosts) {
    let (mut states, mut workers, mut missing) =
        (control.state_changes(), Workers(BTreeMap::new()), MissingImages::default());
    loop {
        let view = states.borrow_and_update().clone();
        let is_possible = |(host, image): &(HostUid, Sha256Digest)| {
            view.hosts.get(host).is_some_and(|host| view.runs_tasks(host))
                && view.image_sources(*image).next().is_some()
        };
        workers.ensure(missing.update(&view).into_iter().filter(is_possible), |(host, image)| {
            let (control, hosts) = (control.clone(), hosts.clone());
            async move {
                if let Err(error) = fetch(&control, &hosts, host, image).await {
                    tracing::warn!(%image, host.id = %host, "cannot fetch an image: {error}");
                }
                sleep(FETCH_DELAY).await;
            }
        });
        next_change(&mut states).await;
    }
}

/// Copies an image to a host. The source is chosen at random, which spreads the load and avoids a faulty one next time.
pub(crate) async fn fetch(
    control: &Control,
    hosts: &StorageHosts,
    host: HostUid,
    digest: Sha256Digest,
) -> Result<(), String> {
    let view = control.applied_state();
    let host = view.hosts.get(&host).ok_or("the host was removed")?;
    let sources = view.image_sources(digest).filter(|source| source.uid() != host.uid());
    let source = sources.min_by_key(|_| SystemEnvironment.random()).ok_or("no host that has the image is alive")?;
    let work =
        || Some(Work::FetchImage { digest, from: hosts.peer(host, source, Right::ReadImage, digest.to_string())? });
    match hosts.complete(host, work).await {
        Ok(JobResult::Failed { message }) => Err(message),
        Ok(_) => Ok(()),
        Err(status) => Err(status.message().into()),
    }
}

pub(super) async fn clean_up(control: Control, hosts: StorageHosts) {
    let mut last = None;
    loop {
        sleep(CLEAN_UP_INTERVAL).await;
        let view = control.applied_state();
        let short =
            view.hosts.values().filter(|host| berth_control::storage::needs_clean_up(host)).map(|host| host.uid());
        last = short.min_by_key(|host| (Some(*host) <= last, *host));
        let Some(host) = last else { continue };
        let Ok(view) = control.view(Consistency::Linearizable).await else { continue };
        let Some(host) = view.hosts.get(&host) else { continue };
        let images = removable_images(&view, host);
        if !images.is_empty()
            && let Ok(JobResult::Failed { message }) =
                hosts.complete(host, || Some(Work::RemoveImages(images.clone()))).await
        {
            tracing::warn!(host = %host.meta.name, "cannot remove unused images: {message}");
        }
    }
}
