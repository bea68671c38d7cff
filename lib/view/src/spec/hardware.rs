//! Hardware of a VM, in the names of manifests and of the command line.

use berth_model::Bytes;
use berth_model::vm::{BootDevice, ClockOffset, Hardware, NicModel, TabletBus, VideoModel, WatchdogAction, parse_uuid};
use berth_model::volume::{DiskBus, IoLimits};
use berth_proto::v1;
use serde::{Deserialize, Serialize};

use super::keyword::words;

words! {
    /// How a disk is connected.
    BusWord of DiskBus {
        /// Own virtio-blk device with several queues; the fastest
        Virtio = "virtio",
        /// Disk on the SCSI controller of the VM; allows more disks than virtio, up to 64 volumes in total
        Scsi = "scsi",
        /// For guests without virtio drivers; attached and detached only while the VM is stopped
        Sata = "sata",
    }
    /// A device from which the firmware can boot.
    BootWord of BootDevice {
        /// The boot disk
        Disk = "disk",
        /// The first CD drive
        Cd1 = "cd1",
        /// The second CD drive
        Cd2 = "cd2",
        /// The third CD drive
        Cd3 = "cd3",
        /// The fourth CD drive
        Cd4 = "cd4",
        /// The first NIC, by PXE
        Network = "network",
    }
    /// The kind of NIC that a guest sees.
    NicModelWord of NicModel {
        /// virtio-net, the fastest
        Virtio = "virtio",
        /// Intel 82574L, for which current systems have a driver
        E1000e = "e1000e",
        /// Intel 82540EM, for older systems
        E1000 = "e1000",
        /// Realtek 8139, for very old systems
        Rtl8139 = "rtl8139",
    }
    /// What a watchdog does when the guest stops feeding it.
    WatchdogWord of WatchdogAction {
        /// Resets the VM
        Reset = "reset",
        /// Ends the run, as if the guest had shut down
        Poweroff = "poweroff",
        /// Presses the power button
        Shutdown = "shutdown",
    }
    /// What the hardware clock of a guest shows.
    ClockWord of ClockOffset {
        /// Universal time, as Linux expects
        Utc = "utc",
        /// The time in the zone of the host
        Local = "local",
    }
    /// How a tablet is connected.
    TabletWord of TabletBus {
        /// USB, which needs no special driver
        Usb = "usb",
        /// virtio, which costs less CPU time
        Virtio = "virtio",
    }
    /// The graphics card of a VM.
    VideoWord of VideoModel {
        /// Standard VGA
        Vga = "vga",
        /// virtio-gpu with VGA
        Virtio = "virtio",
        /// A plain frame buffer, for UEFI
        Bochs = "bochs",
    }
}

/// Devices and features of a VM that differ from the default.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "clap", derive(clap::Args), command(next_help_heading = "Hardware", about = None, long_about = None))]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent of each other")]
pub struct HardwareSettings {
    /// Bus of the boot disk
    #[cfg_attr(feature = "clap", arg(long, value_name = "BUS"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boot_bus: Option<BusWord>,
    /// Serial number of the boot disk, instead of the UID of the VM
    #[cfg_attr(feature = "clap", arg(long, value_name = "TEXT"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boot_serial: Option<String>,
    /// Boot only from these devices, such as cd1,disk; by default from the disk, then from the CDs
    #[cfg_attr(feature = "clap", arg(long, value_name = "DEVICES", value_delimiter = ','))]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub boot_order: Vec<BootWord>,
    /// Model of all NICs
    #[cfg_attr(feature = "clap", arg(long, value_name = "MODEL"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nic_model: Option<NicModelWord>,
    /// Add an ID that tells the guest when its boot disk was restored or copied
    #[cfg_attr(feature = "clap", arg(long))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub generation_id: bool,
    /// Add an i6300esb watchdog with this action
    #[cfg_attr(feature = "clap", arg(long, value_name = "ACTION"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watchdog: Option<WatchdogWord>,
    /// Time that the hardware clock shows; by default local for Windows, otherwise utc
    #[cfg_attr(feature = "clap", arg(long, value_name = "TIME"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clock: Option<ClockWord>,
    /// Hyper-V enlightenments, such as relaxed,vapic; by default all for Windows, otherwise none
    #[cfg_attr(feature = "clap", arg(long, value_name = "NAMES", value_delimiter = ','))]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hyperv: Vec<String>,
    /// Add a tablet, which keeps the pointer of a VNC client in step
    #[cfg_attr(feature = "clap", arg(long, value_name = "BUS"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tablet: Option<TabletWord>,
    /// Graphics card
    #[cfg_attr(feature = "clap", arg(long, value_name = "MODEL"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub video: Option<VideoWord>,
    /// Give each virtio disk an IOThread
    #[cfg_attr(feature = "clap", arg(long))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub iothread_per_disk: bool,
    /// Run the virtual CPUs with a real-time priority; needs the template 'high'
    #[cfg_attr(feature = "clap", arg(long))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub realtime: bool,
    /// Zone whose time the hardware clock shows, such as Europe/Berlin; Windows expects its own
    #[cfg_attr(feature = "clap", arg(long, value_name = "ZONE"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// End a write to a disk only when it is stored, for guests that never flush
    #[cfg_attr(feature = "clap", arg(long))]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub write_through: bool,
    /// Limit for the operations per second of the boot disk; 0 means none
    #[cfg_attr(feature = "clap", arg(long, value_name = "COUNT"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub boot_iops: Option<u64>,
    /// Limit for its bytes per second, such as 100MiB
    #[cfg_attr(feature = "clap", arg(long, value_name = "AMOUNT"))]
    #[serde(skip_serializing_if = "Option::is_none", with = "super::amount::optional")]
    pub boot_bandwidth: Option<Bytes>,
}

