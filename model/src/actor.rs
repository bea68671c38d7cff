//! Identity of a caller: the role and name that its certificate proves.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Name;

/// Role in the URI SAN of a certificate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum ActorRole {
    /// A controller, for example the planner of the leader.
    Controller,
    /// A host daemon. It may only report about itself.
    Host,
    /// A person or program that uses the API.
    Operator,
}

/// Identity of a caller.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Actor {
    pub role: ActorRole,
    /// Unique within the role.
    pub name: String,
}

/// No account or certificate can have such a name, because of the colons.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

impl Actor {
    /// A ServiceAccount of the Kubernetes API.
    pub fn service_account(project: &Name, name: &str) -> Self {
        Self { role: ActorRole::Operator, name: format!("{SERVICE_ACCOUNT_PREFIX}{project}:{name}") }
    }

    /// Project and name, if it is a service account.
    pub fn as_service_account(&self) -> Option<(&str, &str)> {
        self.name.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')
    }

    /// The leader, for what it decides itself.
    pub fn leader() -> Self {
        Self { role: ActorRole::Controller, name: "leader".into() }
    }
}

impl fmt::Display for ActorRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Controller => "controller",
            Self::Host => "host",
            Self::Operator => "operator",
        })
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.role, self.name)
    }
}
