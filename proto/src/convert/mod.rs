//! Conversions between the generated types and the model, one topic per file.
//!
//! Conversions to the generated types implement `From`, those to the model `TryFrom` with [`ConvertError`]. Both
//! destructure exhaustively, so a new field that is not converted breaks the build.

mod account;
mod assignment;
mod backup;
mod bgp;
mod ceph;
mod condition;
mod credential;
mod desired;
mod device;
mod directory;
mod disk_location;
mod disk_search;
mod drain;
mod enums;
mod failover;
mod guest;
mod guest_cluster;
mod handshake;
mod hardware;
mod host;
mod host_group;
mod host_storage;
mod host_use;
mod image;
mod image_on_host;
mod instancetype;
mod inventory;
mod job;
mod keeper;
mod meta;
mod migration;
mod migration_order;
mod mobility;
mod network;
mod network_object;
mod nic;
mod observed;
mod orphan;
mod orphan_placement;
mod pool_images;
mod project;
mod report;
mod rules;
mod secret;
mod settings;
mod spec;
mod stamp;
mod to_controller;
mod to_host;
mod tuning;
mod update;
mod vm;
mod volume;

#[cfg(test)]
mod tests;

use std::fmt::{self, Write as _};
use std::str::FromStr;

pub use account::{account_to_wire, built_in_role_to_wire, grant_to_wire, role_to_wire};
pub use credential::{authority_to_wire, identity_from_wire, identity_to_wire, session_to_wire, token_to_wire};
pub use directory::{decode_directory_change, encode_directory_change};
pub use drain::{budget_spec_from_wire, budget_to_wire, drain_plan_to_wire, drain_to_wire};
pub use enums::{
    eviction_strategy_from_wire, performance_from_wire, protection_from_wire, run_strategy_from_wire,
    taint_effect_from_wire,
};
pub use failover::{failover_mode_from_wire, failover_settings_to_wire, power_action_from_wire};
pub use guest::guest_overrides_from_wire;
pub use guest_cluster::guest_cluster_to_wire;
pub use host::host_to_wire;
pub use host_use::host_use;
pub use image::image_to_wire;
pub use job::job_to_wire;
pub use migration::{migration_method_from_wire, migration_policy_from_wire, migration_to_wire};
pub use network::{network_to_wire, transport_from_wire};
pub use network_object::network_object_kind_from_wire;
pub use project::project_to_wire;
pub use secret::secret_to_wire;
pub use vm::{partial_vm_to_wire, vm_status_to_wire, vm_to_wire};
pub use volume::{disk_bus_from_wire, volume_to_wire};

/// The field of a message that cannot be converted to a model value, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct ConvertError {
    /// Path of the field from the outermost message, such as `report.vms[3].seen.state`.
    pub path: String,
    /// What is wrong with the field.
    pub problem: String,
}

impl ConvertError {
    /// An error in this field.
    pub fn new(field: impl Into<String>, problem: impl fmt::Display) -> Self {
        Self { path: field.into(), problem: problem.to_string() }
    }

    /// The error that a required field is missing.
    pub fn missing(field: impl Into<String>) -> Self {
        Self::new(field, "is missing")
    }

    /// Adds the field that contains the message to the path.
    #[must_use]
    pub fn within_field(self, field: impl fmt::Display) -> Self {
        Self { path: format!("{field}.{}", self.path), problem: self.problem }
    }
}

/// Parses a text field.
pub fn parse_field<T>(text: &str, field: &str) -> Result<T, ConvertError>
where
    T: FromStr,
    T::Err: fmt::Display,
{
    text.parse().map_err(|problem: T::Err| ConvertError::new(field, problem))
}

fn parse_image_name(text: &str, field: &str) -> Result<berth_model::Name, ConvertError> {
    berth_model::Name::with_dots(text).map_err(|problem| ConvertError::new(field, problem))
}

/// Parses a text field that may be empty.
pub fn parse_optional<T>(text: &str, field: &str) -> Result<Option<T>, ConvertError>
where
    T: FromStr,
    T::Err: fmt::Display,
{
    (!text.is_empty()).then(|| parse_field(text, field)).transpose()
}

/// The text field for a value that may be missing.
pub fn text_or_empty(value: Option<impl fmt::Display>) -> String {
    value.map_or_default(|value| value.to_string())
}

fn each_to_text(items: &[impl fmt::Display]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

/// Parses each element of a repeated text field.
fn parse_each<T>(texts: &[String], field: &str) -> Result<Vec<T>, ConvertError>
where
    T: FromStr,
    T::Err: fmt::Display,
{
    texts.iter().enumerate().map(|(at, text)| parse_field(text, &format!("{field}[{at}]"))).collect()
}

/// Converts a required message field.
fn convert_required<W, M>(wire: Option<W>, field: &str) -> Result<M, ConvertError>
where
    M: TryFrom<W, Error = ConvertError>,
{
    M::try_from(wire.ok_or_else(|| ConvertError::missing(field))?).map_err(|inner| inner.within_field(field))
}

/// Converts an optional message field.
fn convert_optional<W, M>(wire: Option<W>, field: &str) -> Result<Option<M>, ConvertError>
where
    M: TryFrom<W, Error = ConvertError>,
{
    wire.map(|wire| M::try_from(wire).map_err(|inner| inner.within_field(field))).transpose()
}

/// Converts each element of a repeated field.
fn convert_each<W, M>(wire: Vec<W>, field: &str) -> Result<Vec<M>, ConvertError>
where
    M: TryFrom<W, Error = ConvertError>,
{
    wire.into_iter()
        .enumerate()
        .map(|(at, wire)| M::try_from(wire).map_err(|inner| inner.within_field(format_args!("{field}[{at}]"))))
        .collect()
}

/// Formats a value that writes several pieces, such as an address. One allocation is enough, which matters for lists
/// with thousands of addresses.
fn format_to_string(value: impl fmt::Display) -> String {
    /// An IPv6 address has at most 39 characters.
    const TEXT_CAPACITY: usize = 40;
    let mut text = String::with_capacity(TEXT_CAPACITY);
    write!(text, "{value}").expect("writing to a String cannot fail");
    text
}

/// Converts each element to the wire.
fn each_to_wire<'a, M: 'a, W: From<&'a M>>(items: &'a [M]) -> Vec<W> {
    items.iter().map(W::from).collect()
}
