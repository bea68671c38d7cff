//! The start and end of a host session, without I/O.
//!
//! ```text
//!   Hello --accept_hello--> PendingSession --(linearizable read)--> establish --> HostSession
//!               \----------------------------------------------------\-------> HandshakeError
//! ```
//!
//! The driver ([`crate::hosts`]) and the simulation both use this.

use berth_model::session::{Hello, ToHost, Welcome};
use berth_model::{HostUid, Term};
use berth_state::{Cluster, ClusterInfo};

use crate::error::{Error, ErrorKind};
use crate::ports::Leadership;
use crate::report_limits;
use crate::session::{HostSession, LeaderIdentity, SessionRefusal};

/// Maximum number of reports of one session that wait for their commit. A host sends its next report only after the
/// last one was acknowledged; one more may be on its way.
pub const MAX_PENDING_REPORTS: usize = 2;

/// Why a host gets no session from this member.
#[derive(Debug)]
pub enum HandshakeError {
    /// This member is not the leader.
    NotLeader {
        /// `address:port` of the leader, if known.
        leader: Option<String>,
    },
    Refused(SessionRefusal),
    /// The Hello has fields that cannot be stored; the text says which.
    Malformed(String),
}

impl HandshakeError {
    /// The message that closes the session.
    pub fn to_message(&self) -> ToHost {
        match self {
            Self::NotLeader { leader } => ToHost::Redirect { leader: leader.clone() },
            Self::Refused(refused) => ToHost::Refuse { code: refused.code().into(), message: refused.to_string() },
            Self::Malformed(reason) => ToHost::Refuse { code: "BE-1009".into(), message: reason.clone() },
        }
    }
}

/// A host that sent its Hello and waits until this member has proved its leadership.
#[derive(Debug)]
pub struct PendingSession {
    session: HostSession,
    welcome: ToHost,
    term: Term,
}

/// Checks a Hello. `proved` is the name in the host's certificate; `lead` and `info` are what this member currently
/// knows.
pub fn accept_hello(
    hello: &Hello,
    certified_name: &str,
    leadership: &Leadership,
    info: Option<ClusterInfo>,
) -> Result<PendingSession, HandshakeError> {
    report_limits::check_hello(hello).map_err(HandshakeError::Malformed)?;
    let (true, Some(info)) = (leadership.is_leader, info) else {
        return Err(HandshakeError::NotLeader { leader: leadership.leader_api.clone() });
    };
    let leader = LeaderIdentity { cluster: info.id, incarnation: info.incarnation, term: leadership.term };
    let (session, welcome) = HostSession::accept(leader, hello, certified_name).map_err(HandshakeError::Refused)?;
    Ok(PendingSession { session, welcome, term: leadership.term })
}

impl PendingSession {
    pub fn host(&self) -> HostUid {
        self.session.host()
    }

    /// Scales the interval of heartbeats and the start lease.
    pub(crate) fn with_time_scale(mut self, scale: crate::liveness::TimeScale) -> Self {
        self.session.time_scale = scale;
        if let ToHost::Welcome(welcome) = &mut self.welcome {
            welcome.heartbeat_every = scale.apply(welcome.heartbeat_every);
        }
        self
    }

    /// If the host has seen a higher term than this leader's: that term, and the leader's own, which the host must
    /// accept.
    pub fn term_override(&self) -> Option<(Term, Term)> {
        match &self.welcome {
            ToHost::Welcome(Welcome { overrides: Some(higher), term, .. }) => Some((*higher, *term)),
            _ => None,
        }
    }

    /// Creates the session and its Welcome message. `lead` and `view` must come from after a linearizable read that
    /// started after the Hello (invariant: No start without a lease).
    pub fn establish(self, leadership: &Leadership, view: &Cluster) -> Result<(HostSession, ToHost), HandshakeError> {
        if !leadership.is_leader || leadership.term != self.term {
            return Err(HandshakeError::NotLeader { leader: leadership.leader_api.clone() });
        }
        self.session.check_identity(view).map_err(HandshakeError::Refused)?;
        Ok((self.session, self.welcome))
    }
}

/// The last message to a host whose session ends with an error.
pub fn closing_message(error: &Error) -> ToHost {
    match error.kind {
        // This is not the host's fault, so it may retry at once.
        ErrorKind::Unavailable | ErrorKind::Exhausted | ErrorKind::Unknown | ErrorKind::Internal => {
            ToHost::Redirect { leader: None }
        }
        ErrorKind::Invalid
        | ErrorKind::AlreadyExists
        | ErrorKind::NotFound
        | ErrorKind::Conflict
        | ErrorKind::Precondition
        | ErrorKind::Denied
        | ErrorKind::OutOfRange => ToHost::Refuse { code: error.code.into(), message: error.message.clone() },
    }
}

#[cfg(test)]
mod tests {
    use berth_model::testing::{MachineShape, cluster_id};
    use berth_state::testing::World;

    use super::*;
    use crate::testing::{hello, leadership_as_follower, leadership_as_leader, leadership_without_leader};

    #[test]
    fn follower_redirects_host_to_leader() {
        let info = World::new().cluster.info;
        for leadership in [leadership_as_follower(1), leadership_without_leader(1)] {
            let Err(HandshakeError::NotLeader { leader }) = accept_hello(&hello(1), "h1", &leadership, info) else {
                panic!("expected a redirect")
            };
            assert_eq!(leader, leadership.leader_api);
        }
        assert!(
            matches!(
                accept_hello(&hello(1), "h1", &leadership_as_leader(1), None),
                Err(HandshakeError::NotLeader { .. })
            ),
            "no cluster ID yet"
        );
    }

    #[test]
    fn leader_change_during_read_rejects_host() {
        let world = World::new();
        let pending_session = || accept_hello(&hello(1), "h1", &leadership_as_leader(1), world.cluster.info).unwrap();
        for leadership in [leadership_as_follower(2), leadership_as_leader(2)] {
            assert!(matches!(
                pending_session().establish(&leadership, &world.cluster),
                Err(HandshakeError::NotLeader { .. })
            ));
        }
        let (_, welcome) = pending_session().establish(&leadership_as_leader(1), &world.cluster).unwrap();
        assert!(matches!(welcome, ToHost::Welcome(Welcome { cluster, .. }) if cluster == cluster_id()));
    }

    #[test]
    fn duplicate_host_name_is_rejected() {
        let mut world = World::new();
        world.add_host(1, MachineShape::with_cores(8).inventory());
        let mut duplicate = hello(2);
        duplicate.name = hello(1).name;
        let pending_session = accept_hello(&duplicate, "h1", &leadership_as_leader(1), world.cluster.info).unwrap();
        let Err(rejection) = pending_session.establish(&leadership_as_leader(1), &world.cluster) else {
            panic!("expected a refusal")
        };
        assert!(matches!(rejection.to_message(), ToHost::Refuse { code, .. } if code == "BE-2001"));
    }
}
