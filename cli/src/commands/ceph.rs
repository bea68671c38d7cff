//! `berth ceph`. The leader does the work, so a command can end at any time, and be repeated to follow it.

use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::ceph_service_client::CephServiceClient;
use berth_text::terminal::single_line;
use berth_view::ceph::{CephDiskView, CephHostView, CephView};

use crate::args::ceph::{CephChange, CephVerb};
use crate::client::MAX_RESPONSE_BYTES;
use crate::client::{Attempt, Channel, Client, RequestKind};
use crate::commands::follow::until_interrupted;
use crate::commands::request::{plain_write, send};
use crate::commands::{Session, require_field};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::render;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_COMMAND: &str = "berth ceph status";

fn service_client(channel: Channel) -> CephServiceClient<Channel> {
    CephServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

/// What a command waits for. Disks are named by UID.
enum Goal {
    Monitors(Vec<String>),
    DiskUp(String),
    DiskGone(String),
}

/// Each with a line for the user.
#[derive(PartialEq, Eq, Debug)]
enum GoalState {
    Waiting(String),
    Reached(String),
    Refused(String),
}

pub(super) async fn run(mut session: Session<'_>, verb: CephVerb) -> Result<ExitStatus, Failure> {
    let write_of = |change: &CephChange| plain_write(change.request_id.as_deref(), STATUS_COMMAND.to_owned());
    let (mut ceph, goal, change) = match verb {
        CephVerb::Status => return status(session).await,
        CephVerb::Init { hosts, pool, failure_domain, network, replication_network, disk_memory, change } => {
            super::machine_details::require_if(&mut session, replication_network.is_some(), "a replication network")
                .await?;
            let spec = v1::CephSpec {
                pool: pool.unwrap_or_default(),
                failure_domain: failure_domain.unwrap_or_default(),
                network: network.unwrap_or_default(),
                replication_network: replication_network.unwrap_or_default(),
                disk_memory_bytes: disk_memory.map(|memory| memory.0),
            };
            let (write, kind) = write_of(&change);
            let request = v1::InitCephRequest { write, hosts: hosts.clone(), spec: Some(spec) };
            (view_of(send!(session, &kind, service_client, init_ceph, request)?)?, Goal::Monitors(hosts), change)
        }
        CephVerb::AddMonitor { host, change } => {
            let (write, kind) = write_of(&change);
            let request = v1::AddCephMonitorRequest { write, host: host.clone() };
            (
                view_of(send!(session, &kind, service_client, add_ceph_monitor, request)?)?,
                Goal::Monitors(vec![host]),
                change,
            )
        }
        CephVerb::AddDisk { host, device, erase, change } => {
            let (write, kind) = write_of(&change);
            let request = v1::AddCephDiskRequest {
                write,
                host: host.clone(),
                device: device.clone(),
                erase: erase.unwrap_or_default(),
            };
            let ceph = view_of(send!(session, &kind, service_client, add_ceph_disk, request)?)?;
            let goal = Goal::DiskUp(uid_of_disk(&ceph, &host, &device));
            (ceph, goal, change)
        }
        CephVerb::RemoveDisk { host, disk, change } => {
            let (write, kind) = write_of(&change);
            let request = v1::RemoveCephDiskRequest { write, host: host.clone(), disk: disk.clone() };
            let ceph = view_of(send!(session, &kind, service_client, remove_ceph_disk, request)?)?;
            let goal = Goal::DiskGone(uid_of_disk(&ceph, &host, &disk));
            (ceph, goal, change)
        }
    };
    if !change.waiting.no_wait {
        let mut progress = Progress::new(session.printer);
        let following = follow(&mut session.client, &mut progress, &goal, ceph);
        let hint = format!("'{STATUS_COMMAND}' shows how far it is");
        ceph = until_interrupted(following, change.waiting.wait_timeout, "change Ceph", hint).await?;
    }
    match goal.state(&ceph) {
        GoalState::Refused(reason) => Err(Failure::failed(single_line(reason)).code("BE-6150")),
        GoalState::Waiting(line) | GoalState::Reached(line) => {
            session.print(&ceph, |_| single_line(&line) + "\n")?;
            Ok(ExitStatus::Ok)
        }
    }
}

async fn status(mut session: Session<'_>) -> Result<ExitStatus, Failure> {
    let request = v1::GetCephRequest { consistency: session.consistency() };
    let Some(ceph) = send!(session, &RequestKind::Read, service_client, get_ceph, request)?.ceph else {
        let hint = "'berth ceph init' sets it up; 'berth pool show' is for a pool on another Ceph cluster";
        return Err(Failure::failed("Ceph is not set up on the hosts of this cluster").code("BE-2150").hint(hint));
    };
    let ceph = CephView::from(ceph);
    session.print(&ceph, |style| render::ceph::status(&ceph, style))?;
    Ok(ExitStatus::Ok)
}

fn view_of(answer: v1::CephAnswer) -> Result<CephView, Failure> {
    require_field(answer.ceph, "ceph").map(CephView::from)
}

/// Empty if there is none.
fn uid_of_disk(ceph: &CephView, host: &str, name: &str) -> String {
    let disk = ceph.status.disks.iter().find(|disk| disk.host == host && (disk.device == name || disk.name == name));
    disk.map_or_default(|disk| disk.uid.clone())
}

async fn follow(
    client: &mut Client,
    progress: &mut Progress<'_>,
    goal: &Goal,
    mut ceph: CephView,
) -> Result<CephView, Failure> {
    let request = v1::GetCephRequest { consistency: v1::Consistency::Linearizable.into() };
    let call = |channel, request| async move { service_client(channel).get_ceph(request).await };
    while let GoalState::Waiting(line) = goal.state(&ceph) {
        progress.update_once(&single_line(line));
        tokio::time::sleep(POLL_INTERVAL).await;
        match client.try_call(request, call).await? {
            Attempt::Answered(answer) => ceph = view_of(answer)?,
            Attempt::Retry(message) => progress.update_once(&message),
        }
    }
    Ok(ceph)
}

impl Goal {
    fn state(&self, ceph: &CephView) -> GoalState {
        let find = |uid: &String| ceph.status.disks.iter().find(|disk| disk.uid == *uid);
        match self {
            Self::Monitors(names) => state_of_monitors(ceph, names),
            Self::DiskUp(uid) => match find(uid).filter(|disk| disk.state != "Removing") {
                Some(disk) => state_of_new_disk(ceph, disk),
                None => GoalState::Refused("another command has removed the disk".into()),
            },
            Self::DiskGone(uid) => match find(uid) {
                Some(disk) => waiting_for_disk(ceph, disk, "emptying the disk"),
                None => GoalState::Reached("the disk has left Ceph".into()),
            },
        }
    }
}

fn first_problem<'a>(hosts: impl IntoIterator<Item = &'a CephHostView>) -> Option<String> {
    hosts.into_iter().find(|host| !host.problem.is_empty()).map(|host| format!("{}: {}", host.name, host.problem))
}

