// A host as NUMA nodes, cores, threads and pages, with the VMs on them.
import { type CSSProperties, useState } from "react";
import { Link } from "wouter";

import { useCan, useRead } from "@/api";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { PageSize } from "@/gen/berth/v1/common_pb";
import { ThreadRole } from "@/gen/berth/v1/host_pb";
import { type HostRoomInDetail, type NodeRoom, PlacementService, type ThreadRoom } from "@/gen/berth/v1/placement_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { bytes, plural } from "@/lib/format";
import { hostPath, vmPath } from "@/lib/paths";
import { Card, Empty, Loaded } from "@/ui";

import { groupBy } from "../shared/groupBy";
import "./HostDrawing.css";
import { barsOf, cachesOf, calledOf, cpuList, type PageBar } from "./layout";
import { threads } from "./status";

const COLORS = 8;

const ROLES: Record<ThreadRole, { look: string; text: string }> = {
  [ThreadRole.UNSPECIFIED]: { look: "free", text: "free" },
  [ThreadRole.VCPU]: { look: "vcpu", text: "virtual CPU" },
  [ThreadRole.DEDICATED]: { look: "dedicated", text: "QEMU and I/O" },
  [ThreadRole.IDLE]: { look: "idle", text: "idle sibling" },
  [ThreadRole.HELD]: { look: "held", text: "held back" },
  [ThreadRole.RESERVED]: { look: "reserved", text: "reserved for the host" },
};

const PAGE_NAMES: Partial<Record<PageSize, string>> = {
  [PageSize.PAGE_SIZE_4K]: "Ordinary memory",
  [PageSize.PAGE_SIZE_2M]: "Pages of 2 MiB",
  [PageSize.PAGE_SIZE_1G]: "Pages of 1 GiB",
};

/** The attributes of whatever belongs to a VM: its colour, and that pointing at one part shows all. */
type Paint = (called: string, style?: CSSProperties) => object;

function Thread({ thread: { thread, role, called }, paint }: { thread: ThreadRoom; paint: Paint }) {
  const { look, text } = ROLES[role] ?? ROLES[ThreadRole.HELD];
  return (
    <span
      className="thread"
      data-look={look}
      title={`Thread ${thread}: ${text}${called && ` of ${called}`}`}
      {...paint(called)}
    >
      {thread}
    </span>
  );
}

function Pages({ bar: { page, totalBytes, bookedBytes, parts }, paint }: { bar: PageBar; paint: Paint }) {
  const whole = Number(totalBytes > bookedBytes ? totalBytes : bookedBytes);
  return (
    <div className="pages">
      <span>{PAGE_NAMES[page]}</span>
      <span className="muted">
        {bytes(bookedBytes)} of {bytes(totalBytes)}
      </span>
      <div className="pages-bar" aria-hidden>
        {parts.map((part) => (
          <span
            key={part.called}
            title={`${part.called || "Others"}: ${bytes(part.bytes)}`}
            {...paint(part.called, { width: `${(Number(part.bytes) / whole) * 100}%` })}
          />
        ))}
      </div>
    </div>
  );
}

function Node({
  node,
  host,
  vms,
  paint,
}: {
  node: NodeRoom;
  host: HostRoomInDetail;
  vms: readonly Vm[];
  paint: Paint;
}) {
  const caches = cachesOf(host.threads, node.node);
  const free = node.threadsTotal - node.threadsReserved - node.threadsBooked;
  return (
    <section className="numa-node">
      <header>
        <h3>NUMA node {node.node}</h3>
        <span className="muted">
          {free} of {plural(node.threadsTotal, "thread")} not pinned
        </span>
      </header>
      <div
        className="caches"
        role="img"
        aria-label={`${node.threadsBooked} threads belong to VMs, ${node.threadsReserved} to the host`}
      >
        {caches.map(({ cache, cores }) => (
          <div key={cache} className="cache" data-one-of-many={caches.length > 1 || undefined}>
            {caches.length > 1 && <span className="muted">Cache {cache}</span>}
            {cores.map(([core, siblings]) => (
              <div key={core} className="core">
                {siblings.map((thread) => (
                  <Thread key={thread.thread} thread={thread} paint={paint} />
                ))}
              </div>
            ))}
          </div>
        ))}
      </div>
      {barsOf(node, vms).map((bar) => (
        <Pages key={bar.page} bar={bar} paint={paint} />
      ))}
    </section>
  );
}

