//! A receiver of messages whose server refuses some of them and loses some answers. It must learn of each beginning and each end
//! once, and in order.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use berth_control::leader::NotifyPort;
use berth_control::problems::Kind;
use berth_model::Name;
use berth_model::problem::{Message, MessageContent, Problem, Severity};
use berth_model::session::UserData;
use berth_model::settings::Receiver;
use berth_rng::Rng;
use berth_state::Cluster;
use berth_state::settings::SettingsCommand;

use crate::tally::EventGroup;
use crate::world::World;

const NOTHING_LOST: &str = "a receiver learns of each beginning and end once";

#[derive(Debug)]
pub(in crate::world) struct Server(Mutex<Inbox>);

#[derive(Debug)]
struct Inbox {
    rng: Rng,
    is_reliable: bool,
    /// By ID.
    messages: BTreeMap<String, MessageContent>,
    open: BTreeMap<String, Severity>,
    /// The operator renews a certificate when told of it, so that each night has a beginning and an end.
    has_renewed: bool,
    /// What each message since the last check was, or what was wrong with it.
    unchecked: Vec<Result<&'static str, String>>,
}

impl Server {
    pub(super) fn new(rng: Rng) -> Self {
        let (messages, open) = (BTreeMap::new(), BTreeMap::new());
        Self(Mutex::new(Inbox { rng, is_reliable: false, messages, open, has_renewed: false, unchecked: Vec::new() }))
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn expiring_certificate() -> Problem {
    Kind::CertificateExpires.of("c1", "")
}

#[async_trait]
impl NotifyPort for Server {
    async fn observe(&self) -> Vec<Problem> {
        if self.inbox().has_renewed { Vec::new() } else { vec![expiring_certificate()] }
    }

    async fn send(&self, _: &Receiver, _: Option<UserData>, message: &Message) -> Result<(), String> {
        let mut inbox = self.inbox();
        inbox.fail_by_chance("the server is away")?;
        let result = inbox.receive(message);
        inbox.unchecked.push(result);
        inbox.fail_by_chance("the answer was lost")
    }
}

impl Inbox {
    fn fail_by_chance(&mut self, reason: &str) -> Result<(), String> {
        if !self.is_reliable && self.rng.chance(30) { Err(reason.into()) } else { Ok(()) }
    }

    fn receive(&mut self, message: &Message) -> Result<&'static str, String> {
        match self.messages.insert(message.id.clone(), message.content.clone()) {
            Some(earlier) if earlier == message.content => return Ok("message repeated"),
            Some(earlier) => return Err(format!("{message:?} has the ID of {earlier:?}")),
            None => {}
        }
        let MessageContent::Changes { begun, ended, follows_gap: false } = &message.content else {
            return Err(format!("{message:?} is not expected"));
        };
        for problem in begun {
            self.has_renewed |= problem.key == expiring_certificate().key;
            if self.open.insert(problem.key.clone(), problem.severity) >= Some(problem.severity) {
                return Err(format!("{} begins again", problem.key));
            }
        }
        for problem in ended {
            self.open.remove(&problem.key).ok_or_else(|| format!("{} ends without a beginning", problem.key))?;
        }
        Ok("message received")
    }
}

pub(super) fn add_receiver() -> SettingsCommand {
    let receiver = Receiver { min_severity: Severity::Info, ..Receiver::default() };
    SettingsCommand::PutReceiver { name: Name::default_project(), receiver }
}

pub(super) fn remove_receiver() -> SettingsCommand {
    SettingsCommand::DeleteReceiver { name: Name::default_project() }
}

impl World {
    pub(super) fn check_inbox(&mut self) {
        let Some(server) = &self.site.mail_server else { return };
        server.inbox().is_reliable = self.are_faults_over;
        let unchecked = std::mem::take(&mut server.inbox().unchecked);
        for result in unchecked {
            match result {
                Ok(event) => self.checker.count_event(EventGroup::Other, event),
                // A restored state has forgotten what was sent.
                Err(_) if self.restored_at > 0 => {}
                Err(details) => self.checker.record_violation(NOTHING_LOST, format_args!("{details}")),
            }
        }
    }

    pub(super) fn find_missing_message(&self, state: &Cluster) -> Option<String> {
        let log = state.notifications.as_ref().filter(|_| self.restored_at == 0)?;
        let inbox = self.site.mail_server.as_ref()?.inbox();
        let is_mended = |key: &String| *key == expiring_certificate().key || key.starts_with(Kind::HostLost.name());
        let announced =
            log.open.values().filter(|problem| problem.object_kind != "receiver").map(|problem| &problem.key);
        let is_informed = inbox.has_renewed && inbox.open.keys().eq(announced) && !inbox.open.keys().any(is_mended);
        (!is_informed).then(|| format!("the receiver knows {:?}, the cluster {:?}", inbox.open.keys(), log.open.keys()))
    }
}
