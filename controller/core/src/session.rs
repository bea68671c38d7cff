//! The controller's side of one host session, without I/O.
//!
//! ```text
//!   Hello -> Welcomed -> (linearizable read) -> Serving
//! ```
//!
//! The driver passes messages and changes to it and executes what it returns. The first desired set is sent only from
//! a view that was read linearizably after the Hello (invariant: No start without a lease); later ones are deltas.

mod guesses;

use std::sync::Arc;

use berth_model::credential::Authority;
use berth_model::failover::KeeperOrder;
use berth_model::host::{Host, Liveness, OtherMachine};
use berth_model::session::{Hello, KEEPER_PROTOCOL, Report, SUPPORTED_PROTOCOLS, ToController, ToHost, Trust, Welcome};
use berth_model::{Actor, ActorRole, ClusterId, HostUid, Incarnation, Millis, Name, Revision, Term, Timestamp, VmUid};
use berth_state::{Batch, Body, Cluster, Command, HostFacts};

use self::guesses::Guesses;
use crate::desired::{ChangedVms, DesiredSetDelta, SentSet};
use crate::error::Error;
use crate::liveness::{HEARTBEAT_INTERVAL, START_LEASE, TimeScale};
use crate::ports::Seal;
use crate::report_limits;

/// Identity of this leader, for comparison with what the host has seen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderIdentity {
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
    /// The term in which this member leads.
    pub term: Term,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SessionRefusal {
    /// The host belongs to another cluster.
    #[error("host {host} belongs to cluster {theirs}, not to {ours}; to move it here, give it an empty data directory")]
    OtherCluster {
        host: String,
        /// Cluster ID of the host.
        theirs: ClusterId,
        /// Cluster ID of this controller.
        ours: ClusterId,
    },
    /// The host has seen a later restore of the cluster than this controller.
    #[error(
        "host {host} has seen incarnation {host_incarnation} of the cluster, but the data of this controller is an older \
         copy with incarnation {own_incarnation}; start the controllers with their newest data, or restore the newest backup"
    )]
    StaleCluster {
        host: String,
        /// Incarnation that the host has seen.
        host_incarnation: Incarnation,
        /// Incarnation of this controller.
        own_incarnation: Incarnation,
    },
    /// The UID of the host belongs to another host.
    #[error(
        "host {host} claims the uid {uid}, which belongs to host {owner_name}; restore its own data directory, or use \
         an empty one to let it join as a new host"
    )]
    IdentityTaken {
        /// Name in the host's certificate.
        host: String,
        /// UID in the Hello.
        uid: HostUid,
        /// Name of the host to which the UID belongs.
        owner_name: Name,
    },
    /// The name of the host belongs to another host.
    #[error(
        "the name {name:?} belongs to host {owner_uid}; restore the data directory of that host, or run 'berth host \
         remove {name}' and let this one join again, or give it another name"
    )]
    NameTaken {
        name: Name,
        /// UID of the host to which the name belongs.
        owner_uid: HostUid,
    },
    #[error("host {host} supports protocol {theirs}, this controller {ours}; upgrade the older of the two")]
    NoCommonProtocol {
        host: String,
        /// Protocol versions of the host.
        theirs: String,
        /// Protocol versions of this controller.
        ours: String,
    },
    /// The certificate has another name than the Hello.
    #[error("the host's name is {hello_name:?}, but its certificate is for {certificate_name:?}")]
    NameMismatch {
        /// Name in the Hello.
        hello_name: String,
        /// Name in the certificate.
        certificate_name: String,
    },
    #[error("{}", machine.describe(host))]
    OtherMachine { host: Name, machine: OtherMachine },
}

impl SessionRefusal {
    /// Error code `BE-NNNN` of the refusal.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::OtherCluster { .. } | Self::StaleCluster { .. } => "BE-5007",
            Self::NoCommonProtocol { .. } => "BE-5006",
            Self::NameMismatch { .. } | Self::IdentityTaken { .. } => "BE-4003",
            Self::NameTaken { .. } => "BE-2001",
            Self::OtherMachine { .. } => "BE-2230",
        }
    }
}

/// What the driver must do after a message.
#[derive(Clone, PartialEq, Debug)]
pub enum SessionAction {
    Reply(ToHost),
    /// Propose these commands in this order, and acknowledge the report after they are committed.
    Propose {
        /// Sequence number of the report; starts at 1 in each session.
        report_number: u64,
        /// Commands for one log entry.
        bodies: Vec<Body>,
    },
}

