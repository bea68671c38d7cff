import type { Bookings, HostRow } from "@/gen/berth/v1/browse_pb";
import { Liveness } from "@/gen/berth/v1/host_pb";
import { bytes, count } from "@/lib/format";
import { Badge, Meter, type Tone } from "@/ui";

type State = Pick<HostRow, "liveness" | "cordoned" | "draining" | "problem">;

export function stateOf({ liveness, cordoned, draining, problem }: State): { tone: Tone; label: string } {
  if (liveness === Liveness.LOST) return { tone: "bad", label: "Lost" };
  if (liveness !== Liveness.ALIVE) return { tone: "warn", label: "Suspect" };
  if (draining) return { tone: "info", label: "Draining" };
  if (problem) return { tone: "warn", label: "Problem" };
  return cordoned ? { tone: "neutral", label: "Cordoned" } : { tone: "good", label: "Ready" };
}

export function HostBadge({ state }: { state: State }) {
  const { tone, label } = stateOf(state);
  return (
    <Badge tone={tone} busy={label === "Draining"} title={state.problem}>
      {label}
    </Badge>
  );
}

/** CPU is booked in thousandths of a thread. */
export function threads(thousandths: bigint): string {
  return count(Math.round(Number(thousandths) / 100) / 10);
}

export function CpuMeter({ bookings }: { bookings: Omit<Bookings, "$typeName"> | undefined }) {
  const { cpuBooked = 0n, cpuTotal = 0n } = bookings ?? {};
  return (
    <Meter
      label="CPU threads booked"
      value={cpuBooked}
      max={cpuTotal}
      text={`${threads(cpuBooked)} of ${threads(cpuTotal)}`}
    />
  );
}

export function MemoryMeter({ bookings }: { bookings: Omit<Bookings, "$typeName"> | undefined }) {
  const { memoryBytesBooked: booked = 0n, memoryBytesTotal: total = 0n } = bookings ?? {};
  return <Meter label="Memory booked" value={booked} max={total} text={`${bytes(booked)} of ${bytes(total)}`} />;
}