/// What a guest knows its machine by. An empty text means the default.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "clap", derive(clap::Args), command(next_help_heading = "Identity", about = None, long_about = None))]
#[serde(deny_unknown_fields, default)]
pub struct IdentitySettings {
    /// UUID of the machine in SMBIOS, instead of one of the cluster's choice
    #[cfg_attr(feature = "clap", arg(long = "machine-uuid", value_name = "UUID"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    /// Serial number of the machine in SMBIOS
    #[cfg_attr(feature = "clap", arg(long = "machine-serial", value_name = "TEXT"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// Generation ID until the boot disk is restored or copied
    #[cfg_attr(feature = "clap", arg(long = "machine-generation", value_name = "UUID"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<String>,
}

/// UUIDs get the form in which the cluster shows them, so that a manifest can be compared with its VM.
impl From<IdentitySettings> for v1::MachineIdentity {
    fn from(IdentitySettings { uuid, serial, generation }: IdentitySettings) -> Self {
        let plain = |text: String| parse_uuid(&text).map_or(text, |uuid| uuid.to_string());
        Self { uuid: uuid.map(plain), serial, generation: generation.map(plain) }
    }
}

impl From<v1::MachineIdentity> for IdentitySettings {
    fn from(v1::MachineIdentity { uuid, serial, generation }: v1::MachineIdentity) -> Self {
        Self { uuid, serial, generation }
    }
}

impl IdentitySettings {
    pub(super) fn to_lines(&self) -> Vec<String> {
        let parts = [("UUID", &self.uuid), ("serial number", &self.serial), ("generation ID", &self.generation)];
        parts.into_iter().filter_map(|(name, value)| Some(format!("{name} {}", value.as_ref()?))).collect()
    }
}

impl From<HardwareSettings> for Hardware {
    fn from(settings: HardwareSettings) -> Self {
        let HardwareSettings {
            boot_bus,
            boot_serial,
            boot_order,
            nic_model,
            generation_id,
            watchdog,
            clock,
            hyperv,
            tablet,
            video,
            iothread_per_disk,
            realtime,
            time_zone,
            write_through,
            boot_iops,
            boot_bandwidth,
        } = settings;
        Self {
            boot_bus: boot_bus.map_or_default(Into::into),
            boot_serial,
            boot_order: boot_order.into_iter().map(Into::into).collect(),
            nic_model: nic_model.map_or_default(Into::into),
            generation_id,
            watchdog: watchdog.map(Into::into),
            clock: clock.map(Into::into),
            hyperv,
            tablet: tablet.map(Into::into),
            video: video.map_or_default(Into::into),
            iothread_per_disk,
            realtime,
            time_zone,
            write_through,
            boot_limits: IoLimits {
                iops: boot_iops.filter(|count| *count > 0),
                bandwidth: boot_bandwidth.filter(|bytes| bytes.0 > 0),
            },
        }
    }
}

impl From<Hardware> for HardwareSettings {
    fn from(hardware: Hardware) -> Self {
        let Hardware {
            boot_bus,
            boot_serial,
            boot_order,
            nic_model,
            generation_id,
            watchdog,
            clock,
            hyperv,
            tablet,
            video,
            iothread_per_disk,
            realtime,
            time_zone,
            write_through,
            boot_limits,
        } = hardware;
        Self {
            boot_bus: (boot_bus != DiskBus::default()).then(|| boot_bus.into()),
            boot_serial,
            boot_order: boot_order.into_iter().map(Into::into).collect(),
            nic_model: (nic_model != NicModel::default()).then(|| nic_model.into()),
            generation_id,
            watchdog: watchdog.map(Into::into),
            clock: clock.map(Into::into),
            hyperv,
            tablet: tablet.map(Into::into),
            video: (video != VideoModel::default()).then(|| video.into()),
            iothread_per_disk,
            realtime,
            time_zone,
            write_through,
            boot_iops: boot_limits.iops,
            boot_bandwidth: boot_limits.bandwidth,
        }
    }
}

impl HardwareSettings {
    /// One text for each setting, for people, such as `bootOrder cd1 disk`.
    pub(super) fn to_lines(&self) -> Vec<String> {
        let line = |(name, value): (&String, &serde_json::Value)| {
            let values = value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice);
            let words = values.iter().filter(|value| !value.is_boolean());
            let words = words.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            std::iter::once(name.clone()).chain(words).collect::<Vec<_>>().join(" ")
        };
        serde_json::json!(self).as_object().into_iter().flatten().map(line).collect()
    }
}
