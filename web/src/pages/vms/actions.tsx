// What can be done with one VM, for its row and its page.
import {
  ArrowRightLeft,
  Copy,
  Download,
  Pause,
  Pencil,
  Play,
  Power,
  RotateCw,
  Scaling,
  TextCursorInput,
  Trash2,
  Unplug,
  Zap,
} from "lucide-react";
import type { ComponentType } from "react";
import { useLocation } from "wouter";

import { call, perform, type Step, step, useAction, useCan } from "@/api";
import { RunStrategy, type Vm, VmPhase, VmService } from "@/gen/berth/v1/vm_pb";
import { bytes, duration, nameError } from "@/lib/format";
import { vmPath } from "@/lib/paths";
import { CheckField, Confirm, type MenuItem, Notice, TextField, useDialog, useFields } from "@/ui";

import { ChangeForm } from "../shared/Change";
import * as read from "../shared/read";
import { ExportDisks } from "../storage/ExportDisks";
import { EditDialog, ResizeDialog } from "./editDialogs";
import { MigrateDialog, MoveDialog } from "./MigrateDialog";
import { DELETE_PROTECTION, isIn, isUp, refOf, targetOf } from "./vm";

export interface VmDialogProps {
  vm: Vm;
  onClose: () => void;
}

const { PENDING, RUNNING, PAUSED, STOPPED, STOPPING, FAILING, DELETING } = VmPhase;
const { startVm, stopVm, restartVm, resetVm, pauseVm, resumeVm, deleteVm, renameVm, cloneVm } = VmService.method;

/** The actions that the phase of a VM and the rights of the account allow, in the order of a menu. */
export function useVmActions() {
  const can = useCan();
  const dialog = useDialog();
  const run = useAction();

  return (vm: Vm) => {
    const { project, name } = refOf(vm);
    const target = targetOf(vm);
    const may = (...rights: string[]) => !isIn(vm, DELETING) && rights.every((right) => can(right, project));
    const power = may("vm.power");
    const update = may("vm.update");
    const open = (Form: ComponentType<VmDialogProps>) => () => dialog.open((close) => <Form vm={vm} onClose={close} />);
    const confirm = (action: string, text: string, request: Step, loses?: string) => () =>
      dialog.open((close) => (
        <Confirm
          title={`${action} ${name}?`}
          action={action}
          danger={loses !== undefined}
          loses={[loses]}
          equivalent={[request]}
          onConfirm={() => perform([request])}
          onClose={close}
        >
          {text}
        </Confirm>
      ));
    const grace = duration(vm.spec?.graceMs ?? 30_000);
    const unwritten = "Whatever the guest has not yet written to its disks";
    const lastRun =
      vm.spec?.runStrategy === RunStrategy.ONCE ? "The VM runs only once, so it cannot be started again" : undefined;

    return {
      start: power &&
        isIn(vm, STOPPED) && {
          label: "Start",
          icon: Play,
          onSelect: () => run(`Starting ${name}.`, () => call(startVm, target)),
        },
      resume: power &&
        isIn(vm, PAUSED) && {
          label: "Resume",
          icon: Play,
          onSelect: () => run(`Resuming ${name}.`, () => call(resumeVm, target)),
        },
      stop: power &&
        !isIn(vm, STOPPED, STOPPING) && {
          label: "Shut down",
          icon: Power,
          onSelect: confirm(
            "Shut down",
            `The guest is asked to shut down, and is powered off after ${grace}.`,
            step(stopVm, target),
            lastRun,
          ),
        },
      restart: power &&
        isIn(vm, RUNNING, PAUSED, FAILING) && {
          label: "Restart",
          icon: RotateCw,
          onSelect: confirm(
            "Restart",
            `The guest has ${grace} to shut down. The VM then starts with its current settings.`,
            step(restartVm, target),
          ),
        },
      pause: power &&
        isIn(vm, RUNNING) && {
          label: "Pause",
          icon: Pause,
          onSelect: confirm(
            "Pause",
            "The guest stands still and answers nothing until you resume it.",
            step(pauseVm, target),
          ),
        },
      migrate: update &&
        isIn(vm, RUNNING, PAUSED) && { label: "Migrate", icon: ArrowRightLeft, onSelect: open(MigrateDialog) },
      move: may("vm.update", "volume.update") &&
        isIn(vm, STOPPED) && { label: "Move to another host", icon: ArrowRightLeft, onSelect: open(MoveDialog) },
      resize: update && { label: "Resize", icon: Scaling, onSelect: open(ResizeDialog) },
      edit: update && { label: "Edit settings", icon: Pencil, onSelect: open(EditDialog) },
      rename: update &&
        isIn(vm, STOPPED, PENDING) && { label: "Rename", icon: TextCursorInput, onSelect: open(RenameDialog) },
      clone: may("vm.create", "vm.update", "volume.create", "volume.use") && {
        label: "Clone",
        icon: Copy,
        onSelect: open(CloneDialog),
      },
      export: may("vm.update", "volume.create", "volume.use", "volume.delete") &&
        !isIn(vm, PENDING) && {
          label: "Export disks",
          icon: Download,
          onSelect: () => dialog.open((close) => <ExportDisks of={vm} onClose={close} />),
        },
      reset: power &&
        isIn(vm, RUNNING) && {
          label: "Reset",
          icon: Zap,
          danger: true,
          onSelect: confirm(
            "Reset",
            "The guest boots again at once, as after a press of the reset button.",
            step(resetVm, target),
            unwritten,
          ),
        },
      powerOff: power &&
        isUp(vm) && {
          label: "Power off",
          icon: Unplug,
          danger: true,
          onSelect: confirm(
            "Power off",
            "The VM ends at once, without a shutdown.",
            step(stopVm, { ...target, force: true }),
            unwritten,
          ),
        },
      delete: may("vm.delete") && { label: "Delete", icon: Trash2, danger: true, onSelect: open(DeleteDialog) },
    } satisfies Record<string, MenuItem>;
  };
}

