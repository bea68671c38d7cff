//! Layouts of rollouts and the settings for updates, and of the commands about them.

use berth_model::update as model;
use berth_model::{Generation, HostUid, Millis, Name, Revision, Timestamp, Uid, VmUid};
use berth_stored::layout::mobility::CpuFeatures;
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::backup::TimeZone;
use super::meta::{Meta, Precondition};

stored_enum! {
    Channel = model::Channel { Alpha, Beta, EarlyAccess, Stable, RockSolid }
    RolloutState = model::RolloutState { Running, Paused, Failed, Done, Cancelled }
    MachineStage = model::MachineStage { Pending, Draining, Updating, Done, Failed, Skipped }
    UpdateMethod = model::UpdateMethod { None, Image, Command }
    RolloutAction = crate::updates::RolloutAction {
        Pause,
        Resume { skip: Vec<Name>, ignores_window: bool },
        Cancel,
        RollBack,
    }
    MachineStep = crate::updates::MachineStep {
        Wait(message: String),
        Drain,
        Postpone,
        Update,
        Finish,
        Fail { reason: String, is_intact: bool },
        Skip,
    }
    UpdateCommand = crate::updates::UpdateCommand {
        Configure { spec: UpdateSpec, expect: Precondition },
        NoteChannel { generation: Generation, found: ChannelState },
        Start { uid: Uid, version: String, ignores_window: bool, machines: Vec<PlannedMachine> },
        Steer { rollout: Uid, action: RolloutAction, expect: Precondition },
        NoteWait { message: String, is_for_window: bool },
        Advance { position: u32, revision: Revision, step: MachineStep },
        RenewVm { vm: VmUid, migration: Uid, to: Option<HostUid> },
    }
}

stored_struct! {
    MaintenanceWindow = model::MaintenanceWindow {
        days: u32, opens: u32, closes: u32;
        #[tag(1671, since = 4)] time_zone: TimeZone,
    }
    UpdateFile = model::UpdateFile { name: String, size: u64, sha256: String }
    Release = model::Release {
        version: String,
        published_at: Timestamp,
        is_preview: bool,
        is_withdrawn: bool,
        file: Option<UpdateFile>,
    }
    ChannelIndex = model::ChannelIndex {
        sequence: u64,
        signed_at: Timestamp,
        expires_at: Timestamp,
        releases: Vec<Release>,
    }
    ChannelState = model::ChannelState { index: ChannelIndex, offered: Vec<String>, problem: String }
    UpdateSpec = model::UpdateSpec {
        source: String,
        key: String,
        proxy: String,
        channel: Channel,
        is_automatic: bool,
        window: Option<MaintenanceWindow>,
        batch_size: u32,
        machine_timeout: Millis,
        renews_vms: bool,
    }
    UpdateSettings = model::UpdateSettings {
        meta: Meta,
        spec: UpdateSpec,
        found: ChannelState,
        is_checked: bool,
        declined: String,
    }
    Rollout = model::Rollout {
        meta: Meta,
        version: String,
        file: Option<UpdateFile>,
        ignores_window: bool,
        is_rollback: bool,
        cluster_version: u32,
        state: RolloutState,
        message: String,
        waits_for_window: bool,
    }
    PlannedMachine = model::PlannedMachine {
        name: Name,
        host: Option<HostUid>,
        controller: Option<Name>,
        method: UpdateMethod,
        previous_version: String,
        batch: u32,
        obstacle: String,
    }
    RolloutMachine = model::RolloutMachine {
        meta: Meta,
        position: u32,
        plan: PlannedMachine,
        stage: MachineStage,
        stage_since: Timestamp,
        message: String,
        holds_cordon: bool,
        is_changed: bool,
        true_conditions: Vec<String>;
        #[tag(1642, since = 4)] cpu_features: CpuFeatures,
    }
}
