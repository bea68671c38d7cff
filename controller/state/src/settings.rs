//! Receivers, silences and single sign-on in the replicated state, with their commands.

use berth_model::access::Right;
use berth_model::login::SingleSignOn;
use berth_model::problem::Problem;
use berth_model::settings::{Receiver, Silence};
use berth_model::storage::SecretRef;
use berth_model::{Name, Timestamp, Uid};

use crate::{Body, Cluster};

/// All need cluster version 4.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SettingsCommand {
    PutReceiver {
        name: Name,
        receiver: Receiver,
    },
    DeleteReceiver {
        name: Name,
    },
    PutSilence(Silence),
    DeleteSilence {
        kind: String,
        object: String,
    },
    SetSingleSignOn(Option<Box<SingleSignOn>>),
    SetAuditRetention(berth_model::Millis),
    /// The leader has found what belongs into one message. `ended` are keys.
    NoteProblems {
        message: Uid,
        begun: Vec<Problem>,
        ended: Vec<String>,
    },
    NoteDelivery {
        receiver: Name,
        result: DeliveryResult,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DeliveryResult {
    /// The receiver has all events before this one.
    Events {
        next: u64,
    },
    SignOfLife {
        at: Timestamp,
    },
    Failed(String),
}

impl From<SettingsCommand> for Body {
    fn from(command: SettingsCommand) -> Self {
        Self::Settings(Box::new(command))
    }
}

impl SettingsCommand {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::PutReceiver { .. } => "PutReceiver",
            Self::DeleteReceiver { .. } => "DeleteReceiver",
            Self::PutSilence(_) => "PutSilence",
            Self::DeleteSilence { .. } => "DeleteSilence",
            Self::SetSingleSignOn(_) => "SetSingleSignOn",
            Self::SetAuditRetention(_) => "SetAuditRetention",
            Self::NoteProblems { .. } => "NoteProblems",
            Self::NoteDelivery { .. } => "NoteDelivery",
        }
    }

    /// None: no operator may send it.
    pub(crate) fn required_rights(&self) -> Option<Vec<(Right, Option<Name>)>> {
        use Right::{AccountRead, ClusterRead, ClusterUpdate, HostRead, ProjectRead, VmRead, VolumeRead};
        let everywhere = |rights: &[Right]| rights.iter().map(|right| (*right, None)).collect::<Vec<_>>();
        Some(match self {
            Self::PutReceiver { receiver, .. } => {
                // It learns the problems of all objects.
                let mut rights =
                    everywhere(&[ClusterUpdate, ClusterRead, HostRead, AccountRead, ProjectRead, VmRead, VolumeRead]);
                rights.extend(receiver.secret.iter().map(|secret| (Right::SecretUse, Some(secret.project.clone()))));
                rights
            }
            Self::DeleteReceiver { .. } => everywhere(&[ClusterUpdate]),
            Self::PutSilence(_) | Self::DeleteSilence { .. } => everywhere(&[Right::HostUpdate]),
            // A provider can name any account, and a short retention hides what any has done.
            Self::SetSingleSignOn(_) | Self::SetAuditRetention(_) => everywhere(Right::ALL),
            Self::NoteProblems { .. } | Self::NoteDelivery { .. } => return None,
        })
    }
}

impl Cluster {
    pub fn receivers(&self) -> impl Iterator<Item = (&Name, &Receiver)> {
        self.settings.iter().flat_map(|settings| &settings.receivers)
    }

    pub fn receiver(&self, name: &str) -> Option<&Receiver> {
        self.settings.as_ref()?.receivers.get(name)
    }

    pub fn silences(&self, now: Timestamp) -> impl Iterator<Item = &Silence> {
        self.settings.iter().flat_map(|settings| &settings.silences).filter(move |silence| now < silence.until)
    }

    pub fn single_sign_on(&self) -> Option<&SingleSignOn> {
        self.settings.as_ref()?.single_sign_on.as_ref()
    }

    /// Names a receiver or the single sign-on, if one needs this secret.
    pub(crate) fn setting_with_secret(&self, project: &Name, name: &Name) -> Option<String> {
        let is_it = |secret: &SecretRef| secret.project == *project && secret.name == *name;
        if self.single_sign_on().is_some_and(|provider| provider.secrets().any(is_it)) {
            return Some("single sign-on".into());
        }
        self.receivers().find(|(_, own)| own.secret.iter().any(is_it)).map(|(name, _)| format!("receiver {name}"))
    }
}
