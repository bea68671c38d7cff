//! Conversions of guest settings: complete ones, as VMs have them, and overrides, as in requests and preferences.

use berth_model::vm::{Guest, GuestOverrides, GuestSupport};

use super::mobility::unless_default;
use super::{ConvertError, convert_optional, enums};
use crate::v1;

impl From<&Guest> for v1::Guest {
    fn from(guest: &Guest) -> Self {
        let Guest {
            system,
            firmware,
            tpm,
            seed,
            media: _,
            empty_drives: _,
            has_blank_disk,
            has_file_disks,
            shares,
            hardware,
            identity,
        } = guest;
        Self {
            system: v1::GuestSystem::from(*system).into(),
            firmware: v1::Firmware::from(*firmware).into(),
            tpm: Some(*tpm),
            seed: v1::SeedFormat::from(*seed).into(),
            media: guest.drives().into_iter().map(|cd| cd.map_or_default(Into::into)).collect(),
            hardware: unless_default(hardware),
            identity: unless_default(identity),
            has_blank_disk: *has_blank_disk,
            has_file_disks: *has_file_disks,
            shares: shares.clone(),
        }
    }
}

impl TryFrom<v1::Guest> for Guest {
    type Error = ConvertError;

    fn try_from(wire: v1::Guest) -> Result<Self, ConvertError> {
        let v1::Guest {
            system,
            firmware,
            tpm,
            seed,
            media,
            hardware,
            has_blank_disk,
            has_file_disks,
            identity,
            shares,
        } = wire;
        let drive = |(at, cd): (usize, v1::ImageRef)| {
            convert_optional((cd != v1::ImageRef::default()).then_some(cd), &format!("media[{at}]"))
        };
        let drives = media.into_iter().enumerate().map(drive).collect::<Result<_, _>>()?;
        let guest = Self {
            system: enums::guest_system(system, "system")?,
            firmware: enums::firmware(firmware, "firmware")?,
            tpm: tpm.ok_or_else(|| ConvertError::missing("tpm"))?,
            seed: enums::seed_format(seed, "seed")?,
            media: Vec::new(),
            empty_drives: Vec::new(),
            has_blank_disk,
            has_file_disks,
            shares,
            hardware: convert_optional(hardware, "hardware")?.unwrap_or_default(),
            identity: identity.map_or_default(Into::into),
        };
        Ok(guest.with_drives(drives))
    }
}

impl From<&GuestOverrides> for v1::Guest {
    fn from(overrides: &GuestOverrides) -> Self {
        let GuestOverrides { system, firmware, tpm, seed } = *overrides;
        Self {
            system: system.map_or(0, |system| v1::GuestSystem::from(system).into()),
            firmware: firmware.map_or(0, |firmware| v1::Firmware::from(firmware).into()),
            tpm,
            seed: seed.map_or(0, |seed| v1::SeedFormat::from(seed).into()),
            ..Self::default()
        }
    }
}

/// Reads overrides and the names of media. Unspecified fields are no overrides. Media may contain only names; their
/// other fields are set only in responses. The hardware is no override, and is left to the caller.
pub fn guest_overrides_from_wire(wire: v1::Guest) -> Result<(GuestOverrides, Vec<String>), ConvertError> {
    let v1::Guest {
        system,
        firmware,
        tpm,
        seed,
        media,
        hardware: _,
        has_blank_disk: _,
        has_file_disks: _,
        shares: _,
        identity: _,
    } = wire;
    let given = |number: i32| (number != 0).then_some(number);
    let overrides = GuestOverrides {
        system: given(system).map(|number| enums::guest_system(number, "system")).transpose()?,
        firmware: given(firmware).map(|number| enums::firmware(number, "firmware")).transpose()?,
        tpm,
        seed: given(seed).map(|number| enums::seed_format(number, "seed")).transpose()?,
    };
    let name_of = |(at, image): (usize, v1::ImageRef)| {
        let v1::ImageRef { name, sha256, virtual_size_bytes } = image;
        if sha256.is_empty() && virtual_size_bytes == 0 {
            return Ok(name);
        }
        Err(ConvertError::new(format!("media[{at}]"), "may contain only the name; the other fields are read-only"))
    };
    Ok((overrides, media.into_iter().enumerate().map(name_of).collect::<Result<_, _>>()?))
}

impl From<&GuestSupport> for v1::GuestSupport {
    fn from(support: &GuestSupport) -> Self {
        let GuestSupport { uefi, secure_boot, tpm, virtiofs } = *support;
        Self { uefi, secure_boot, tpm, virtiofs }
    }
}

impl From<v1::GuestSupport> for GuestSupport {
    fn from(wire: v1::GuestSupport) -> Self {
        let v1::GuestSupport { uefi, secure_boot, tpm, virtiofs } = wire;
        Self { uefi, secure_boot, tpm, virtiofs }
    }
}
