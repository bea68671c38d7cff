import { Plus, Server } from "lucide-react";
import { useCallback, useState } from "react";

import { useCan, useRead } from "@/api";
import { BrowseService, HostOrder, type HostRow, type SearchHostsRequest } from "@/gen/berth/v1/browse_pb";
import { PoolService } from "@/gen/berth/v1/pool_pb";
import { plural } from "@/lib/format";
import { setSearchParams, useSettled } from "@/lib/hooks";
import { windowFor } from "@/lib/rows";
import { Button, Empty, Loaded, None, Page, SearchInput, Segmented, Toolbar, useSearchParam, VirtualTable } from "@/ui";

import { useOpener } from "../shared/Change";
import { HostLink, NoMatch } from "../shared/Listing";
import { useMaintenance } from "./actions";
import { AddHost } from "./AddHost";
import { CpuLoad, MEASURED, MemoryLoad, SpaceUsed, useLoad } from "./load";
import { CpuMeter, HostBadge, MemoryMeter } from "./status";

const WINDOW = 150;

const ORDERS: Record<string, HostOrder> = {
  state: HostOrder.STATE,
  location: HostOrder.LOCATION,
  vms: HostOrder.VMS,
  cpu: HostOrder.CPU,
  memory: HostOrder.MEMORY,
};

/** Only the rows around the view are loaded. */
function useHostWindow(filter: Partial<Pick<SearchHostsRequest, "text" | "needsAttention" | "order" | "descending">>) {
  const resetKey = JSON.stringify(filter);
  const [start, setStart] = useState(0);
  const onRange = useCallback((first: number) => setStart(windowFor(first, first + 1).offset), []);
  const offset = useSettled(start, String(start), 40);
  const query = useRead(
    BrowseService.method.searchHosts,
    { ...filter, offset, limit: WINDOW },
    { keepPrevious: true, forget: true },
  );
  const [loaded, setLoaded] = useState(0);
  if (query.data && !query.isPlaceholderData && loaded !== offset) setLoaded(offset);
  const rowAt = (index: number) => query.data?.hosts[index - loaded];
  return { query, rows: { count: query.data?.total ?? 0, rowAt, onRange, resetKey } };
}

export default function HostsPage() {
  const [can, opener, maintenance] = [useCan(), useOpener(), useMaintenance()];
  const [search, setSearch] = useSearchParam("q");
  const [show, setShow] = useSearchParam("show", "all");
  const [sort, setSort] = useSearchParam("sort", "name");
  const order = { key: sort.replace(/^-/, ""), descending: sort.startsWith("-") };
  const text = useSettled(search, search, 100);
  const filter = {
    text,
    needsAttention: show === "attention",
    order: Object.hasOwn(ORDERS, order.key) ? ORDERS[order.key] : undefined,
    descending: order.descending,
  };
  const { query, rows } = useHostWindow(filter);
  const load = useLoad().data?.hosts ?? [];
  const loadOf = (host: HostRow) => load.filter(({ name }) => name === host.name);
  const disks = useRead(PoolService.method.getPool, { name: "local" }, MEASURED).data?.pool?.hosts;
  const add = can("host.add", "") && (
    <Button variant="primary" icon={Plus} onClick={opener(AddHost, {})}>
      Add host
    </Button>
  );
  const isFiltered = text !== "" || filter.needsAttention;
  return (
    <Page fill title="Hosts" subtitle="The machines that run VMs." actions={add}>
      <Loaded query={query}>
        {({ total }) => (
          <>
            {(total > 0 || isFiltered) && (
              <Toolbar>
                <SearchInput
                  label="Search hosts"
                  placeholder="Name, zone, rack, group or label"
                  value={search}
                  onChange={setSearch}
                />
                <Segmented
                  label="Show"
                  value={show}
                  onChange={setShow}
                  options={[
                    { value: "all", label: "All" },
                    { value: "attention", label: "Need attention" },
                  ]}
                />
                <span className="muted listing-count">{plural(total, "host")}</span>
              </Toolbar>
            )}
            <VirtualTable<HostRow>
              fill
              label="Hosts"
              {...rows}
              rowKey={(host) => host.name}
              order={order}
              onOrder={({ key, descending }) => setSort((descending ? "-" : "") + key)}
              columns={[
                {
                  key: "name",
                  header: "Name",
                  sortable: true,
                  grow: 1.2,
                  cell: (host) => <HostLink name={host.name} />,
                },
                {
                  key: "state",
                  header: "State",
                  sortable: true,
                  width: 124,
                  cell: (host) => <HostBadge state={host} />,
                },
                {
                  key: "location",
                  header: "Zone and rack",
                  grow: 1.3,
                  sortable: true,
                  optional: true,
                  cell: (host) => [host.zone, host.rack].filter(Boolean).join(" / ") || <None />,
                },
                {
                  key: "cpu",
                  header: "CPU booked",
                  sortable: true,
                  grow: 1.1,
                  cell: (host) => <CpuMeter bookings={host.bookings} />,
                },
                {
                  key: "memory",
                  header: "Memory booked",
                  sortable: true,
                  grow: 1.4,
                  cell: (host) => <MemoryMeter bookings={host.bookings} />,
                },
                { key: "load", header: "CPU load", grow: 0.8, cell: (host) => <CpuLoad hosts={loadOf(host)} /> },
                {
                  key: "used",
                  header: "Memory in use",
                  grow: 1.4,
                  optional: true,
                  cell: (host) => <MemoryLoad hosts={loadOf(host)} />,
                },
                {
                  key: "disks",
                  header: "Local disks",
                  grow: 1.4,
                  optional: true,
                  cell: ({ name }) => (
                    <SpaceUsed label="Local disks" space={disks?.find(({ host }) => host === name)?.space} />
                  ),
                },
                { key: "vms", header: "VMs", sortable: true, width: 72, align: "end", cell: (host) => host.vms },
              ]}
              rowActions={(host) => [maintenance.cordon(host), maintenance.drain(host)]}
              empty={
                text ? (
                  <NoMatch onClear={() => setSearchParams({ q: "", show: "" })} />
                ) : isFiltered ? (
                  "No host needs attention"
                ) : (
                  <Empty icon={Server} title="No hosts" action={add}>
                    VMs need a host to run on.
                  </Empty>
                )
              }
            />
          </>
        )}
      </Loaded>
    </Page>
  );
}
