//! The baseboard management controller of a host, which can switch its machine off and on.

use serde::{Deserialize, Serialize};

use crate::storage::SecretRef;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bmc {
    /// `https://ADDRESS` for Redfish, perhaps with the path of a system; or `ipmi://ADDRESS`. Both may have a port.
    pub url: String,
    /// The secret that contains `USER:PASSWORD` of the BMC.
    pub secret: SecretRef,
    /// For Redfish: SHA-256 of the BMC's certificate, in hexadecimal. None: an authority of the system must have signed it.
    pub fingerprint: Option<String>,
}

/// Result of the leader's last check of a BMC.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum BmcCheck {
    #[default]
    Pending,
    /// It answers, controls the machine of its host, and has given no sign that it would not switch it.
    Verified,
    Failed {
        reason: String,
    },
}

impl BmcCheck {
    /// Begins the error of a request to switch that the BMC will never carry out. No reading can disprove that.
    pub const REFUSAL: &str = "it does not switch the power";

    /// The result that the error of such a request leads to, if it is a refusal.
    pub fn of_refusal(error: &str) -> Option<Self> {
        let reason = format!("{error}; then repeat 'berth host bmc set'");
        error.starts_with(Self::REFUSAL).then_some(Self::Failed { reason })
    }

    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Failed { reason } if reason.starts_with(Self::REFUSAL))
    }
}

/// What a BMC says about its machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BmcReading {
    /// The machine's UUID in each byte order that the BMC may mean, in lower case with hyphens.
    pub machine_uuids: Vec<String>,
    /// False also while it is being switched on or off.
    pub is_off: bool,
}

impl BmcReading {
    /// Fails unless the BMC belongs to the machine whose host has reported this UUID.
    pub fn check_machine(&self, machine_uuid: Option<&str>) -> Result<(), String> {
        let Some(own) = machine_uuid else {
            return Err("the host has reported no UUID of its machine to compare; upgrade berth-hostd, or set \
                        machine_uuid in hostd.toml"
                .into());
        };
        match self.machine_uuids.first() {
            _ if self.machine_uuids.iter().any(|uuid| uuid == own) => Ok(()),
            Some(other) => Err(format!("it controls the machine {other}, but the host is {own}; check its address")),
            None => Err("it does not report the UUID of its machine".into()),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PowerAction {
    On,
    /// At once, without a shutdown.
    Off,
    /// Like the reset button.
    Reset,
}