/// Turns the commands of a host session into a log entry. The host is the actor, and apply accepts only what a host
/// reports about itself.
pub fn build_host_batch(host: &Name, bodies: Vec<Body>, at: Timestamp) -> Batch {
    let actor = Actor { role: ActorRole::Host, name: host.to_string() };
    let commands = bodies.into_iter().map(|body| Command { request: None, actor: actor.clone(), body }).collect();
    Batch { proposed_at: at, commands }
}

/// What a session has told the keeper of its host.
#[derive(Debug)]
enum KeeperChannel {
    /// The daemon is of a release without a keeper.
    Unsupported,
    New,
    Open {
        sent_order: Option<KeeperOrder>,
    },
}

#[derive(Debug)]
pub struct HostSession {
    keeper: KeeperChannel,
    /// The fence that the host had when the session began, which its first report answers.
    first_fence: Option<Revision>,
    facts: HostFacts,
    /// Revision of the last desired set that was sent, and its VMs; none before the first set.
    last_sent_set: Option<(Revision, SentSet)>,
    /// Whether a view was skipped because it was older, so that changes may have been missed.
    has_skipped_view: bool,
    /// Whether the host was alive in the last view.
    is_alive: bool,
    /// In the last view.
    cluster_version: u32,
    /// The first cluster version that could not store all fields of a report.
    left_out_at: Option<u32>,
    guesses: Guesses,
    sent_controller_addresses: Vec<String>,
    /// The authority as it was last sent to the host.
    sent_authority: Option<Arc<Authority>>,
    last_report_number: u64,
    pub(crate) time_scale: TimeScale,
}

impl HostSession {
    /// Accepts a host or returns the reason why not. `proved` is the name in its certificate. Send the Welcome only
    /// after a linearizable read in this term that started after the Hello; a deposed leader fails that read.
    pub fn accept(
        leader: LeaderIdentity,
        hello: &Hello,
        certified_name: &str,
    ) -> Result<(Self, ToHost), SessionRefusal> {
        let host = hello.name.to_string();
        if host != certified_name {
            return Err(SessionRefusal::NameMismatch { hello_name: host, certificate_name: certified_name.to_owned() });
        }
        if let Some(theirs) = hello.cluster.filter(|theirs| *theirs != leader.cluster) {
            return Err(SessionRefusal::OtherCluster { host, theirs, ours: leader.cluster });
        }
        if hello.incarnation > leader.incarnation {
            return Err(SessionRefusal::StaleCluster {
                host,
                host_incarnation: hello.incarnation,
                own_incarnation: leader.incarnation,
            });
        }
        // The Welcome is sent only after a majority confirmed, after the Hello, that there is no higher term than
        // this one.
        let overrides = (hello.incarnation == leader.incarnation && hello.term > leader.term).then_some(hello.term);
        let range = |range: berth_model::session::ProtocolRange| format!("{} to {}", range.oldest, range.newest);
        let protocol = SUPPORTED_PROTOCOLS.newest_common(hello.protocol).ok_or_else(|| {
            SessionRefusal::NoCommonProtocol { host, theirs: range(hello.protocol), ours: range(SUPPORTED_PROTOCOLS) }
        })?;
        let facts = HostFacts {
            uid: hello.host,
            name: hello.name.clone(),
            address: hello.address.clone(),
            boot_id: hello.boot.clone(),
        };
        let welcome = ToHost::Welcome(Welcome {
            cluster: leader.cluster,
            incarnation: leader.incarnation,
            term: leader.term,
            protocol,
            heartbeat_every: HEARTBEAT_INTERVAL,
            overrides,
        });
        Ok((
            Self {
                facts,
                keeper: if protocol >= KEEPER_PROTOCOL { KeeperChannel::New } else { KeeperChannel::Unsupported },
                first_fence: None,
                last_sent_set: None,
                has_skipped_view: false,
                is_alive: false,
                cluster_version: 0,
                left_out_at: None,
                guesses: Guesses::default(),
                sent_controller_addresses: Vec::new(),
                sent_authority: None,
                last_report_number: 0,
                time_scale: TimeScale::default(),
            },
            welcome,
        ))
    }

