//! Tells the networks of this host where its controllers are, and reports the addresses that the host needs.

use std::time::Duration;

use berth_host::agent::Input;
use berth_hostnet::HostNet;
use berth_model::network::NeededAddress;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::clock::now;
use crate::driver::Handle;

/// How often addresses, routes and the names of controllers are looked up again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Runs until it is aborted. `configured` are the controllers of the configuration.
pub(crate) async fn watch(net: HostNet, handle: Handle, configured: Vec<String>) {
    tokio::join!(follow_controllers(&net, &handle, &configured), report_refusals(&net, &handle));
}

async fn report_refusals(net: &HostNet, handle: &Handle) {
    let mut refusals = net.refusals();
    // The directories of an earlier daemon may have been programmed already.
    refusals.mark_changed();
    while refusals.changed().await.is_ok() {
        handle.send(Input::NetworkRefusalsChanged).await;
    }
}

async fn follow_controllers(net: &HostNet, handle: &Handle, configured: &[String]) {
    let (mut learned, mut reported) = (handle.controllers(), None);
    loop {
        let (net, controllers) = (net.clone(), [configured, &learned.borrow_and_update().controllers].concat());
        match spawn_blocking(move || net.keep_way_to(&controllers)).await {
            Ok(Ok(needed)) if reported.as_ref() == Some(&needed) => {}
            Ok(Ok(needed)) => {
                handle.send(Input::Conditions(vec![NeededAddress::to_condition(&needed, now().wall)])).await;
                reported = Some(needed);
            }
            Ok(Err(error)) => tracing::warn!(%error, "cannot check which addresses this host needs; retrying"),
            Err(error) => tracing::error!(%error, "BE-9001: checking which addresses this host needs panicked"),
        }
        if let Ok(Err(_driver_has_ended)) = timeout(REFRESH_INTERVAL, learned.changed()).await {
            return;
        }
    }
}
