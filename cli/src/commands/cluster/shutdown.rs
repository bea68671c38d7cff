//! `berth cluster shutdown` and `berth cluster start`.

use std::time::Duration;

use berth_proto::v1;
use serde_json::json;
use tokio::time::Instant;

use crate::args::cluster::ShutdownArgs;
use crate::client::RequestKind;
use crate::commands::Session;
use crate::commands::confirm::confirm;
use crate::commands::failover::service_client;
use crate::commands::request::{plain_write, send};
use crate::duration::to_millis;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::render::drain::vm_count;
use crate::render::failover::outcomes;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For what is left when the guests are down or their time is over. A battery does not wait longer.
const LAST_WAIT: Duration = Duration::from_secs(30);

fn write() -> (Option<v1::Write>, RequestKind) {
    plain_write(None, "berth vm list -A".into())
}

pub(super) async fn begin(mut session: Session<'_>, args: ShutdownArgs) -> Result<ExitStatus, Failure> {
    let session = &mut session;
    let machines = if args.guests_only { "" } else { ", and all its machines would go off" };
    confirm(session, &format!("all guests of the cluster would shut down{machines}"), args.yes).await?;
    session.require_fresh_reads();
    let (write_options, kind) = write();
    let request = v1::BeginShutdownRequest {
        write: write_options,
        within_ms: to_millis(args.within),
        is_for_guests_only: args.guests_only,
    };
    let answer = send!(session, &kind, service_client, begin_shutdown, request)?;
    let running_vms = wait_for_guests(session, answer).await?;
    let mut machines = std::collections::BTreeMap::new();
    if !args.guests_only {
        let (write, kind) = write();
        machines =
            send!(session, &kind, service_client, power_off_cluster, v1::PowerOffClusterRequest { write })?.machines;
    }
    let guests = if running_vms == 0 { "the guests are down\n" } else { "" };
    let result = json!({"runningVms": running_vms, "machines": machines});
    let text = guests.to_owned() + &outcomes(&machines, "goes off", "stays on");
    if running_vms > 0 || machines.values().any(|problem| !problem.is_empty()) {
        text.lines().for_each(|line| session.printer.print_note(line));
        let failure = Failure::failed("the shutdown is not complete").code("BE-6098");
        let remedy = if args.guests_only {
            "'berth vm list -A' shows the remaining guests"
        } else {
            "switch the remaining machines off by hand"
        };
        return Err(failure.hint(format!("{remedy}; 'berth cluster start' ends the shutdown")));
    }
    session.print(&result, |_| text.clone())?;
    Ok(ExitStatus::Ok)
}

/// Returns how many could not be stopped.
async fn wait_for_guests(session: &mut Session<'_>, mut answer: v1::ShutdownAnswer) -> Result<u32, Failure> {
    let (mut shown, mut last_wait, mut has_warned) = (String::new(), None, false);
    loop {
        if !answer.is_active {
            return Err(Failure::failed("another operator has ended the shutdown").code("BE-6098"));
        }
        let count = answer.running_vms;
        let guests = (count > 0).then(|| format!("{} may still run", vm_count(count as usize)));
        let obstacle = guests
            .into_iter()
            .chain(Some(answer.waits_for).filter(|text| !text.is_empty()))
            .collect::<Vec<_>>()
            .join("; ");
        if count > 0
            && Duration::from_millis(answer.left_ms) < POLL_INTERVAL
            && !std::mem::replace(&mut has_warned, true)
        {
            session.printer.print_warning(
                "the time is over; the remaining guests are forced off, and lose what they have not saved",
            );
        }
        if obstacle.is_empty() {
            return Ok(0);
        }
        if (count == 0 || answer.left_ms == 0) && last_wait.get_or_insert_with(Instant::now).elapsed() > LAST_WAIT {
            session.printer.print_warning(&format!("going on although {obstacle}"));
            return Ok(count);
        }
        if obstacle != shown {
            session.printer.print_note(&obstacle);
            shown = obstacle;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let request = v1::GetShutdownRequest { consistency: session.consistency() };
        answer = send!(session, &RequestKind::Read, service_client, get_shutdown, request)?;
    }
}

pub(super) async fn end(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let (write, kind) = write();
    send!(session, &kind, service_client, end_shutdown, v1::EndShutdownRequest { write })?;
    session.print_text("the guests may run again, and start in their order\n")?;
    Ok(ExitStatus::Ok)
}
