import type { MessageInitShape } from "@bufbuild/protobuf";
import { Monitor } from "lucide-react";
import { type ReactNode, useCallback, useState } from "react";
import { Link } from "wouter";

import { useCan, useRead } from "@/api";
import { BrowseService, type SearchVmsRequestSchema, VmOrder } from "@/gen/berth/v1/browse_pb";
import { ObjectKind } from "@/gen/berth/v1/history_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { bytes } from "@/lib/format";
import { useSettled } from "@/lib/hooks";
import { hostPath, vmPath } from "@/lib/paths";
import { windowFor } from "@/lib/rows";
import { type Column, Empty, Loaded, None, type Order, Time, VirtualTable } from "@/ui";

import { useVmActions } from "./actions";
import { Load } from "./Load";
import { VmBadge } from "./phase";
import { refOf } from "./vm";

export type VmFilter = Omit<
  MessageInitShape<typeof SearchVmsRequestSchema>,
  "$typeName" | "$unknown" | "offset" | "limit"
>;

const MAX_WINDOW = 200;
const KINDS = [ObjectKind.VM, ObjectKind.HOST, ObjectKind.MIGRATION];

const ORDERS: Record<string, VmOrder> = {
  project: VmOrder.PROJECT,
  status: VmOrder.PHASE,
  host: VmOrder.HOST,
  cpus: VmOrder.CPUS,
  memory: VmOrder.MEMORY,
  created: VmOrder.CREATED,
};

/** The rows around the view, and nothing else: memory and time do not grow with the cluster. */
export function useVmWindow(filter: VmFilter, order: Order) {
  const search = {
    ...filter,
    order: Object.hasOwn(ORDERS, order.key) ? ORDERS[order.key] : undefined,
    descending: order.descending,
  };
  const key = JSON.stringify(search);
  const [scrolled, setScrolled] = useState({ key, ...windowFor(0, 1) });
  const onRange = useCallback(
    (start: number, end: number) => {
      const next = { key, ...windowFor(start, end) };
      setScrolled((before) => (JSON.stringify(before) === JSON.stringify(next) ? before : next));
    },
    [key],
  );
  // Dragging the scroll bar passes many windows that nobody wants to see.
  const settled = useSettled(scrolled, JSON.stringify(scrolled), 40);
  const { offset, limit } = settled.key === key ? settled : windowFor(0, 1);
  const request = { ...search, offset, limit: Math.min(limit, MAX_WINDOW) };
  const query = useRead(BrowseService.method.searchVms, request, { keepPrevious: true, forget: true, kinds: KINDS });

  // Until the next window arrives, the rows of the last one stay in their places.
  const [loadedOffset, setLoadedOffset] = useState(0);
  if (query.data && !query.isPlaceholderData && loadedOffset !== offset) setLoadedOffset(offset);
  return { query, key, onRange, rowAt: (index: number) => query.data?.vms[index - loadedOffset] };
}

interface RowsProps {
  vms: ReturnType<typeof useVmWindow>;
  filter: VmFilter;
  order: Order;
  onOrder: (order: Order) => void;
  empty: ReactNode;
  fill?: boolean | undefined;
  selection?: { column: Column<Vm>; has: (vm: Vm) => boolean };
}

export function VmRows({ vms, filter, selection, ...table }: RowsProps) {
  const can = useCan();
  const actionsOf = useVmActions();
  const columns: (Column<Vm> | false | undefined)[] = [
    selection?.column,
    {
      key: "name",
      header: "Name",
      grow: 1.8,
      sortable: true,
      cell: (vm) => <Link href={vmPath(refOf(vm).project, refOf(vm).name)}>{vm.meta?.name}</Link>,
    },
    { key: "status", header: "Status", width: 116, sortable: true, cell: (vm) => <VmBadge vm={vm} /> },
    !filter.project && { key: "project", header: "Project", sortable: true, cell: ({ meta }) => meta?.project },
    !filter.host && {
      key: "host",
      header: "Host",
      sortable: true,
      cell: ({ status }) => <HostLink name={status?.hostName} linked={can("host.read")} />,
    },
    {
      key: "address",
      header: "Address",
      width: 144,
      optional: true,
      cell: ({ status }) =>
        status?.addresses[0] ? <span className="mono">{status.addresses[0].address}</span> : <None />,
    },
    {
      key: "load",
      header: "Load",
      width: 132,
      align: "end",
      optional: true,
      cell: (vm) => <Load key={vm.meta?.uid} vm={vm} />,
    },
    { key: "cpus", header: "CPUs", width: 74, align: "end", sortable: true, cell: ({ spec }) => spec?.cpus },
    {
      key: "memory",
      header: "Memory",
      width: 94,
      align: "end",
      sortable: true,
      cell: ({ spec }) => bytes(spec?.memoryBytes ?? 0),
    },
    {
      key: "created",
      header: "Created",
      width: 116,
      align: "end",
      optional: true,
      sortable: true,
      cell: ({ meta }) => (
        <span className="muted">
          <Time ms={meta?.createdAtMs} />
        </span>
      ),
    },
  ];
  return (
    <Loaded query={vms.query}>
      {({ total }) => (
        <VirtualTable
          {...table}
          label="Virtual machines"
          columns={columns}
          count={total}
          rowAt={vms.rowAt}
          onRange={vms.onRange}
          resetKey={vms.key}
          rowKey={(vm) => refOf(vm).uid}
          rowActions={(vm) => Object.values(actionsOf(vm))}
          isSelected={selection?.has}
        />
      )}
    </Loaded>
  );
}

export function HostLink({ name, linked }: { name: string | undefined; linked: boolean }) {
  if (!name) return <None />;
  return linked ? (
    <Link href={hostPath(name)} className="quiet">
      {name}
    </Link>
  ) : (
    name
  );
}

/** The VMs of a host, an image, a network or a selector, for the pages of those. */
export function VmTable({ filter, fill, empty }: { filter: VmFilter; fill?: boolean; empty?: ReactNode }) {
  const [order, setOrder] = useState<Order>({ key: "name", descending: false });
  const vms = useVmWindow(filter, order);
  const shownIfEmpty = empty ?? <Empty icon={Monitor} title="No VMs" />;
  return <VmRows vms={vms} filter={filter} order={order} onOrder={setOrder} fill={fill} empty={shownIfEmpty} />;
}