    /// Rejects a host that uses the UID or name of another one, because a host certificate gives access to that
    /// host's VMs and their secrets only. `view` must have been read linearizably after the Hello.
    pub fn check_identity(&self, view: &Cluster) -> Result<(), SessionRefusal> {
        let HostFacts { uid, name, .. } = &self.facts;
        if let Some(stored) = view.hosts.get(uid).filter(|stored| stored.meta.name != *name) {
            return Err(SessionRefusal::IdentityTaken {
                host: name.to_string(),
                uid: *uid,
                owner_name: stored.meta.name.clone(),
            });
        }
        match view.host_by_name(name) {
            Some(holder) if holder.uid() != *uid => {
                Err(SessionRefusal::NameTaken { name: name.clone(), owner_uid: holder.uid() })
            }
            Some(_) | None => Ok(()),
        }
    }

    pub fn host(&self) -> HostUid {
        self.facts.uid
    }

    /// Name of the host, from its certificate.
    pub fn name(&self) -> &Name {
        &self.facts.name
    }

    /// The message that brings the host's desired set up to this view, if any, and the VMs that are left out because
    /// their user data cannot be decrypted, with the reasons. `concern` is what may have changed since the last call.
    /// The first call needs a view that was read linearizably after the Hello.
    pub fn desired_update(
        &mut self,
        view: &Cluster,
        changed_vms: &ChangedVms,
        seal: &dyn Seal,
    ) -> (Option<ToHost>, Vec<(VmUid, String)>) {
        let revision = view.revision;
        if self.last_sent_set.as_ref().is_some_and(|(sent_at, _)| revision < *sent_at) {
            self.has_skipped_view = true;
            return (None, Vec::new());
        }
        let is_alive = |host: &Arc<Host>| host.liveness == Liveness::Alive;
        self.is_alive = view.hosts.get(&self.host()).is_some_and(is_alive);
        self.cluster_version = view.info.map_or(0, |info| info.version);
        let (host, is_first) = (self.host(), self.last_sent_set.is_none());
        if is_first {
            self.first_fence = self.fence_in(view);
        }
        let is_behind = std::mem::take(&mut self.has_skipped_view);
        let changed_vms = if is_first || is_behind { &ChangedVms::All } else { changed_vms };
        let (sent_at, desired) = self.last_sent_set.get_or_insert_default();
        *sent_at = revision;
        desired.is_boot_unknown = view.hosts.get(&host).is_some_and(|stored| stored.boot != self.facts.boot_id);
        let DesiredSetDelta { entries, removed: forgotten, unreadable: unopened } =
            desired.update(view, host, changed_vms, seal);
        let message = if is_first {
            Some(ToHost::DesiredSet { revision, entries })
        } else if entries.is_empty() && forgotten.is_empty() {
            None
        } else {
            Some(ToHost::DesiredDelta { revision, entries, forgotten })
        };
        (message, unopened)
    }

    /// The order for the keeper, if it has changed. It must be sent before [`Self::desired_update`] of the same view
    /// (invariant: Only a guarded VM fails over by lease).
    pub fn keeper_update(&mut self, view: &Cluster) -> Option<ToHost> {
        if self.last_sent_set.as_ref().is_some_and(|(sent_at, _)| view.revision < *sent_at) {
            return None;
        }
        let host = view.hosts.get(&self.host());
        let order = host.and_then(|host| view.keeper_order(host));
        match &mut self.keeper {
            KeeperChannel::Unsupported => return None,
            KeeperChannel::Open { sent_order } if *sent_order == order => return None,
            KeeperChannel::Open { sent_order } => sent_order.clone_from(&order),
            KeeperChannel::New => self.keeper = KeeperChannel::Open { sent_order: order.clone() },
        }
        Some(ToHost::Keeper(order))
    }

    /// What precedes the answer to a heartbeat of a guarded host without a fence. `view` must be taken after the heartbeat
    /// was recorded. A majority has confirmed this leader after `confirmed_at`.
    pub fn proof(
        &self,
        message: &ToController,
        view: &Cluster,
        confirmed_at: Option<Millis>,
        now: Millis,
    ) -> Option<ToHost> {
        let (ToController::Heartbeat { number }, KeeperChannel::Open { sent_order: Some(_) }) = (message, &self.keeper)
        else {
            return None;
        };
        let confirmed_ago = Millis(now.0.saturating_sub(confirmed_at?.0));
        self.fence_in(view).is_none().then_some(ToHost::Proof { heartbeat: *number, confirmed_ago })
    }

