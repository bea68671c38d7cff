// The shutdown of the whole cluster: first the guests, then the machines.
import { call, useAction, useCan, useRead } from "@/api";
import { FailoverService } from "@/gen/berth/v1/failover_pb";
import type { ShutdownAnswer } from "@/gen/berth/v1/outage_pb";
import { duration, plural, sentence } from "@/lib/format";
import { Button, ChoiceField, Notice, toast, useFields } from "@/ui";

import { type Closable, ConfirmChange, useOpener } from "../shared/Change";
import { CountField } from "../shared/fields";
import * as read from "../shared/read";

const RETURNS = [
  { value: "boot", label: "With the machines", description: "You switch them off here when the guests are down." },
  { value: "request", label: "On request", description: "They stay down, whatever reboots." },
];

export function ShutDownGuests({ onClose }: Closable) {
  const { values, bind } = useFields({ minutes: "5", returns: "boot" });
  return (
    <ConfirmChange
      title="Shut down all guests?"
      action="Shut down"
      done="The guests are shutting down"
      typeName="all"
      method={FailoverService.method.beginShutdown}
      request={() => ({
        withinMs: read.bigCount(values.minutes) * 60_000n,
        isForGuestsOnly: values.returns === "request",
      })}
      onClose={onClose}
    >
      <>
        <CountField label="Minutes" required hint="After this time, guests are forced off." {...bind("minutes")} />
        <ChoiceField label="When the guests start again" options={RETURNS} {...bind("returns")} />
      </>
    </ConfirmChange>
  );
}

function SwitchOff({ shutdown, onClose }: Closable & { shutdown: ShutdownAnswer }) {
  return (
    <ConfirmChange
      title="Switch all machines off?"
      action="Switch off"
      done="The machines were told to go off"
      method={FailoverService.method.powerOffCluster}
      request={() => ({})}
      after={({ machines }) => {
        const staying = Object.entries(machines).filter(([, problem]) => problem !== "");
        if (staying.length > 0) toast.warning(`These stay on: ${staying.map((entry) => entry.join(": ")).join("; ")}`);
      }}
      onClose={onClose}
    >
      {progressOf(shutdown)} This console goes off too, and cannot switch the machines on again.
    </ConfirmChange>
  );
}

function progressOf({ runningVms, leftMs, waitsFor }: ShutdownAnswer): string {
  if (runningVms > 0) return `${plural(runningVms, "VM")} may still run; ${duration(leftMs)} left.`;
  return sentence(waitsFor) || "The guests are down.";
}

export function ShutdownNotice() {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  const shutdown = useRead(FailoverService.method.getShutdown, {}, { everyMs: 3000 }).data;
  if (!shutdown?.isActive) return null;
  const start = () => run("The guests start in their order", () => call(FailoverService.method.endShutdown, {}));
  const actions = (
    <>
      <Button onClick={() => void start()}>Start the guests</Button>{" "}
      <Button onClick={opener(SwitchOff, { shutdown })}>Switch the machines off</Button>
    </>
  );
  return (
    <Notice tone="warn" title="The cluster keeps its guests down" action={can("host.confirm-dead", "") && actions}>
      {progressOf(shutdown)}
    </Notice>
  );
}
