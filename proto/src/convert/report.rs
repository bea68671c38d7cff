//! Conversions of a host's reports.

use berth_model::VmUid;
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::{Report, VmReport};

use super::{ConvertError, convert_each, convert_optional, convert_required, each_to_wire, parse_field};
use crate::v1;
use crate::v1::vm_report::Report as Word;

impl From<&Report> for v1::Report {
    fn from(report: &Report) -> Self {
        let Report {
            number,
            full,
            inventory,
            conditions,
            images,
            vms,
            orphans,
            orphan_placements,
            migrations,
            failover,
        } = report;
        Self {
            number: *number,
            full: *full,
            inventory: inventory.as_ref().map(Into::into),
            conditions: conditions.as_ref().map(|items| v1::Conditions { items: each_to_wire(items) }),
            images: images
                .iter()
                .map(|(digest, found)| v1::ImageReport {
                    sha256: digest.to_string(),
                    found: found.as_ref().map(Into::into),
                })
                .collect(),
            vms: vms.iter().map(|(vm, report)| vm_to_wire(*vm, report)).collect(),
            orphans: orphans.as_ref().map(|items| v1::Orphans { items: each_to_wire(items) }),
            holdings: each_to_wire(orphan_placements),
            migrations: each_to_wire(migrations),
            failover: failover.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<v1::Report> for Report {
    type Error = ConvertError;

    fn try_from(wire: v1::Report) -> Result<Self, ConvertError> {
        let v1::Report { number, full, inventory, conditions, images, vms, orphans, holdings, migrations, failover } =
            wire;
        Ok(Self {
            number,
            full,
            inventory: convert_optional(inventory, "inventory")?,
            conditions: conditions
                .map(|v1::Conditions { items }| convert_each(items, "conditions.items"))
                .transpose()?,
            images: images
                .into_iter()
                .enumerate()
                .map(|(at, wire)| {
                    image_from_wire(wire).map_err(|inner| inner.within_field(format_args!("images[{at}]")))
                })
                .collect::<Result<_, _>>()?,
            vms: vms
                .into_iter()
                .enumerate()
                .map(|(at, wire)| vm_from_wire(wire).map_err(|inner| inner.within_field(format_args!("vms[{at}]"))))
                .collect::<Result<_, _>>()?,
            orphans: orphans.map(|v1::Orphans { items }| convert_each(items, "orphans.items")).transpose()?,
            orphan_placements: convert_each(holdings, "holdings")?,
            migrations: convert_each(migrations, "migrations")?,
            failover: convert_optional(failover, "failover")?,
        })
    }
}

fn image_from_wire(wire: v1::ImageReport) -> Result<(Sha256Digest, Option<ImageOnHost>), ConvertError> {
    let v1::ImageReport { sha256, found } = wire;
    Ok((parse_field(&sha256, "sha256")?, convert_optional(found, "found")?))
}

fn vm_to_wire(vm: VmUid, report: &VmReport) -> v1::VmReport {
    let word = match report {
        VmReport::Seen(observed) => Word::Seen(observed.into()),
        VmReport::Gone(stamp) => Word::Gone(v1::Gone { stamp: Some(stamp.into()) }),
    };
    v1::VmReport { vm: vm.to_string(), report: Some(word) }
}

fn vm_from_wire(wire: v1::VmReport) -> Result<(VmUid, VmReport), ConvertError> {
    let v1::VmReport { vm, report } = wire;
    let report = match report.ok_or_else(|| ConvertError::missing("report"))? {
        Word::Seen(observed) => VmReport::Seen(convert_required(Some(observed), "seen")?),
        Word::Gone(v1::Gone { stamp }) => VmReport::Gone(convert_required(stamp, "gone.stamp")?),
    };
    Ok((parse_field(&vm, "vm")?, report))
}
