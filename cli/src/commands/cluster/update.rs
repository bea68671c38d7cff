//! `berth cluster update`: installs a new version of the system image on one machine after the other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_proto::v1;
use berth_proto::v1::host_service_client::HostServiceClient;
use berth_proto::v1::install_update_input::Input;
use berth_proto::v1::system_service_client::SystemServiceClient;
use berth_view::API_VERSION;
use serde::Serialize;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::super::{Session, confirm, vm};
use super::fetch_status;
use crate::client::{AttemptError, Client, RequestKind, RetryDecision, classify};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::render::counted;
use crate::settings::Settings;

/// Size of the parts in which the file is sent.
const PART_BYTES: usize = 256 << 10;
/// How long one machine may take to receive and install the file, and then to restart. A version that does not work is tried
/// three times before the machine returns to the one before.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// A machine, which can be a controller and a host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Machine {
    /// Name of the host, or of the controller if it is not a host.
    name: String,
    /// Address of the controller's API.
    #[serde(skip_serializing_if = "Option::is_none")]
    controller: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    /// VMs that restart, as `project/name`.
    vms: Vec<String>,
    is_leader: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct UpdateView {
    api_version: &'static str,
    kind: &'static str,
    version: String,
    /// Machines that were updated, in this order.
    updated: Vec<Machine>,
}

pub(in crate::commands) async fn run(
    mut session: Session<'_>,
    file: PathBuf,
    only: &[String],
    yes: bool,
) -> Result<ExitStatus, Failure> {
    let version = berth_update::file::read_version(&file).map_err(|error| Failure::usage(format!("{error:#}")))?;
    let machines = list_machines(&mut session).await?;
    if let Some(unknown) = only.iter().find(|name| machines.iter().all(|machine| machine.name != **name)) {
        let known: Vec<_> = machines.iter().map(|machine| machine.name.as_str()).collect();
        return Err(Failure::usage(format!("there is no machine {unknown:?}")).hint(known.join(", ")));
    }
    let mut outdated = Vec::new();
    for machine in machines.into_iter().filter(|machine| only.is_empty() || only.contains(&machine.name)) {
        let system = read_system(&mut session, &machine).await?;
        if system.version.is_empty() {
            return Err(Failure::failed(format!("{} does not run Berth's system image", machine.name))
                .code("BE-6030")
                .hint("upgrade its packages, and name the machines to update with --machine"));
        }
        if system.version == version {
            session.printer.print_note(&format!("{} runs version {version} already", machine.name));
        } else {
            outdated.push(machine);
        }
    }
    if !outdated.is_empty() {
        session.printer.print_note(&plan_text(&outdated, &version));
        confirm::confirm(&mut session, "this restarts these machines and VMs, one machine at a time", yes).await?;
    }
    for machine in &outdated {
        update_machine(&mut session, machine, &file, &version).await?;
        session.printer.print_note(&format!("{} runs version {version}", machine.name));
    }
    let view = UpdateView { api_version: API_VERSION, kind: "SystemUpdate", version, updated: outdated };
    let machines = counted(view.updated.len(), "machine");
    session.print(&view, |_| format!("updated {machines} to version {}\n", view.version))?;
    Ok(ExitStatus::Ok)
}

