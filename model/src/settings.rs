//! Settings of the cluster that belong to no other object.

use std::collections::BTreeMap;

use crate::login::SingleSignOn;
use crate::problem::{Problem, Severity};
use crate::storage::SecretRef;
use crate::{Meta, Millis, Name, Timestamp};

/// There is at most one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    pub meta: Meta,
    pub receivers: BTreeMap<Name, Receiver>,
    pub silences: Vec<Silence>,
    pub single_sign_on: Option<SingleSignOn>,
    /// None: the default.
    pub audit_retention: Option<Millis>,
}

impl Settings {
    pub const NAME: &str = "settings";
    pub const DEFAULT_AUDIT_RETENTION: Millis = Millis::seconds(365 * 86_400);
    /// With less, an administrator could soon hide what they have done.
    pub const AUDIT_RETENTIONS: std::ops::RangeInclusive<Millis> =
        Millis::seconds(30 * 86_400)..=Millis::seconds(3660 * 86_400);
}

/// A webhook, or some people behind a mail server.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Receiver {
    pub url: String,
    pub from: String,
    pub to: Vec<String>,
    pub user: String,
    /// The password of `user`, or the key that signs webhooks.
    pub secret: Option<SecretRef>,
    /// In PEM; empty means those of the machine.
    pub ca: String,
    pub min_severity: Severity,
    pub sign_of_life: Option<Millis>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Silence {
    /// Empty means all.
    pub kind: String,
    /// Empty means all.
    pub object: String,
    pub until: Timestamp,
    pub comment: String,
    pub author: String,
}

impl Silence {
    pub fn covers(&self, problem: &Problem) -> bool {
        (self.kind.is_empty() || self.kind == problem.kind) && (self.object.is_empty() || self.object == problem.object)
    }
}
