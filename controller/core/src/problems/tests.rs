//! The list, and the messages that the leader's loop makes of it.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use berth_model::host::Liveness;
use berth_model::problem::{Message, MessageContent, Severity};
use berth_model::session::UserData;
use berth_model::settings::{Receiver, Silence};
use berth_model::testing::{MachineShape, host_uid, name, operator_actor};
use berth_model::{Actor, Millis, Uid};
use berth_state::Body;
use berth_state::settings::SettingsCommand;
use berth_state::testing::World;

use super::*;
use crate::Control;
use crate::in_memory::{SilentHosts, TestController};
use crate::leader::{self, AnyDuty, Notifier, NotifyPort};

#[derive(Default)]
struct Server {
    is_away: bool,
    /// The numbers of problems that have begun and ended, in each message.
    received: Vec<(usize, usize)>,
    /// The open problems that each has counted.
    signs_of_life: Vec<usize>,
}

#[async_trait::async_trait]
impl NotifyPort for Mutex<Server> {
    async fn observe(&self) -> Vec<Problem> {
        Vec::new()
    }

    async fn send(&self, _: &Receiver, _: Option<UserData>, message: &Message) -> Result<(), String> {
        let mut server = self.lock().unwrap();
        match &message.content {
            _ if server.is_away => return Err("it is away".into()),
            MessageContent::Changes { begun, ended, .. } => server.received.push((begun.len(), ended.len())),
            MessageContent::SignOfLife { open_problems } => server.signs_of_life.push(*open_problems),
            MessageContent::Test => {}
        }
        Ok(())
    }
}

struct Site {
    control: Control,
    server: Arc<Mutex<Server>>,
}

impl Site {
    fn with_hosts(count: u32) -> Self {
        let mut world = World::new();
        for number in 1..=count {
            world.add_host(number, MachineShape::with_cores(2).inventory());
        }
        let sign_of_life = Some(Millis::seconds(86_400));
        let receiver = Receiver { min_severity: Severity::Critical, sign_of_life, ..Receiver::default() };
        world.apply_ok(SettingsCommand::PutReceiver { name: name("ops"), receiver }.into());
        Self { control: TestController::new(&world.cluster, |_, _| {}).control, server: Arc::default() }
    }

