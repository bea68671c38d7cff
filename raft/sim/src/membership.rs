//! Simulates the operator: adds, promotes, removes and replaces members, and repeats each request until its outcome is
//! known.

use berth_raft::{Member, MembershipError, RefusalKind};
use berth_rng::Rng;
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::member::{MemberCommand, MembershipOperation, new_member};
use crate::world::World;

/// Pause between two attempts in milliseconds.
const RETRY_DELAY_MS: u64 = 200;

/// A membership change. It uses host numbers; the cluster assigns the member IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    Add {
        host_number: u64,
    },
    /// Makes it a voter.
    Promote {
        host_number: u64,
    },
    Remove {
        host_number: u64,
        force: bool,
    },
    /// Replaces a dead member by a new one.
    Replace {
        dead_host_number: u64,
        host_number: u64,
    },
}

impl MembershipChange {
    fn to_operation(self, world: &World) -> MembershipOperation {
        let id = |number| world.host(number).id().expect("only members are changed");
        match self {
            Self::Add { host_number: number } => MembershipOperation::Add(new_member(number)),
            Self::Promote { host_number: number } => MembershipOperation::Promote(id(number)),
            Self::Remove { host_number: number, force } => MembershipOperation::Remove { id: id(number), force },
            Self::Replace { dead_host_number: dead, host_number: number } => {
                MembershipOperation::Replace { dead: id(dead), new_member: new_member(number) }
            }
        }
    }
}

/// The outcome of a membership change.
#[derive(Debug)]
pub(crate) enum ChangeResult {
    /// The change was made; contains the changed member, if known.
    Done(Option<Member>),
    /// The change was rejected and will never be made.
    Refused(String),
}

/// A membership change in progress.
#[derive(Debug)]
pub(crate) struct MembershipRequest {
    pub(crate) change: MembershipChange,
    pending_response: Option<oneshot::Receiver<Result<Member, MembershipError>>>,
    not_before: u64,
    /// Whether an earlier attempt may have succeeded.
    may_have_succeeded: bool,
}

impl MembershipRequest {
    pub(crate) fn new(change: MembershipChange) -> Self {
        Self { change, pending_response: None, not_before: 0, may_have_succeeded: false }
    }

    /// Sends the request or checks for its response; returns the outcome once it is known.
    pub(crate) fn advance(&mut self, rng: &mut Rng, world: &World) -> Option<ChangeResult> {
        if let Some(answer) = &mut self.pending_response {
            match answer.try_recv() {
                Err(TryRecvError::Empty) => return None,
                Ok(Ok(member)) => return Some(ChangeResult::Done(Some(member))),
                Ok(Err(MembershipError::Refused(refusal))) => match self.change {
                    // An earlier attempt without a response has removed the member.
                    MembershipChange::Remove { .. }
                        if self.may_have_succeeded && refusal.kind == RefusalKind::UnknownMember =>
                    {
                        return Some(ChangeResult::Done(None));
                    }
                    // Another request has replaced or removed the member in the meantime.
                    MembershipChange::Promote { .. } | MembershipChange::Replace { .. }
                        if refusal.kind == RefusalKind::UnknownMember =>
                    {
                        return Some(ChangeResult::Refused(refusal.reason));
                    }
                    _ if !self.may_have_succeeded => return Some(ChangeResult::Refused(refusal.reason)),
                    _ => {}
                },
                Ok(Err(MembershipError::NoLeader | MembershipError::Stopped { .. })) => {}
                // The member may have crashed while it handled the request.
                Ok(Err(MembershipError::OutcomeUnknown { .. })) | Err(TryRecvError::Closed) => {
                    self.may_have_succeeded = true;
                }
            }
            self.pending_response = None;
            self.not_before = world.now_ms + RETRY_DELAY_MS;
        }
        if world.now_ms >= self.not_before {
            let through = *rng.pick(&world.members());
            let (sender, receiver) = oneshot::channel();
            if world.send_command(through, MemberCommand::ChangeMembership(self.change.to_operation(world), sender)) {
                self.pending_response = Some(receiver);
            } else {
                self.not_before = world.now_ms + RETRY_DELAY_MS;
            }
        }
        None
    }
}
