//! `berth vm show`.

use std::time::Duration;

use berth_view::VmView;
use berth_view::guest::GuestView;
use serde::Serialize;

use super::super::{Session, migration, network_object, volume};
use super::{agent, events, get};
use crate::args::Output;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render;

/// Time that the guest has to report about itself. After that, the VM is shown without it.
const GUEST_INFO_TIMEOUT: Duration = Duration::from_secs(3);

/// The VM as the cluster knows it, and what its guest reports, if it does.
#[derive(Serialize)]
struct VmWithGuestView {
    #[serde(flatten)]
    vm: VmView,
    #[serde(skip_serializing_if = "Option::is_none")]
    guest: Option<GuestView>,
}

/// Number of changes whose events are shown below the VM.
const MAX_SHOWN_CHANGES: u32 = 5;

pub(in crate::commands) async fn run(mut session: Session<'_>, name: String) -> Result<ExitStatus, Failure> {
    let mut vm = get(&mut session, name).await?;
    if let Some(disk) = volume::read::find_boot_disk(&mut session, &vm.metadata.name).await? {
        vm.spec.add_boot_disk(&disk);
    }
    vm.status.external_addresses = network_object::external_addresses_of(&mut session, &vm.metadata.name).await?;
    vm.status.migration = migration::last_of(&mut session, &vm).await?.map(Box::new);
    // With --stale, the guest is not asked, because that needs a ticket from the leader.
    let guest = if vm.status.phase == "Running" && !session.global.stale {
        let response = agent::request_guest_info(&mut session, vm.metadata.name.clone(), Some(GUEST_INFO_TIMEOUT));
        tokio::time::timeout(GUEST_INFO_TIMEOUT, response).await.ok().and_then(Result::ok)
    } else {
        None
    };
    let shown = VmWithGuestView { vm, guest };
    session.print(&shown, |style| {
        let mut text = render::vm::show(&shown.vm, style);
        text.extend(shown.guest.as_ref().map(render::guest::summary));
        text
    })?;
    // Only in tables: programs can request events separately.
    if session.global.output == Output::Table
        && let Ok(events) =
            events::request_events(&mut session, shown.vm.metadata.name.clone(), MAX_SHOWN_CHANGES).await
    {
        session.print(&events, |style| render::event::recent(&events, style))?;
    }
    Ok(ExitStatus::Ok)
}