fn state_of_monitors(ceph: &CephView, names: &[String]) -> GoalState {
    let hosts: Vec<_> = ceph.status.hosts.iter().filter(|host| names.contains(&host.name)).collect();
    let up = hosts.iter().filter(|host| host.monitor == Some("Up")).count();
    match first_problem(hosts) {
        Some(problem) if ceph.status.stage == "Checking" => GoalState::Refused(problem),
        Some(problem) => GoalState::Waiting(problem),
        None if up < names.len() => GoalState::Waiting(format!("{up} of {} monitors are up", names.len())),
        None => GoalState::Reached(format!(
            "monitors are up on {}; pool {}",
            names.join(", "),
            render::ceph::pool_state(ceph)
        )),
    }
}

fn state_of_new_disk(ceph: &CephView, disk: &CephDiskView) -> GoalState {
    let (CephDiskView { host, device, name, message, .. }, status) = (disk, &ceph.status);
    let pool = format!("pool {}", render::ceph::pool_state(ceph));
    match disk.state.as_str() {
        "Refused" => GoalState::Refused(format!("{host}: {message}")),
        "Adding" => waiting_for_disk(ceph, disk, &format!("preparing {device}")),
        "Up" if status.stage == "NeedsDisks" && status.missing_domains == 0 => {
            GoalState::Waiting(first_problem(&status.hosts).unwrap_or(pool))
        }
        "Up" => GoalState::Reached(format!("{device} of {host} is {name}; {pool}")),
        _ => waiting_for_disk(ceph, disk, &format!("waiting until {name} is up")),
    }
}

fn waiting_for_disk(ceph: &CephView, disk: &CephDiskView, activity: &str) -> GoalState {
    let problem = first_problem(ceph.status.hosts.iter().filter(|host| host.name == disk.host));
    let detail = if disk.message.is_empty() { activity } else { &disk.message };
    GoalState::Waiting(problem.unwrap_or_else(|| format!("{}: {detail}", disk.host)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn third_disk_is_awaited_until_the_pool_exists() {
        use v1::CephDiskState::{Down, Refused, Up};
        use v1::CephStage::{Complete, NeedsDisks};
        let state = |disk: v1::CephDiskState, stage: v1::CephStage, missing_domains| {
            let disks = vec![v1::CephDisk { uid: "a".into(), state: disk.into(), ..Default::default() }];
            Goal::DiskUp("a".into())
                .state(&v1::Ceph { stage: stage.into(), disks, missing_domains, ..Default::default() }.into())
        };
        assert!(matches!(state(Refused, NeedsDisks, 1), GoalState::Refused(_)));
        assert!(matches!(state(Down, NeedsDisks, 1), GoalState::Waiting(_)));
        assert!(matches!(state(Up, NeedsDisks, 1), GoalState::Reached(_)));
        assert!(matches!(state(Up, NeedsDisks, 0), GoalState::Waiting(_)));
        assert!(matches!(state(Up, Complete, 0), GoalState::Reached(_)));
    }
}
