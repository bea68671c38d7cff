import { Plus, Server } from "lucide-react";
import { useCallback, useState } from "react";

import { useCan, useRead } from "@/api";
import { BrowseService, HostOrder, type HostRow, type SearchHostsRequest } from "@/gen/berth/v1/browse_pb";
import { plural } from "@/lib/format";
import { setSearchParams, useSettled } from "@/lib/hooks";
import { windowFor } from "@/lib/rows";
import {
  Button,
  Code,
  Dialog,
  Empty,
  Loaded,
  None,
  Page,
  SearchInput,
  Segmented,
  Stack,
  Toolbar,
  useSearchParam,
  VirtualTable,
} from "@/ui";

import { type Closable, useOpener } from "../shared/Change";
import { HostLink, NoMatch } from "../shared/Listing";
import { useMaintenance } from "./actions";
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

function AddHost({ onClose }: Closable) {
  return (
    <Dialog title="Add a host" onClose={onClose} footer={<Button onClick={onClose}>Done</Button>}>
      <Stack>
        <p>
          A host joins with a token, which a session in a browser may not create. Run this where you have the command
          line:
        </p>
        <Code label="Command" text="berth host add" />
        <p>It prints the command to run on the new machine. The host then appears here by itself.</p>
      </Stack>
    </Dialog>
  );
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
                  sortable: true,
                  optional: true,
                  cell: (host) => [host.zone, host.rack].filter(Boolean).join(" / ") || <None />,
                },
                {
                  key: "cpu",
                  header: "CPU threads booked",
                  sortable: true,
                  grow: 1.5,
                  cell: (host) => <CpuMeter bookings={host.bookings} />,
                },
                {
                  key: "memory",
                  header: "Memory booked",
                  sortable: true,
                  grow: 1.8,
                  cell: (host) => <MemoryMeter bookings={host.bookings} />,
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
                  <Empty icon={Server} title="No hosts" command="berth host add">
                    VMs need a host to run on. This prints the command with which a machine joins.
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
