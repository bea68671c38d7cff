//! Layouts of failover: its settings, its commands, and what hosts report.

use berth_model as model;
use berth_model::{BootId, Epoch, HostUid, Millis, Name, Revision, Timestamp, Uid, VmUid};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::meta::Precondition;
use super::storage::SecretRef;

stored_enum! {
    Protection = model::failover::Protection { Off, On, Disposable }
    FailoverMode = model::failover::FailoverMode { Off, Lease, Bmc }
    CapacityReserve = model::failover::CapacityReserve { None, Hosts(count: u32), Rack }
    BmcCheck = model::failover::BmcCheck { Pending, Verified, Failed { reason: String } }
    WitnessPlace = model::failover::WitnessPlace {
        Directory { path: String, pool: Uid }, Lun { device: String }, #[since(3)] Ceph { pool: Uid },
    }
    KeeperStatus = model::failover::KeeperStatus { Missing, Idle, Unable { reason: String }, Armed { version: Revision } }
    FenceProof = model::failover::FenceProof { Lease, Bmc }
    FenceDelay = model::failover::FenceDelay { StillCounting, NoWitness, #[since(4)] MayBeBooting, #[since(4)] NoPlace }
    Hold = model::vm::Hold { LostPool(epoch: Epoch), Shutdown { is_forced: bool }, Turn }
    FailoverCommand = crate::failover::FailoverCommand {
        Configure { settings: FailoverSettings, expect: Precondition },
        Suspend { duration: Option<Millis> },
        SetBmc { host: HostUid, bmc: Option<Bmc>, expect: Precondition },
        SetWitnessLun { pool: Name, device: Option<String>, expect: Precondition },
        SetProjectDefault { project: Name, protection: Protection, expect: Precondition },
        EndSuspension { until: Timestamp },
        UpdateGuard { host: HostUid },
        NoteBmc { host: HostUid, bmc: Bmc, check: BmcCheck },
        NoteDelay { host: HostUid, delay: FenceDelay },
        Fence { host: HostUid },
        CompleteFence { host: HostUid, fence: Revision, proof: FenceProof },
        #[since(4)] NoteOtherMachine { host: HostUid, machine: Option<OtherMachine> },
        #[since(4)] NoteAwaitsPower { host: HostUid, awaits_power: bool },
        #[since(4)] NoteTurnedAway { host: HostUid, reason: Option<String> },
        #[since(4)] SetHold { vm: VmUid, from: Option<Hold>, to: Option<Hold> },
        #[since(4)] ReleaseVm { vm: VmUid },
        #[since(4)] BeginShutdown { within: Millis, is_for_guests_only: bool },
        #[since(4)] NotePowerOff,
        #[since(4)] EndShutdown { since: Option<Timestamp> },
    }
}

stored_struct! {
    FailoverSettings = model::failover::FailoverSettings {
        mode: FailoverMode, lease: Millis, max_fenced: Option<u32>, reserve: CapacityReserve;
        #[tag(1630, since = 4)] outages: OutageSettings,
    }
    OutageSettings = model::failover::OutageSettings {
        bmc_wait: Option<Millis>, boot_time: Option<Millis>, powers_on: bool, pool_wait: Option<Millis>,
    }
    ClusterShutdown = model::failover::ClusterShutdown {
        since: Timestamp, deadline: Timestamp, powered_off_at: Option<Timestamp>, is_for_guests_only: bool,
        earlier_suspension: Option<Timestamp>,
    }
    Bmc = model::failover::Bmc { url: String, secret: SecretRef, fingerprint: Option<String> }
    Slot = model::failover::Slot { pool: Name, place: WitnessPlace, index: u32, id: Revision }
    Guard = model::failover::Guard {
        version: Revision,
        first_version: Revision,
        stops_vms: bool,
        lease: Millis,
        longest_lease: Millis,
        slots: Vec<Slot>,
        retired_slots: Vec<Slot>,
    }
    Fence = model::failover::Fence { id: Revision, since: Timestamp, proof: Option<FenceProof> }
    HostFailover = model::failover::HostFailover {
        bmc: Option<Bmc>,
        bmc_check: BmcCheck,
        machine_uuid: Option<String>,
        keeper: KeeperStatus,
        guard: Option<Guard>,
        fence: Option<Fence>,
        delay: Option<FenceDelay>;
        #[tag(1560, since = 4)] other_machine: Option<OtherMachine>,
        #[tag(1631, since = 4)] booted_at: Option<Timestamp>,
        #[tag(1632, since = 4)] awaits_power: bool,
        #[tag(1633, since = 4)] turned_away: Option<String>,
    }
    OtherMachine = model::host::OtherMachine { address: String, boot: BootId, machine_uuid: Option<String>, is_copy: bool }
    FailoverReport = model::failover::FailoverReport { keeper: Option<KeeperStatus>, machine_uuid: Option<String> }
}
