//! Layouts of Ceph, and of the commands about it.

use std::net::IpAddr;

use berth_model as model;
use berth_model::host::ThreadSet;
use berth_model::{BootId, Bytes, HostUid, Name, Uid};
use berth_stored::{stored_enum, stored_struct};
use ipnet::IpNet;

use super::Tags;
use super::meta::{Meta, Precondition};

stored_enum! {
    FailureDomain = model::ceph::FailureDomain { Host, Rack, Zone }
    CephStage = model::ceph::CephStage { Checking, Forming, NeedsDisks, Complete }
    CephDiskState = model::ceph::CephDiskState { Adding, Added, Removing, Refused }
    HealthLevel = model::ceph::HealthLevel { Unknown, Ok, Warning, Error }
    DiskProgress = model::ceph::DiskProgress {
        Waits(reason: String),
        Refused(reason: String),
        Added { osd: u32, device: String, size: Bytes },
        Removed,
    }
    CephCommand = crate::ceph::CephCommand {
        Init { uid: Uid, spec: CephSpec, monitors: Vec<HostUid>, expect: Precondition },
        AddMonitor { host: HostUid, expect: Precondition },
        AddDisk { uid: Uid, host: HostUid, device: String, may_erase: bool, expect: Precondition },
        RemoveDisk { uid: Uid, expect: Precondition },
        Note { host: HostUid, spec: CephSpec, report: CephReport },
    }
}

stored_struct! {
    CephSpec = model::ceph::CephSpec {
        pool: Name, failure_domain: FailureDomain, network: Option<IpNet>, disk_memory: Bytes;
        #[tag(1654, since = 4)] replication_network: Option<IpNet>,
    }
    CephMember = model::ceph::CephMember {
        host: HostUid,
        name: Name,
        domain: Name,
        is_monitor: bool,
        address: Option<IpAddr>,
        threads: ThreadSet,
        problem: String,
    }
    CephDisk = model::ceph::CephDisk {
        uid: Uid,
        host: HostUid,
        device: String,
        boot: BootId,
        may_erase: bool,
        state: CephDiskState,
        osd: Option<u32>,
        size: Bytes,
        message: String,
    }
    CephHealth = model::ceph::CephHealth {
        level: HealthLevel, findings: Vec<String>, quorum: Vec<String>, osds_up: Vec<u32>, capacity: Bytes, used: Bytes,
    }
    Ceph = model::ceph::Ceph {
        meta: Meta,
        spec: CephSpec,
        stage: CephStage,
        members: Vec<CephMember>,
        disks: Vec<CephDisk>,
        retired_monitors: Vec<Name>,
        health: CephHealth,
    }
    CephReport = model::ceph::CephReport {
        address: Option<IpAddr>,
        problem: String,
        has_left: bool,
        disks: Vec<(Uid, DiskProgress)>,
        health: Option<CephHealth>,
        has_created_pool: bool,
        forgotten_monitors: Vec<Name>,
        objections: Vec<(Uid, Option<String>)>,
    }
}
