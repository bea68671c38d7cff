//! `berth-appliance answer`: executes one order that a daemon has received from the cluster.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use anyhow::Result;
use berth_proto::v1;
use berth_proto::v1::appliance_order::Change;
use berth_update::appliance::MIRROR_PROBLEM_FILE;
use prost::Message as _;

use crate::disks::{self, Device};
use crate::system_files::{self, SETTINGS_FILE};
use crate::{mirror, network, trial};

const MAX_ORDER_BYTES: u64 = 4 << 20;

/// Standard input and output are the connection.
pub fn answer() -> Result<()> {
    let mut bytes = Vec::new();
    io::stdin().take(MAX_ORDER_BYTES).read_to_end(&mut bytes)?;
    let outcome = match execute(v1::ApplianceOrder::decode_length_delimited(bytes.as_slice())?) {
        Ok(appliance) => v1::ApplianceOutcome { appliance: Some(appliance), refusal: String::new() },
        Err(error) => v1::ApplianceOutcome { appliance: None, refusal: format!("{error:#}") },
    };
    Ok(io::stdout().write_all(&outcome.encode_length_delimited_to_vec())?)
}

fn execute(order: v1::ApplianceOrder) -> Result<v1::Appliance> {
    match order.change {
        None => {}
        Some(Change::Configure(request)) => trial::begin(request)?,
        Some(Change::Confirm(request)) => trial::confirm(&request.trial_id)?,
        Some(Change::ReplaceDisk(request)) => mirror::replace_disk(&request, &order.luns)?,
    }
    let port = |port: network::Interface| v1::AppliancePort {
        name: port.name,
        mac: port.mac.to_string(),
        connected: port.has_carrier,
    };
    Ok(v1::Appliance {
        settings: settings_text()?,
        ports: network::interfaces(Path::new("/sys"))?.into_iter().map(port).collect(),
        addresses: network::addresses()?.iter().map(|(device, address)| format!("{address} on {device}")).collect(),
        disks: disks::list()?.iter().map(Device::description).collect(),
        mirror: mirror::state()?.map(|state| v1::SystemMirror {
            problem: fs::read_to_string(MIRROR_PROBLEM_FILE).unwrap_or_else(|_| state.problem()),
            disks: state.complete,
        }),
        trial: trial::describe()?,
    })
}

fn settings_text() -> Result<String> {
    let mut files = system_files::read(Path::new("/etc"))?;
    if let Some(text) = files.remove(SETTINGS_FILE) {
        return Ok(text);
    }
    let lines: Vec<_> = files.values().flat_map(|text| text.lines()).collect();
    Ok(format!(
        "# An earlier installer has left only these files. Write settings that do the same.\n# {}\n",
        lines.join("\n# ")
    ))
}