function DeleteDialog({ vm, onClose }: VmDialogProps) {
  const { project, name } = refOf(vm);
  const [path, navigate] = useLocation();
  const steps = [step(deleteVm, targetOf(vm))];
  const isProtected = vm.meta?.labels[DELETE_PROTECTION]?.toLowerCase() === "true";
  const addresses = vm.status?.addresses.map(({ address }) => address) ?? [];
  const confirm = async () => {
    await perform(steps);
    if (`${path}/`.startsWith(`${vmPath(project, name)}/`)) navigate("/vms");
  };
  return (
    <Confirm
      title={`Delete ${name}?`}
      action="Delete"
      done={`Deleting ${name}.`}
      typeName={name}
      invalid={isProtected}
      loses={[
        `Its boot disk of ${bytes(vm.spec?.diskSizeBytes ?? 0)} with all data, unless that disk is protected`,
        addresses.length > 0 && `Its addresses: ${addresses.join(", ")}`,
        isUp(vm) && "The running guest",
      ]}
      equivalent={steps}
      onConfirm={confirm}
      onClose={onClose}
    >
      {isProtected ? (
        <Notice tone="warn">This VM is protected. To delete it, first remove its label {DELETE_PROTECTION}.</Notice>
      ) : (
        `The VM is removed from the project ${project}. Attached volumes and snapshots stay.`
      )}
    </Confirm>
  );
}

function RenameDialog({ vm, onClose }: VmDialogProps) {
  const { project, name } = refOf(vm);
  const [path, navigate] = useLocation();
  const form = useFields({ newName: name });
  const { newName } = form.values;
  const follow = () => {
    if (`${path}/`.startsWith(`${vmPath(project, name)}/`)) navigate(vmPath(project, newName), { replace: true });
  };
  return (
    <ChangeForm
      title={`Rename ${name}`}
      submit="Rename"
      method={renameVm}
      request={() => ({ ...targetOf(vm), newName: read.name(read.changed(name, newName) ?? "") })}
      after={follow}
      onClose={onClose}
    >
      <TextField
        label="New name"
        hint="The guest gets it as its hostname at the next start."
        error={nameError(newName)}
        {...form.bind("newName")}
      />
    </ChangeForm>
  );
}

function CloneDialog({ vm, onClose }: VmDialogProps) {
  const { project, name: fromVm } = refOf(vm);
  const [, navigate] = useLocation();
  const form = useFields({ name: `${fromVm}-copy`, start: false });
  const { name, start } = form.values;
  return (
    <ChangeForm
      title={`Clone ${fromVm}`}
      submit="Clone"
      method={cloneVm}
      request={() => ({
        project,
        name: read.name(name),
        fromVm,
        runStrategy: start ? RunStrategy.ALWAYS : RunStrategy.HALTED,
      })}
      after={() => navigate(vmPath(project, name))}
      onClose={onClose}
    >
      <p className="prose">The new VM gets the same settings, copies of all disks, and addresses of its own.</p>
      <TextField label="Name" error={nameError(name)} {...form.bind("name")} />
      <CheckField label="Start it when the disks are copied" {...form.bind("start")} />
    </ChangeForm>
  );
}
