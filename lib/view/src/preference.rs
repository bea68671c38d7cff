//! Preferences.

use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView};
use crate::spec::{GuestSettings, ProtectionWord, Tuning};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PreferenceView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: PreferenceSpecView,
    pub built_in: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct PreferenceSpecView {
    #[serde(flatten)]
    pub tuning: Tuning,
    #[serde(skip_serializing_if = "GuestSettings::is_empty")]
    pub guest: GuestSettings,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protection: Option<ProtectionWord>,
}

impl From<v1::Preference> for PreferenceView {
    fn from(wire: v1::Preference) -> Self {
        let v1::Preference { meta, tuning, built_in, guest, protection } = wire;
        Self {
            api_version: API_VERSION,
            kind: "Preference",
            metadata: meta.into(),
            spec: PreferenceSpecView {
                tuning: Tuning::from_wire(tuning.unwrap_or_default()),
                guest: GuestSettings::from_wire(guest.unwrap_or_default()),
                protection: ProtectionWord::from_wire(protection),
            },
            built_in,
        }
    }
}
