import { useState } from "react";

import { useRead } from "@/api";
import { HistoryService, ObjectKind, type VmEvent } from "@/gen/berth/v1/history_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";
import { sentence, words } from "@/lib/format";
import { Button, type Column, Empty, Loaded, Row, Table, Time } from "@/ui";

import { refOf } from "./vm";

const STEP = 100;
const MAX_EVENTS = 1000;

const COLUMNS: Column<VmEvent>[] = [
  { key: "time", header: "Time", width: 120, cell: ({ atMs }) => <Time ms={atMs} /> },
  { key: "event", header: "Event", cell: ({ reason }) => <strong>{words(reason)}</strong> },
  { key: "details", header: "Details", grow: 3, cell: ({ message }) => sentence(message) },
  { key: "actor", header: "By", optional: true, cell: ({ actor }) => <span className="muted">{actor}</span> },
];

export function EventTable({ events }: { events: readonly VmEvent[] }) {
  return (
    <Table
      wrap
      label="Events"
      columns={COLUMNS}
      rows={events}
      rowKey={({ revision, reason }) => `${revision} ${reason}`}
      empty={<Empty title="No recent events">Older changes have left the history.</Empty>}
    />
  );
}

export function Events({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const [limit, setLimit] = useState(STEP);
  const kinds = [ObjectKind.VM, ObjectKind.MIGRATION];
  const query = useRead(HistoryService.method.listVmEvents, { project, name, limit }, { keepPrevious: true, kinds });
  return (
    <Loaded query={query}>
      {({ events, more }) => (
        <>
          <EventTable events={events} />
          {more && limit < MAX_EVENTS && (
            <Row>
              <Button onClick={() => setLimit(limit + STEP)}>Show older events</Button>
            </Row>
          )}
        </>
      )}
    </Loaded>
  );
}