    /// A new leader sees these hosts change one after the other, and leads for some minutes. Returns the new messages.
    async fn lead(&self, hosts: impl IntoIterator<Item = u32>, liveness: Liveness) -> Vec<(usize, usize)> {
        let server = Arc::clone(&self.server);
        let duties = move |_| vec![AnyDuty::new(Notifier::new(server.clone()))];
        let leader = tokio::spawn(leader::run(self.control.clone(), Arc::new(SilentHosts), duties));
        for host in hosts {
            self.control.propose_internal(Body::SetLiveness { host: host_uid(host.into()), liveness }).await.unwrap();
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
        tokio::time::sleep(Duration::from_secs(150)).await;
        leader.abort();
        std::mem::take(&mut self.server.lock().unwrap().received)
    }
}

#[tokio::test(start_paused = true)]
async fn lost_rack_is_one_message() {
    for (hosts, listed) in [(40, 40), (110, MAX_OF_KIND + 1)] {
        let site = Site::with_hosts(hosts);
        assert_eq!(site.lead(1..=hosts, Liveness::Lost).await, [(listed, 0)]);
        assert_eq!(site.lead([], Liveness::Lost).await, []);
        assert_eq!(site.lead(1..=hosts, Liveness::Alive).await, [(0, listed)]);
        assert_eq!(site.server.lock().unwrap().signs_of_life.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_outlast_leaders_and_an_absent_server() {
    let site = Site::with_hosts(1);
    let kinds = || {
        let problems = find(&site.control.applied_state(), Vec::new(), site.control.now());
        problems.into_iter().map(|own| own.kind).collect::<Vec<_>>()
    };
    site.server.lock().unwrap().is_away = true;
    site.lead([1], Liveness::Lost).await;
    assert_eq!(kinds(), ["HostLost", "ReceiverFails"]);
    site.lead([1], Liveness::Alive).await;
    site.server.lock().unwrap().is_away = false;
    assert_eq!(site.lead([], Liveness::Alive).await, [(1, 0), (0, 1)]);
    assert!(kinds().is_empty() && site.control.applied_state().notifications.as_ref().unwrap().events.is_empty());
}

#[tokio::test(start_paused = true)]
async fn silence_delays_only_what_it_covers() {
    let (site, kind, object) = (Site::with_hosts(3), "HostLost".to_owned(), "h1".to_owned());
    let (until, comment) = (site.control.now().plus(Millis::seconds(3600)), String::new());
    let silence = Silence { kind: kind.clone(), object: object.clone(), until, comment, author: "ada".into() };
    site.control.propose_internal(SettingsCommand::PutSilence(silence).into()).await.unwrap();
    assert_eq!(site.lead(1..=3, Liveness::Lost).await, [(2, 0)]);
    site.control.propose_internal(SettingsCommand::DeleteSilence { kind, object }.into()).await.unwrap();
    assert_eq!(site.lead([], Liveness::Lost).await, [(1, 0)]);
}

#[tokio::test(start_paused = true)]
async fn sign_of_life_counts_what_is_not_yet_announced() {
    let site = Site::with_hosts(1);
    site.control.propose_internal(Body::SetLiveness { host: host_uid(1), liveness: Liveness::Lost }).await.unwrap();
    site.lead([], Liveness::Lost).await;
    assert_eq!(site.server.lock().unwrap().signs_of_life, [1]);
}

#[test]
fn gaps_are_bridged_and_a_worse_problem_is_news() {
    let (mut world, mut grouping, mut sent) = (World::new(), Grouping::default(), Vec::new());
    world.apply_ok(SettingsCommand::PutReceiver { name: name("ops"), receiver: Receiver::default() }.into());
    for second in (0..2400).step_by(5) {
        let severity = if second < 1200 { Severity::Warning } else { Severity::Critical };
        let current =
            Vec::from_iter((second % 90 < 50).then(|| Problem { severity, ..Kind::VmFailing.of("default/web", "") }));
        let times = (Millis::seconds(second), world.now);
        if let Some((begun, ended)) =
            grouping.decide(&world.cluster, &current, times, crate::liveness::TimeScale::default())
        {
            sent.push((begun.len(), ended.len()));
            world.apply_ok(SettingsCommand::NoteProblems { message: Uid::from_bits(1), begun, ended }.into());
        }
    }
    assert_eq!((sent, world.cluster.notifications.unwrap().events.len()), (vec![(1, 0); 2], 2));
}

#[test]
fn member_sees_only_the_problems_of_its_project() {
    let mut world = World::new();
    for (account, role, project) in
        [(operator_actor().name.as_str(), "cluster-admin", None), ("bo", "viewer", Some("default"))]
    {
        let grants = [berth_model::access::Grant { role: name(role), project: project.map(name) }].into();
        let uid: Uid = account.parse().unwrap();
        world.apply_ok(Body::CreateAccount { uid, name: name(account), labels: [].into(), grants });
    }
    let reader = Reader::of(Actor { name: "bo".into(), ..operator_actor() }, Arc::new(world.cluster));
    assert!(may_read(&reader, &Kind::VmFailing.of("default/web", "")));
    assert!(!may_read(&reader, &Kind::HostLost.of("default", "")));
    assert!(!Kind::ALL.iter().any(|kind| may_read(&reader, &kind.of("shop/web", ""))));
}

#[test]
fn each_alert_is_a_problem_or_has_a_reason() {
    let of_rates = ["StepsFail", "LedgerSlow", "VmFiguresOld", "VmKeptWaitingForCpu", "VmDiskSlow"];
    let of_lost_hosts = ["HostDaemonDown", "HostWithoutSession", "HostFenced", "HostCutOff", "NoWitness"];
    let of_certificates = ["CertificateExpires", "WebCertificateExpires"];
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let others = [&of_rates[..], &of_lost_hosts, &of_certificates].concat();
    let pages = Kind::ALL.iter().map(|kind| kind.of("", "").runbook);
    let pages: Vec<_> = pages
        .chain(others.iter().map(|name| format!("docs/runbooks/Berth{name}.md")))
        .map(|page| root.join(page))
        .collect();
    assert_eq!(pages.iter().find(|page| !page.exists()), None);
    let mut runbooks = std::fs::read_dir(root.join("docs/runbooks")).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(runbooks.find(|runbook| !pages.contains(runbook)), None);
}