    fn fence_in(&self, view: &Cluster) -> Option<Revision> {
        view.hosts.get(&self.host())?.failover.fence.map(|fence| fence.id)
    }

    /// Whether the session must end, because a host reports only changes, but begins each session with everything.
    ///
    /// That is needed when what was left out of its reports can be stored or trusted now, and to end a new fence.
    pub fn needs_full_report(&self, view: &Cluster) -> bool {
        self.left_out_at.zip(view.info).is_some_and(|(then, now)| then < now.version && view.has_migrations())
            || self.guesses.needs_full_report()
            || self.fence_in(view).is_some_and(|fence| Some(fence) != self.first_fence)
    }

    /// A message with the controllers' addresses if they have changed since the last one.
    pub fn controllers_update(&mut self, mut addresses: Vec<String>) -> Option<ToHost> {
        addresses.sort_unstable();
        if addresses.is_empty() || addresses == self.sent_controller_addresses {
            return None;
        }
        self.sent_controller_addresses.clone_from(&addresses);
        Some(ToHost::Controllers { addresses })
    }

    /// A message with the trusted authorities and revoked controllers if they have changed since the last one.
    pub fn trust_update(&mut self, view: &Cluster) -> Option<ToHost> {
        let authority = view.authority.as_ref()?;
        if self.sent_authority.as_ref().is_some_and(|sent| Arc::ptr_eq(sent, authority)) {
            return None;
        }
        let of = |authority: &Arc<Authority>| {
            let controllers = authority.revoked.iter().filter(|ended| ended.who.role == ActorRole::Controller);
            let ended = controllers.map(|ended| (ended.who.name.clone(), ended.from)).collect();
            Trust { authorities: authority.trusted_certificates().unwrap_or_default(), revoked: ended }
        };
        let (before, now) = (self.sent_authority.as_ref().map_or_default(of), of(authority));
        self.sent_authority = Some(Arc::clone(authority));
        (now != before).then_some(ToHost::Trust(now))
    }

    /// The command for a report. None if it is out of sequence: a stream neither repeats nor reorders messages, so
    /// such a host is faulty.
    pub fn accept_report(&mut self, report: Report) -> Option<Body> {
        if report.number != self.last_report_number + 1 {
            return None;
        }
        self.last_report_number = report.number;
        Some(Body::ReportHost { facts: self.facts.clone(), report: Box::new(report) })
    }

    /// Handles a message. An error ends the session, and the host receives it.
    pub fn handle(&mut self, message: ToController) -> Result<SessionAction, Error> {
        match message {
            ToController::Hello(_) => Err(Error::invalid("BE-1007", "a second Hello in one session")),
            ToController::Heartbeat { number } => Ok(SessionAction::Reply(self.answer_heartbeat(number))),
            ToController::Report(report) => {
                let (number, mut report) = (report.number, *report);
                report_limits::truncate_report(&mut report).map_err(|reason| Error::invalid("BE-1009", reason))?;
                let version = self.left_out_at.unwrap_or(self.cluster_version);
                if report_limits::leave_out_later_fields(&mut report, version) {
                    self.left_out_at = Some(version);
                }
                self.guesses.remove_from(&mut report);
                let holdings = std::mem::take(&mut report.orphan_placements);
                let out_of_turn = || Error::invalid("BE-1007", format!("report {number} is out of sequence"));
                let mut bodies = vec![self.accept_report(report).ok_or_else(out_of_turn)?];
                if !holdings.is_empty() {
                    bodies.push(Body::NoteHoldings { host: self.host(), orphan_placements: holdings });
                }
                Ok(SessionAction::Propose { report_number: number, bodies })
            }
        }
    }

    /// The answer to a heartbeat. It contains a start lease only after the desired set was sent, and only while the
    /// host is alive in the last view. An operator may confirm any other host dead at any moment, and its VMs would
    /// then be started elsewhere.
    pub fn answer_heartbeat(&self, number: u64) -> ToHost {
        let may_start = self.last_sent_set.is_some() && self.is_alive;
        let may_start_for = if may_start { self.time_scale.apply(START_LEASE) } else { Millis(0) };
        ToHost::HeartbeatAck { number, may_start_for }
    }
}

#[cfg(test)]
mod tests;
