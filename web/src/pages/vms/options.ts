// The choices for the hardware of a VM, with their names.
import { PageSize } from "@/gen/berth/v1/common_pb";
import {
  BootDevice,
  ClockOffset,
  Firmware,
  GuestSystem,
  NicModel,
  SeedFormat,
  TabletBus,
  VideoModel,
  WatchdogAction,
} from "@/gen/berth/v1/guest_pb";
import { CpuShape, NumaPolicy, SmtPolicy } from "@/gen/berth/v1/rules_pb";
import { DiskBus } from "@/gen/berth/v1/volume_pb";

export function options<T extends number>(...pairs: [value: T, label: string][]) {
  return pairs.map(([value, label]) => ({ value, label }));
}

export const SYSTEMS = options([GuestSystem.UNSPECIFIED, "Default (Linux)"], [GuestSystem.WINDOWS, "Windows"]);
export const FIRMWARES = options(
  [Firmware.UNSPECIFIED, "Default"],
  [Firmware.BIOS, "BIOS"],
  [Firmware.UEFI, "UEFI"],
  [Firmware.SECURE_BOOT, "UEFI with Secure Boot"],
);
export const SEEDS = options(
  [SeedFormat.UNSPECIFIED, "Default"],
  [SeedFormat.NO_CLOUD, "NoCloud"],
  [SeedFormat.CONFIG_DRIVE, "Config drive"],
  [SeedFormat.IGNITION, "Ignition"],
  [SeedFormat.UNATTENDED, "Windows answer file"],
);
export const BUSES = options([DiskBus.VIRTIO, "Virtio"], [DiskBus.SCSI, "SCSI"], [DiskBus.SATA, "SATA"]);
export const NIC_MODELS = options(
  [NicModel.VIRTIO, "Virtio"],
  [NicModel.E1000E, "Intel e1000e"],
  [NicModel.E1000, "Intel e1000"],
  [NicModel.RTL8139, "Realtek 8139"],
);
export const VIDEOS = options([VideoModel.VGA, "VGA"], [VideoModel.VIRTIO, "Virtio"], [VideoModel.BOCHS, "Bochs"]);
export const TABLETS = options([TabletBus.UNSPECIFIED, "None"], [TabletBus.USB, "USB"], [TabletBus.VIRTIO, "Virtio"]);
export const WATCHDOGS = options(
  [WatchdogAction.UNSPECIFIED, "None"],
  [WatchdogAction.RESET, "Resets the VM"],
  [WatchdogAction.POWEROFF, "Powers it off"],
  [WatchdogAction.SHUTDOWN, "Shuts it down"],
);
export const CLOCKS = options(
  [ClockOffset.UNSPECIFIED, "As the system expects"],
  [ClockOffset.UTC, "UTC"],
  [ClockOffset.LOCAL, "Local time of the host"],
);
export const BOOT_DEVICES = options(
  [BootDevice.DISK, "Boot disk"],
  [BootDevice.CD1, "CD 1"],
  [BootDevice.CD2, "CD 2"],
  [BootDevice.CD3, "CD 3"],
  [BootDevice.CD4, "CD 4"],
  [BootDevice.NETWORK, "Network"],
);
export const PAGES = options(
  [PageSize.PAGE_SIZE_UNSPECIFIED, "Default"],
  [PageSize.PAGE_SIZE_4K, "4 KiB"],
  [PageSize.PAGE_SIZE_2M, "2 MiB"],
  [PageSize.PAGE_SIZE_1G, "1 GiB"],
);
export const SMT_POLICIES = options(
  [SmtPolicy.UNSPECIFIED, "Default"],
  [SmtPolicy.SIBLINGS, "May be shared"],
  [SmtPolicy.WHOLE_CORES, "Whole cores"],
  [SmtPolicy.ISOLATE, "One for each CPU"],
);
export const NUMA_POLICIES = options(
  [NumaPolicy.UNSPECIFIED, "Default"],
  [NumaPolicy.FEWEST, "As few as possible"],
  [NumaPolicy.SINGLE, "A single one"],
);
export const CPU_SHAPES = options(
  [CpuShape.UNSPECIFIED, "Default"],
  [CpuShape.CORES, "One socket"],
  [CpuShape.SOCKETS, "A socket for each CPU"],
);