function Drawing({ host, vms }: { host: HostRoomInDetail; vms: readonly Vm[] }) {
  const can = useCan();
  const [pointed, setPointed] = useState("");
  const pinned = groupBy(
    host.threads.filter((thread) => thread.called),
    (thread) => thread.called,
  );
  const shared = vms.filter((vm) => vm.assignment?.vcpus.length === 0);
  // While there are enough colours, shared-CPU VMs get one too, by which their memory can be found.
  const colored = [...pinned.map(([called]) => called), ...(vms.length <= COLORS ? shared.map(calledOf) : [])];
  const colors = new Map(colored.map((called, index) => [called, index]));
  const ordered = vms.toSorted(
    (a, b) => (colors.get(calledOf(a)) ?? colors.size) - (colors.get(calledOf(b)) ?? colors.size),
  );
  const paint: Paint = (called, style) => {
    const index = colors.get(called);
    const [point, leave] = [() => setPointed(called), () => setPointed("")];
    return {
      style: { ...style, "--vm": index === undefined ? undefined : `var(--series-${(index % COLORS) + 1})` },
      "data-faint": (pointed !== "" && pointed !== called) || undefined,
      ...(called && { onPointerEnter: point, onPointerLeave: leave, onFocus: point, onBlur: leave }),
    };
  };
  const chip = (called: string, detail: string) => {
    const [project = "", name = ""] = called.split("/");
    return (
      <li key={called} {...paint(called)}>
        <span className="swatch" />
        {name && can("vm.read", project) ? <Link href={vmPath(project, name)}>{called}</Link> : called}
        <span className="muted">{detail}</span>
      </li>
    );
  };
  const roles = groupBy(host.threads, (thread) => thread.role).map(([role]) => ROLES[role] ?? ROLES[ThreadRole.HELD]);
  return (
    <div className="host-drawing">
      <div className="numa-nodes">
        {host.nodes.map((node) => (
          <Node key={node.node} node={node} host={host} vms={ordered} paint={paint} />
        ))}
      </div>
      <ul className="legend" aria-label="Legend">
        {roles.map(({ look, text }) => (
          <li key={look} className="muted">
            <span className="thread" data-look={look} />
            {look === "free" && host.sharedCpuBooked > 0 ? "not pinned: shared-CPU VMs run here" : text}
          </li>
        ))}
      </ul>
      {pinned.length > 0 && (
        <div>
          <h3>Pinned VMs</h3>
          <ul className="vm-chips">
            {pinned.map(([called, own]) => chip(called, cpuList(own.map(({ thread }) => thread))))}
          </ul>
        </div>
      )}
      {host.sharedCpuBooked > 0 && (
        <div>
          <h3>
            Shared-CPU VMs{" "}
            <span className="muted">
              book {threads(host.sharedCpuBooked)} of {threads(host.sharedCpuTotal)} threads
            </span>
          </h3>
          <ul className="vm-chips">
            {shared.slice(0, 16).map((vm) => chip(calledOf(vm), plural(vm.spec?.cpus ?? 0, "CPU")))}
            {shared.length > 16 && (
              <li>
                <Link href={hostPath(host.host, "vms")}>All {plural(host.vms, "VM")} of the host</Link>
              </li>
            )}
          </ul>
        </div>
      )}
    </div>
  );
}

export function HostDrawing({ name }: { name: string }) {
  const can = useCan();
  const query = useRead(PlacementService.method.getHostCapacity, { name });
  const vms = useRead(BrowseService.method.searchVms, can("vm.read") ? { host: name, limit: 200 } : undefined, {
    forget: true,
  }).data?.vms;
  return (
    <Card
      title="Threads and pages"
      description="Each box is a core with its threads. Point at a VM to see what is its own."
    >
      <Loaded query={query}>
        {({ hosts: [host] }) =>
          host?.threads.length ? (
            <Drawing host={host} vms={vms ?? []} />
          ) : (
            <Empty title="The host has not reported its hardware">
              Check that its daemon runs and reaches the controllers.
            </Empty>
          )
        }
      </Loaded>
    </Card>
  );
}