/// All machines of the cluster. Those that are only hosts come first, and that of the leader last.
async fn list_machines(session: &mut Session<'_>) -> Result<Vec<Machine>, Failure> {
    let status = fetch_status(session, v1::Consistency::Linearizable).await?;
    let mut vms: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for vm in vm::list::fetch(session, String::new(), String::new()).await?.0 {
        let name = format!("{}/{}", vm.metadata.project, vm.metadata.name);
        vms.entry(vm.status.host.clone()).or_default().push(name);
    }
    let (mut hosts, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListHostsRequest { page_token, ..v1::ListHostsRequest::default() };
        let call = |channel, request| async move { HostServiceClient::new(channel).list_hosts(request).await };
        let page = session.client.call(&RequestKind::Read, request, call).await?;
        hosts.extend(page.hosts.into_iter().map(|host| (host.meta.unwrap_or_default().name, host.address)));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    Ok(group(&status, hosts, &mut vms))
}

/// A controller and a host with the same IP address are one machine.
fn group(
    status: &v1::ClusterStatus,
    hosts: Vec<(String, String)>,
    vms: &mut BTreeMap<String, Vec<String>>,
) -> Vec<Machine> {
    let without_port = |address: &str| address.rsplit_once(':').map_or(address, |(ip, _)| ip).to_owned();
    let mut machines: Vec<Machine> = hosts
        .into_iter()
        .map(|(name, address)| {
            let member =
                status.members.iter().find(|member| without_port(&member.api_address) == without_port(&address));
            Machine {
                controller: member.map(|member| member.api_address.clone()),
                host: Some(name.clone()),
                vms: vms.remove(&name).unwrap_or_default(),
                is_leader: member.is_some_and(|member| member.name == status.leader),
                name,
            }
        })
        .collect();
    for member in &status.members {
        if machines.iter().all(|machine| machine.controller.as_ref() != Some(&member.api_address)) {
            machines.push(Machine {
                name: member.name.clone(),
                controller: Some(member.api_address.clone()),
                host: None,
                vms: Vec::new(),
                is_leader: member.name == status.leader,
            });
        }
    }
    machines.sort_by_key(|machine| (machine.is_leader, machine.controller.is_some(), machine.name.clone()));
    machines
}

fn plan_text(machines: &[Machine], version: &str) -> String {
    let lines = machines.iter().map(|machine| {
        let vms = if machine.vms.is_empty() { "no VMs".to_owned() } else { machine.vms.join(", ") };
        format!("\n  {}: {vms}", machine.name)
    });
    format!("version {version} will be installed on these machines; their VMs restart:{}", lines.collect::<String>())
}

/// A client that reaches the machine: for a host any controller, otherwise only the controller itself.
fn client_for(session: &Session<'_>, machine: &Machine) -> Result<(Client, String), Failure> {
    match (&machine.host, &machine.controller) {
        (None, Some(address)) => {
            let settings = Settings { endpoints: vec![address.clone()], ..Settings::load(&session.global)? };
            Ok((Client::new(&settings, |_| {})?, String::new()))
        }
        (host, _) => Ok((session.client.clone(), host.clone().unwrap_or_default())),
    }
}

async fn read_system(session: &mut Session<'_>, machine: &Machine) -> Result<v1::SystemInfo, Failure> {
    let (mut client, host) = client_for(session, machine)?;
    let call = |channel, request| async move { SystemServiceClient::new(channel).get_system(request).await };
    client.call(&RequestKind::Read, v1::GetSystemRequest { host }, call).await
}

/// Installs the file on one machine, and waits until it runs the new version and takes part in the cluster again.
async fn update_machine(
    session: &mut Session<'_>,
    machine: &Machine,
    file: &Path,
    version: &str,
) -> Result<(), Failure> {
    let name = &machine.name;
    let (client, host) = client_for(session, machine)?;
    let mut progress = Progress::new(session.printer);
    progress.update(format!("installing version {version} on {name}"));
    let installed = timeout(MACHINE_TIMEOUT, send_file(client, host, file)).await;
    installed.map_err(|_| Failure::failed(format!("{name} did not install the update in time")).code("BE-6030"))??;
    progress.update(format!("{name} restarts"));
    drop(progress);
    // While the machine restarts, it is normal that nobody answers.
    let client = session.client.clone();
    session.client = client.without_notes();
    let returned = wait_for_return(session, machine, version).await;
    session.client = client;
    returned
}

async fn wait_for_return(session: &mut Session<'_>, machine: &Machine, version: &str) -> Result<(), Failure> {
    let (name, started) = (&machine.name, Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        let passed = started.elapsed();
        if passed > MACHINE_TIMEOUT {
            return Err(Failure::failed(format!("{name} did not return after the update")).code("BE-6030"));
        }
        // While the machine restarts, nobody can answer for it.
        let Ok(system) = read_system(session, machine).await else { continue };
        let has_restarted = Duration::from_millis(system.uptime_ms) < passed;
        if has_restarted && system.version != version {
            return Err(Failure::failed(format!(
                "version {version} does not work on {name}, which returned to version {}; no further machine is updated",
                system.version
            ))
            .code("BE-6030")
            .hint("the log of the failed starts is on that machine: 'journalctl --list-boots'"));
        }
        if has_restarted && is_member(session, machine).await.unwrap_or_default() {
            return Ok(());
        }
    }
}

/// Whether the machine takes part in the cluster: a controller without lag, and a host that is alive.
async fn is_member(session: &mut Session<'_>, machine: &Machine) -> Result<bool, Failure> {
    let status = fetch_status(session, v1::Consistency::Linearizable).await?;
    let is_current =
        |member: &v1::Member| member.reachable && member.trouble.is_empty() && member.lag.unwrap_or(0) < 100;
    let controls = machine
        .controller
        .as_ref()
        .is_none_or(|address| status.members.iter().any(|member| member.api_address == *address && is_current(member)));
    let Some(host) = &machine.host else { return Ok(controls) };
    let request = v1::GetHostRequest { name: host.clone(), ..v1::GetHostRequest::default() };
    let call = |channel, request| async move { HostServiceClient::new(channel).get_host(request).await };
    let host = session.client.call(&RequestKind::Read, request, call).await?.host.unwrap_or_default();
    Ok(controls && host.liveness() == v1::Liveness::Alive)
}

async fn send_file(mut client: Client, host: String, file: &Path) -> Result<(), Failure> {
    let mut file = File::open(file).await?;
    let channel = match client.channel(client.timeout()).await {
        Ok(channel) => channel,
        Err(error) => return Err(attempt_failure(&client, &error)),
    };
    let (sender, receiver) = mpsc::channel(4);
    let input = |input| v1::InstallUpdateInput { input: Some(input) };
    let sending = async move {
        if sender.send(input(Input::Target(v1::UpdateTarget { host }))).await.is_err() {
            return Ok(());
        }
        loop {
            let mut part = vec![0; PART_BYTES];
            let count = file.read(&mut part).await?;
            part.truncate(count);
            let next = if count == 0 { Input::End(v1::UpdateEnd {}) } else { Input::Data(part) };
            // If the receiver is gone, the answer of the call says why.
            if sender.send(input(next)).await.is_err() || count == 0 {
                return Ok::<_, std::io::Error>(());
            }
        }
    };
    let mut service = SystemServiceClient::new(channel);
    let (sent, installed) = tokio::join!(sending, service.install_update(ReceiverStream::new(receiver)));
    installed.map_err(|status| attempt_failure(&client, &AttemptError::from_status(&status)))?;
    Ok(sent?)
}

fn attempt_failure(client: &Client, error: &AttemptError) -> Failure {
    match classify(client.current_address(), error) {
        RetryDecision::Final(failure) => failure,
        RetryDecision::Retry { .. } => {
            Failure::failed(format!("the connection to {} broke during the update", client.current_address()))
                .code("BE-6030")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_come_first_and_the_leader_last() {
        let member = |name: &str, address: &str| v1::Member {
            name: name.into(),
            api_address: address.into(),
            ..v1::Member::default()
        };
        let status = v1::ClusterStatus {
            leader: "c1".into(),
            members: vec![member("c1", "10.0.0.1:7440"), member("c2", "10.0.0.2:7440")],
            ..v1::ClusterStatus::default()
        };
        let hosts = [("h1", "10.0.0.1:7443"), ("h4", "10.0.0.4:7443")];
        let hosts = hosts.map(|(name, address)| (name.to_owned(), address.to_owned())).to_vec();
        let mut vms = BTreeMap::from([("h1".to_owned(), vec!["shop/db".to_owned()])]);
        let machines = group(&status, hosts, &mut vms);
        let names: Vec<_> = machines.iter().map(|machine| machine.name.as_str()).collect();
        assert_eq!(names, ["h4", "c2", "h1"]);
        assert_eq!(machines[2].controller.as_deref(), Some("10.0.0.1:7440"));
        let text = plan_text(&machines, "0.3");
        assert!(text.ends_with("\n  h4: no VMs\n  c2: no VMs\n  h1: shop/db"), "{text}");
    }
}
