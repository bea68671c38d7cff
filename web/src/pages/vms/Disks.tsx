import { Plus } from "lucide-react";

import { perform, step, useCan, useRead, useReadAll } from "@/api";
import { type Vm, VmService } from "@/gen/berth/v1/vm_pb";
import { DiskBus, VolumePhase, VolumeService } from "@/gen/berth/v1/volume_pb";
import { bytes, enumLabel, nameError, parseBytes, sizeError, sizeInput } from "@/lib/format";
import {
  Badge,
  Button,
  Card,
  CheckField,
  type Column,
  Confirm,
  FieldRow,
  FormDialog,
  None,
  SelectField,
  Table,
  TextField,
  useDialog,
  useFields,
} from "@/ui";

import type { VmDialogProps } from "./actions";
import { Boot } from "./Hardware";
import { BUSES } from "./options";
import { SpecForm } from "./SpecForm";
import { byName, isUp, refOf, targetOf } from "./vm";

interface DiskRow {
  /** The name that the volume service knows; "vm/NAME" for the boot disk. */
  volume: string;
  isBoot: boolean;
  size: bigint;
  bus: DiskBus;
  readOnly: boolean;
  plugged: boolean;
}

function rowsOf(vm: Vm): DiskRow[] {
  const bus = vm.spec?.guest?.hardware?.bootBus ?? DiskBus.VIRTIO;
  return [
    {
      volume: `vm/${refOf(vm).name}`,
      isBoot: true,
      size: vm.spec?.diskSizeBytes ?? 0n,
      bus,
      readOnly: false,
      plugged: true,
    },
    ...(vm.spec?.disks ?? []).map((disk) => ({
      volume: disk.name,
      isBoot: false,
      size: disk.spec?.sizeBytes ?? 0n,
      bus: disk.bus,
      readOnly: disk.readOnly,
      plugged: vm.observed?.plugged.includes(disk.volume) ?? false,
    })),
  ];
}

