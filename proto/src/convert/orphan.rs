//! Conversions of orphans.

use berth_model::host::Orphan;

use super::{ConvertError, parse_field, parse_optional};
use crate::v1;

impl From<&Orphan> for v1::Orphan {
    fn from(orphan: &Orphan) -> Self {
        let Orphan { vm, name, running, volumes, boot_file } = orphan;
        Self {
            vm: vm.to_string(),
            called: name.clone(),
            running: *running,
            volumes: volumes.iter().map(ToString::to_string).collect(),
            boot_file: boot_file.map_or_default(|file| file.to_string()),
        }
    }
}

impl TryFrom<v1::Orphan> for Orphan {
    type Error = ConvertError;

    fn try_from(wire: v1::Orphan) -> Result<Self, ConvertError> {
        let v1::Orphan { vm, called, running, volumes, boot_file } = wire;
        Ok(Self {
            vm: parse_field(&vm, "vm")?,
            name: called,
            running,
            volumes: volumes.iter().map(|volume| parse_field(volume, "volumes")).collect::<Result<_, _>>()?,
            boot_file: parse_optional(&boot_file, "boot_file")?,
        })
    }
}
