//! What the daemon does for a migration, and what it tells the agent about one.

use berth_model::mobility::{MigrationFigures, MigrationOrder, MigrationPeer};
use berth_model::{Millis, Name};

use crate::step::{DiskLocations, DomainSpec};

/// One effect of a migration. Those that end something succeed also when it is gone already, and when an earlier run of
/// the daemon began it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MigrationAction {
    /// Target: create empty local disks and taps, and from now on accept this migration from the order's peer. The domain
    /// appears, paused, when the source connects.
    Prepare { spec: Box<DomainSpec>, order: MigrationOrder },
    /// Target: let the guest continue here. Planned at most once, in the state `Switched` and with a start lease. The guest
    /// is paused until then, so it must not wait for other steps.
    Finish {
        /// Whether the guest stays paused, because its owner has paused it.
        paused: bool,
    },
    /// Target: accept nothing more, and end the domain. Its files stay, because they may be the VM's only disks.
    Discard,
    /// Source: begin the transfer, which runs in the background and ends with [`MigrationEvent::Sent`] or
    /// [`MigrationEvent::Failed`]. Planned once, in the state `Copying`.
    Send { order: MigrationOrder, locations: DiskLocations },
    /// Source: pause the guest while the transfer goes on. Planned for a paused copy, and for a stall if the settings say so.
    Pause,
    /// Source: end the transfer, and keep the domain. Planned when it is certain that the target never runs the guest.
    Stay {
        /// Whether the guest continues, if it is paused.
        resume: bool,
    },
    /// Source: end the paused domain, after everything was sent.
    Release,
    /// Source: ask the target for its promise in the background. Only a promise is answered, by
    /// [`MigrationEvent::Promised`].
    AskForPromise { peer: MigrationPeer },
}

/// A [`MigrationAction`] without its values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ActionKind {
    Prepare,
    Finish,
    Discard,
    Send,
    Pause,
    Stay,
    Release,
    AskForPromise,
}

impl MigrationAction {
    pub(crate) const fn kind(&self) -> ActionKind {
        match self {
            Self::Prepare { .. } => ActionKind::Prepare,
            Self::Finish { .. } => ActionKind::Finish,
            Self::Discard => ActionKind::Discard,
            Self::Send { .. } => ActionKind::Send,
            Self::Pause => ActionKind::Pause,
            Self::Stay { .. } => ActionKind::Stay,
            Self::Release => ActionKind::Release,
            Self::AskForPromise { .. } => ActionKind::AskForPromise,
        }
    }

    /// Name in logs and metrics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Prepare { .. } => "migration-prepare",
            Self::Finish { .. } => "migration-finish",
            Self::Discard => "migration-discard",
            Self::Send { .. } => "migration-send",
            Self::Pause => "migration-pause",
            Self::Stay { .. } => "migration-stay",
            Self::Release => "migration-release",
            Self::AskForPromise { .. } => "migration-ask",
        }
    }
}

/// Something that happened to a migration outside of a step. An event that comes too late is ignored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MigrationEvent {
    /// Source: sent about once a second while the transfer runs. `passes` is 1 during the first pass over the memory.
    Progress(MigrationFigures),
    /// Source: the target has everything, and the guest is paused.
    Sent(MigrationFigures),
    /// The transfer has ended without that, for this reason.
    Failed(String),
    /// Source: the target has promised that it never runs the guest.
    Promised,
    /// Target: the guest has continued. Sent before the result of [`MigrationAction::Finish`].
    Continued { downtime: Millis },
    /// Target: a host asks for the promise. Answered by [`crate::agent::Output::AnswerPromise`].
    PromiseWanted {
        /// The name in its certificate.
        by: Name,
    },
}