export function Disks({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const can = useCan();
  const dialog = useDialog();
  const mayUpdate = can("vm.update", project);
  const columns: Column<DiskRow>[] = [
    {
      key: "name",
      header: "Volume",
      grow: 2,
      cell: (disk) => <strong>{disk.isBoot ? "Boot disk" : disk.volume}</strong>,
    },
    {
      key: "status",
      header: "Status",
      cell: ({ plugged }) =>
        isUp(vm) ? (
          <Badge tone={plugged ? "good" : "info"} busy={!plugged}>
            {plugged ? "Attached" : "Attaching"}
          </Badge>
        ) : (
          <Badge>Not in use</Badge>
        ),
    },
    { key: "pool", header: "Pool", cell: ({ volume }) => <PoolOf project={project} name={volume} /> },
    {
      key: "bus",
      header: "Bus",
      cell: ({ bus, readOnly }) => enumLabel(DiskBus, bus || DiskBus.VIRTIO) + (readOnly ? ", read-only" : ""),
    },
    { key: "size", header: "Size", width: 110, align: "end", cell: ({ size }) => bytes(size) },
  ];
  const detach = ({ volume }: DiskRow) => {
    const steps = [step(VmService.method.detachDisk, { ...targetOf(vm), volume })];
    dialog.open((close) => (
      <Confirm
        title={`Detach ${volume}?`}
        action="Detach"
        done={`Detaching ${volume}.`}
        loses={[isUp(vm) && "What the guest has not yet written to it. Unmount it there first"]}
        equivalent={steps}
        onConfirm={() => perform(steps)}
        onClose={close}
      >
        {`${name} no longer has this disk. The volume keeps its data.`}
      </Confirm>
    ));
  };
  const attach = mayUpdate && can("volume.use", project) && (
    <Button small icon={Plus} onClick={() => dialog.open((close) => <AttachDialog vm={vm} onClose={close} />)}>
      Attach disk
    </Button>
  );
  return (
    <>
      <Card flush title="Disks" actions={attach}>
        <Table
          label="Disks"
          columns={columns}
          rows={rowsOf(vm)}
          rowKey={({ volume }) => volume}
          rowActions={(disk) => [
            mayUpdate &&
              can("volume.update", project) && {
                label: "Enlarge",
                onSelect: () => dialog.open((close) => <EnlargeDialog vm={vm} disk={disk} onClose={close} />),
              },
            mayUpdate && !disk.isBoot && { label: "Detach", danger: true, onSelect: () => detach(disk) },
          ]}
        />
      </Card>
      <Boot vm={vm} />
    </>
  );
}

function PoolOf({ project, name }: { project: string; name: string }) {
  const allowed = useCan()("volume.read", project);
  const volume = useRead(VolumeService.method.getVolume, allowed ? { project, name } : undefined).data?.volume;
  return volume?.pool ? `${volume.pool}${volume.shared ? " (shared)" : ""}` : <None />;
}

function AttachDialog({ vm, onClose }: VmDialogProps) {
  const { project, name: vmName } = refOf(vm);
  const mayCreate = useCan()("volume.create", project);
  const volumes = useReadAll(VolumeService.method.listVolumes, { project }, (page) => page.volumes).data;
  const free = volumes?.filter(({ phase }) => phase === VolumePhase.FREE);
  const form = useFields({ existing: "", name: `${vmName}-data`, size: "10GiB", bus: DiskBus.VIRTIO, readOnly: false });
  const { existing, name, size, bus, readOnly } = form.values;
  const sizeBytes = parseBytes(size);
  const steps = [
    !existing && step(VolumeService.method.createVolume, { project, name, spec: { sizeBytes } }),
    step(VmService.method.attachDisk, { ...targetOf(vm), disk: { name: existing || name, bus, readOnly } }),
  ];
  const submit = async () => {
    await perform(steps.slice(0, 1));
    // If attaching fails, the next attempt must not create the volume again.
    form.set("existing", existing || name);
    await perform(steps.slice(1));
  };
  return (
    <FormDialog
      title={`Attach a disk to ${vmName}`}
      submit="Attach"
      done={`Attaching ${existing || name}.`}
      invalid={!existing && (!mayCreate || !name || !sizeBytes || nameError(name) !== undefined)}
      equivalent={steps}
      onSubmit={submit}
      onClose={onClose}
    >
      <SelectField
        label="Volume"
        options={[...(mayCreate ? [{ value: "", label: "A new, blank volume" }] : []), ...byName(free)]}
        {...form.bind("existing")}
      />
      {!existing && mayCreate && (
        <FieldRow>
          <TextField label="Name" error={nameError(name)} {...form.bind("name")} />
          <TextField label="Size" error={sizeError(size)} {...form.bind("size")} />
        </FieldRow>
      )}
      <SelectField
        label="Bus"
        options={BUSES}
        hint="Virtio is the fastest. SATA needs no driver, but a stopped VM."
        {...form.bind("bus")}
      />
      <CheckField label="Read-only" {...form.bind("readOnly")} />
    </FormDialog>
  );
}

function EnlargeDialog({ vm, disk, onClose }: VmDialogProps & { disk: DiskRow }) {
  const { project } = refOf(vm);
  const form = useFields({ size: sizeInput(disk.size) });
  const sizeBytes = parseBytes(form.values.size) ?? 0n;
  const steps = [step(VolumeService.method.updateVolume, { project, name: disk.volume, sizeBytes })];
  return (
    <SpecForm
      vm={vm}
      title={`Enlarge ${disk.isBoot ? "the boot disk" : disk.volume}`}
      submit="Enlarge"
      steps={() => (sizeBytes > disk.size ? steps : [])}
      onClose={onClose}
    >
      <TextField
        label="New size"
        hint={`More than ${bytes(disk.size)}. A disk cannot shrink again, and the guest must enlarge its file system itself.`}
        error={sizeError(form.values.size)}
        {...form.bind("size")}
      />
    </SpecForm>
  );
}
