// The form for changes of a VM that may need a restart. Only the controller knows which do, so it is asked first.
import { type ReactNode, useState } from "react";

import { ApiError, call, perform, type Step, useCan } from "@/api";
import { pause } from "@/api/retry";
import { RunStrategy, type Vm, VmPhase, VmService } from "@/gen/berth/v1/vm_pb";
import { duration } from "@/lib/format";
import { FormDialog, Notice, toast } from "@/ui";

import { attempt } from "../shared/read";
import { conflicts } from "./edits";
import { isIn, refOf, targetOf } from "./vm";

const MUST_BE_STOPPED = "BE-2015";
/** After the time for the shutdown, the host still has to end QEMU and report that. */
const STOP_MARGIN_MS = 60_000;

async function readUnchanged(opened: Vm, steps: readonly Step[]): Promise<Vm> {
  const { project, name } = refOf(opened);
  const { vm } = await call(VmService.method.getVm, { project, name });
  if (vm && !conflicts(steps, opened, vm)) return vm;
  throw new ApiError("the VM has changed since this form was opened", { hint: "close the form and open it again" });
}

/** A VM can be shown as stopped before its host has confirmed that. */
async function changeIfStopped(vm: Vm, steps: readonly Step[]): Promise<boolean> {
  if (!isIn(await readUnchanged(vm, steps), VmPhase.STOPPED)) return false;
  try {
    await perform(steps);
    return true;
  } catch (error) {
    if (ApiError.from(error).code === MUST_BE_STOPPED) return false;
    throw error;
  }
}

/** Starts the VM again even if the change fails. */
async function changeWithRestart(vm: Vm, steps: readonly Step[]): Promise<void> {
  const deadline = performance.now() + Number(vm.spec?.graceMs ?? 0) + STOP_MARGIN_MS;
  await call(VmService.method.stopVm, targetOf(vm));
  const running = new AbortController();
  window.addEventListener("beforeunload", (event) => event.preventDefault(), { signal: running.signal });
  try {
    while (!(await changeIfStopped(vm, steps))) {
      if (performance.now() > deadline) throw new ApiError("the VM did not stop in time, and is not changed");
      await pause(500);
    }
  } finally {
    await call(VmService.method.startVm, targetOf(vm)).catch((error: unknown) =>
      toast.error(`could not start ${vm.meta?.name} again: ${ApiError.from(error).message}`),
    );
    running.abort();
  }
}

interface Props {
  vm: Vm;
  title: string;
  submit?: string;
  wide?: boolean;
  /** None while nothing has changed. May throw `Incomplete`. */
  steps: () => Step[];
  onClose: () => void;
  children: ReactNode;
}

export function SpecForm({ vm, steps: build, submit = "Save", children, ...dialog }: Props) {
  const { project, name } = refOf(vm);
  const mayRestart = useCan()("vm.power", project) && vm.spec?.runStrategy !== RunStrategy.ONCE;
  const [offersRestart, setOffersRestart] = useState(false);
  const steps = attempt(build) ?? [];
  const save = async () => {
    const current = await readUnchanged(vm, steps);
    try {
      await perform(steps);
    } catch (error) {
      const { code, message } = ApiError.from(error);
      if (code !== MUST_BE_STOPPED || isIn(current, VmPhase.STOPPING, VmPhase.STOPPED, VmPhase.UNKNOWN)) throw error;
      if (!mayRestart) throw new ApiError(message, { code });
      if (!offersRestart) return setOffersRestart(true);
      await changeWithRestart(current, steps);
    }
    toast.success(`Changed ${name}`);
    return dialog.onClose();
  };
  return (
    <FormDialog
      {...dialog}
      staysOpen
      submit={offersRestart ? `Restart and ${submit.toLowerCase()}` : submit}
      invalid={steps.length === 0}
      equivalent={steps}
      onSubmit={save}
    >
      {children}
      {offersRestart && (
        <div role="alert" ref={reveal}>
          <Notice tone="warn" title="This change needs a restart">
            Nothing is changed yet. The guest gets {duration(vm.spec?.graceMs ?? 0)} to shut down. Keep this tab open
            until it has started again.
          </Notice>
        </div>
      )}
    </FormDialog>
  );
}

function reveal(element: HTMLElement | null): void {
  element?.scrollIntoView({ block: "nearest" });
}
