//! Records that leave out a field of their type in the model.

use std::collections::BTreeMap;

use berth_model as model;
use berth_model::image::Sha256Digest;
use berth_model::{HostUid, Name, NetworkUid, VmUid};
use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::{Condition, DnsConfig, ImageOnHost, Inventory, Meta, Orphan, StoredForm, VmReport, VolumeSpec};

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::record) struct NicSpec {
    network: Name,
    mac: Option<[u8; 6]>,
}

/// Without the requested address: a VM's record never has one, and a command that has one is written in version 2.
impl StoredForm<model::vm::NicSpec> for NicSpec {
    fn to_stored(living: model::vm::NicSpec) -> Self {
        let model::vm::NicSpec { network, mac, v4: _ } = living;
        Self { network, mac: StoredForm::to_stored(mac) }
    }
    fn into_model(self) -> model::vm::NicSpec {
        let Self { network, mac } = self;
        model::vm::NicSpec { network, mac: mac.into_model(), v4: None }
    }
}

/// Orphan placements have a command of their own, and are not part of this record.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::record) struct Report {
    number: u64,
    full: bool,
    inventory: Option<Inventory>,
    conditions: Option<Vec<Condition>>,
    images: Vec<(Sha256Digest, Option<ImageOnHost>)>,
    vms: Vec<(VmUid, VmReport)>,
    orphans: Option<Vec<Orphan>>,
}

impl StoredForm<model::session::Report> for Report {
    fn to_stored(living: model::session::Report) -> Self {
        let model::session::Report { number, full, inventory, conditions, images, vms, orphans, orphan_placements: _ } =
            living;
        Self {
            number,
            full,
            inventory: StoredForm::to_stored(inventory),
            conditions: StoredForm::to_stored(conditions),
            images: StoredForm::to_stored(images),
            vms: StoredForm::to_stored(vms),
            orphans: StoredForm::to_stored(orphans),
        }
    }
    fn into_model(self) -> model::session::Report {
        let Self { number, full, inventory, conditions, images, vms, orphans } = self;
        model::session::Report {
            number,
            full,
            inventory: inventory.into_model(),
            conditions: conditions.into_model(),
            images: images.into_model(),
            vms: vms.into_model(),
            orphans: orphans.into_model(),
            orphan_placements: Vec::new(),
        }
    }
}

/// Where it is stored follows this record, since cluster version 2.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::record) struct Volume {
    meta: Meta,
    spec: VolumeSpec,
    host: Option<HostUid>,
    holder: Option<VmUid>,
}

impl StoredForm<model::volume::Volume> for Volume {
    fn to_stored(volume: model::volume::Volume) -> Self {
        let model::volume::Volume { meta, spec, host, holder, storage: _ } = volume;
        Self { meta: StoredForm::to_stored(meta), spec: StoredForm::to_stored(spec), host, holder }
    }
    fn into_model(self) -> model::volume::Volume {
        let Self { meta, spec, host, holder } = self;
        model::volume::Volume { host, holder, ..model::volume::Volume::new(meta.into_model(), spec.into_model()) }
    }
}

/// The link follows the record of the network, since cluster version 2.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::record) struct NetworkSpec {
    v4: Ipv4Net,
    v6: Ipv6Net,
    dns: DnsConfig,
}

impl StoredForm<model::network::NetworkSpec> for NetworkSpec {
    fn to_stored(spec: model::network::NetworkSpec) -> Self {
        let model::network::NetworkSpec { v4, v6, dns, link: _ } = spec;
        Self { v4, v6, dns: StoredForm::to_stored(dns) }
    }
    fn into_model(self) -> model::network::NetworkSpec {
        let Self { v4, v6, dns } = self;
        model::network::NetworkSpec { v4, v6, dns: dns.into_model(), link: model::network::Link::default() }
    }
}

/// A command with an MTU or another transport is written in version 2.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::record) struct NewNetwork {
    uid: NetworkUid,
    project: Name,
    name: Name,
    labels: BTreeMap<String, String>,
    v4: Option<Ipv4Net>,
    v6: Option<Ipv6Net>,
    dns: DnsConfig,
}

impl StoredForm<crate::NewNetwork> for NewNetwork {
    fn to_stored(new: crate::NewNetwork) -> Self {
        let crate::NewNetwork { uid, project, name, labels, v4, v6, dns, mtu: _, transport: _ } = new;
        Self { uid, project, name, labels, v4, v6, dns: StoredForm::to_stored(dns) }
    }
    fn into_model(self) -> crate::NewNetwork {
        let Self { uid, project, name, labels, v4, v6, dns } = self;
        let (dns, transport) = (dns.into_model(), model::network::Transport::Overlay);
        crate::NewNetwork { uid, project, name, labels, v4, v6, dns, mtu: None, transport }
    }
}
