//! Layouts of VMs.

use std::net::IpAddr;

use berth_model as model;
use berth_model::{Bytes, Epoch, HostUid, Millis, Name, NetworkUid, Revision, Timestamp, VolumeUid};
use berth_stored::layout::mobility::Machine;
use berth_stored::layout::network::{GuestDns, NicAddress, NicOptions};
use berth_stored::layout::vm::{
    DeviceDemand, Disk, Firmware, Guest, GuestSystem, ImageRef, Performance, Power, Resources, RunEnd, RunStrategy,
    SeedFormat, StopReason, Tuning,
};
use berth_stored::{stored_enum, stored_struct};
use ipnet::IpNet;

use super::Tags;
use super::failover::Hold;
use super::meta::{Meta, Sealed};
use super::mobility::VmMobility;
use super::placement::Rules;
use crate::record::wording::Text;

stored_enum! {
    Accelerator = model::vm::Accelerator { Kvm, Tcg }
    DomainState = model::vm::DomainState { Starting, Running, Paused, Stopping, Stopped(reason: StopReason), Panicked }
    AddressSource = model::vm::AddressSource { Assigned, Neighbour, Agent }
    DeviceKey = model::vm::DeviceKey { Disk(volume: VolumeUid), Nic(mac: [u8; 6]) }
    DetachingDevice = model::vm::DetachingDevice { Disk(volume: VolumeUid), Nic(nic: Nic) }
}

stored_struct! {
    Nic = model::vm::Nic { index: u32, network: NetworkUid, address: NicAddress }
    SeenAddress = model::vm::SeenAddress { mac: [u8; 6], address: IpAddr, source: AddressSource }
    GuestOverrides = model::vm::GuestOverrides {
        system: Option<GuestSystem>, firmware: Option<Firmware>, tpm: Option<bool>, seed: Option<SeedFormat>,
    }
    GuestSupport = model::vm::GuestSupport { uefi: bool, secure_boot: bool, tpm: bool; #[tag(1646, since = 4)] virtiofs: bool }
    VmSpec = model::vm::VmSpec {
        instance_type: Option<Name>,
        preference: Option<Name>,
        cpus: u32,
        memory: Bytes,
        performance: Performance,
        tuning: Tuning,
        guest: Guest,
        devices: Vec<DeviceDemand>,
        nics: Vec<NicSpec>,
        dns: GuestDns,
        rules: Rules,
        image: ImageRef,
        disk_size: Bytes,
        disks: Vec<Disk>,
        run: RunStrategy,
        grace: Millis,
        user_data: Option<Box<Sealed>>;
        #[tag(1002, since = 3)] machine: Machine,
        #[tag(1003, since = 3)] mobility: VmMobility,
    }
    Assignment = model::vm::Assignment { host: HostUid, epoch: Epoch, resources: Resources, at: Timestamp }
    Unplaced = model::vm::Unplaced { since: Timestamp, hosts: u32, refusals: Vec<(Name, Text)> }
    Observed = model::vm::Observed {
        epoch: Epoch,
        state: DomainState,
        accelerator: Option<Accelerator>,
        restart_count: u64,
        reset_count: u64,
        plug_count: u64,
        plugged: Vec<DeviceKey>,
        failures: u32,
        last_end: Option<RunEnd>,
        trouble: Option<(String, String)>,
        degraded: Vec<String>,
        addresses: Vec<SeenAddress>,
        since: Timestamp;
        #[tag(1004, since = 3)] machine: Option<Machine>,
        #[tag(1450, since = 3)] has_old_qemu: bool,
    }
    Vm = model::vm::Vm {
        meta: Meta,
        spec: VmSpec,
        restart_count: u64,
        power: Power,
        nics: Vec<Nic>,
        plug_count: u64,
        detaching: Vec<DetachingDevice>,
        assignment: Option<Assignment>,
        unplaced: Option<Unplaced>,
        observed: Option<Observed>;
        #[tag(1010, since = 3)] protected_since: Revision,
        #[tag(1620, since = 4)] evicted_run: Option<StopReason>,
        #[tag(1634, since = 4)] hold: Option<Hold>,
    }
    // A VM never has a requested address. A command that has one is wrapped in `BodyV2::WithAddresses`.
    #[omit(v4)]
    NicSpec = model::vm::NicSpec {
        network: Name,
        mac: Option<[u8; 6]>;
        #[tag(1230, since = 3)] prefixes: Vec<IpNet>,
        #[tag(1650, since = 4)] options: NicOptions,
    }
}
