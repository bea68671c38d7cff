//! Channels: which of the published versions a cluster is offered, and the settings for its updates.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{MaintenanceWindow, compare_versions};
use crate::{Meta, Millis, Timestamp};

/// How far the clock of a publisher may be ahead.
const CLOCK_TOLERANCE: Millis = Millis::seconds(3600);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Channel {
    /// The only one with previews.
    Alpha,
    Beta,
    EarlyAccess,
    Stable,
    RockSolid,
}

impl Channel {
    pub const ALL: [Self; 5] = [Self::Alpha, Self::Beta, Self::EarlyAccess, Self::Stable, Self::RockSolid];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Alpha => "alpha",
            Self::Beta => "beta",
            Self::EarlyAccess => "early-access",
            Self::Stable => "stable",
            Self::RockSolid => "rock-solid",
        }
    }

    /// From when it offers a release; none if it never does.
    pub fn offers_from(self, release: &Release) -> Option<Timestamp> {
        let days = match self {
            Self::Alpha | Self::Beta => 0,
            Self::EarlyAccess => 7,
            Self::Stable => 14,
            Self::RockSolid => 30,
        };
        let is_included = !release.is_withdrawn && (self == Self::Alpha || !release.is_preview);
        is_included.then(|| release.published_at.plus(Millis::seconds(days * 86_400)))
    }
}

impl FromStr for Channel {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let letters = |text: &str| text.to_lowercase().replace(['-', '_', ' '], "");
        let found = Self::ALL.into_iter().find(|channel| letters(channel.name()) == letters(text));
        found.ok_or("the channels are alpha, beta, early-access, stable and rock-solid")
    }
}

/// What a publisher signs. The names of its fields, and of those below it, are the keys in the file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChannelIndex {
    /// Rises with each publication.
    pub sequence: u64,
    pub signed_at: Timestamp,
    /// Limits how long a mirror can hide a withdrawal.
    pub expires_at: Timestamp,
    pub releases: Vec<Release>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Release {
    pub version: String,
    pub published_at: Timestamp,
    pub is_preview: bool,
    pub is_withdrawn: bool,
    /// None for a release that has only packages.
    pub file: Option<UpdateFile>,
}

/// An update of the system image, beside the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdateFile {
    pub name: String,
    pub size: u64,
    /// SHA-256 of the file, in hexadecimal digits.
    pub sha256: String,
}

impl ChannelIndex {
    pub fn release(&self, version: &str) -> Option<&Release> {
        self.releases.iter().find(|release| release.version == version)
    }

    /// Fails if this index may not replace the one that was accepted.
    pub fn check_follows(&self, accepted: &Self) -> Result<(), String> {
        if self.sequence > accepted.sequence || self == accepted {
            return Ok(());
        }
        Err(format!(
            "the index of {} is not newer than that of {}, which this cluster has seen; copy or renew it",
            self.signed_at, accepted.signed_at
        ))
    }

    /// The versions in a channel, oldest first.
    pub fn offered(&self, channel: Channel, now: Timestamp) -> Result<Vec<String>, String> {
        if now >= self.expires_at {
            return Err(format!("the index has expired at {}, or the cluster's clocks are ahead", self.expires_at));
        }
        if now.plus(CLOCK_TOLERANCE) < self.signed_at {
            return Err(format!("the index was signed at {}, so the cluster's clocks are behind", self.signed_at));
        }
        let now = now.max(self.signed_at);
        let due = self.releases.iter().filter(|release| channel.offers_from(release).is_some_and(|from| from <= now));
        let mut versions: Vec<_> = due.map(|release| release.version.clone()).collect();
        versions.sort_by(|a, b| compare_versions(a, b));
        Ok(versions)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateSpec {
    /// URL, or a directory that every controller has. Empty: no index is read.
    pub source: String,
    /// The publisher's Ed25519 key, in hexadecimal digits.
    pub key: String,
    /// URL of an HTTP proxy; may be empty.
    pub proxy: String,
    pub channel: Channel,
    /// Whether an offered version is rolled out without approval.
    pub is_automatic: bool,
    /// None: at any time.
    pub window: Option<MaintenanceWindow>,
    /// Hosts that are updated at once; 0 lets the size of the cluster decide.
    pub batch_size: u32,
    /// For the drain of a machine, and again for its update.
    pub machine_timeout: Millis,
    /// Whether VMs on an old QEMU are migrated.
    pub renews_vms: bool,
}

impl Default for UpdateSpec {
    fn default() -> Self {
        Self {
            source: String::new(),
            key: String::new(),
            proxy: String::new(),
            channel: Channel::Stable,
            is_automatic: false,
            window: None,
            batch_size: 0,
            // A server with much memory starts four times before it has given up a version.
            machine_timeout: Millis::seconds(3600),
            renews_vms: true,
        }
    }
}

/// What the leader has last found at the source.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChannelState {
    /// The newest index with a valid signature.
    pub index: ChannelIndex,
    /// Oldest first; empty while there is a problem.
    pub offered: Vec<String>,
    pub problem: String,
}

/// The one object with the cluster's settings for updates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateSettings {
    pub meta: Meta,
    pub spec: UpdateSpec,
    pub found: ChannelState,
    /// Whether the source was read since the last request of an operator.
    pub is_checked: bool,
    /// The last version whose rollout was cancelled or taken back. It is not started automatically.
    pub declined: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp::from_millis((1000 + number) * 86_400_000)
    }

    fn index(is_preview: bool, is_withdrawn: bool) -> ChannelIndex {
        let release = Release { version: "1".into(), published_at: day(0), is_preview, is_withdrawn, file: None };
        ChannelIndex { sequence: 5, signed_at: day(0), expires_at: day(60), releases: vec![release] }
    }

    #[test]
    fn each_channel_has_its_delay() {
        let first_days = |index: ChannelIndex| {
            Channel::ALL.map(|channel| (0..60).find(|number| index.offered(channel, day(*number)).unwrap() == ["1"]))
        };
        assert_eq!(first_days(index(false, false)), [0, 0, 7, 14, 30].map(Some));
        assert_eq!(first_days(index(true, false)), [Some(0), None, None, None, None]);
        assert_eq!(first_days(index(false, true)), [None; 5]);
    }

    #[test]
    fn index_is_valid_only_in_its_time() {
        let problem = |now| index(false, false).offered(Channel::Alpha, now).unwrap_err();
        assert!(problem(day(60)).contains("has expired"));
        assert!(problem(Timestamp::default()).contains("clocks are behind"));
    }

    #[test]
    fn withdrawal_is_not_undone_by_an_earlier_index() {
        let accepted = index(false, true);
        let follows = |sequence| ChannelIndex { sequence, ..index(false, false) }.check_follows(&accepted).is_ok();
        assert_eq!([4, 5, 6].map(follows), [false, false, true]);
    }
}
