import { toJson } from "@bufbuild/protobuf";
import { useState } from "react";

import { useRead } from "@/api";
import { type GetAtRevisionResponse, type HistoryRecord, HistoryService, ObjectKind } from "@/gen/berth/v1/history_pb";
import { type Vm, VmSchema } from "@/gen/berth/v1/vm_pb";
import { dateTime, words } from "@/lib/format";
import { Button, type Column, Dialog, Empty, Loaded, Loading, None, Row, Table, Time, useDialog } from "@/ui";

import { differences } from "./difference";
import { refOf } from "./vm";

const PAGE = 100;

export function History({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const dialog = useDialog();
  const [untilRevision, setUntil] = useState<bigint>();
  const request = { kind: ObjectKind.VM, project, name, limit: PAGE, untilRevision };
  const query = useRead(HistoryService.method.listHistory, request, { kinds: [ObjectKind.VM] });
  const columns: Column<HistoryRecord>[] = [
    { key: "time", header: "Time", width: 120, cell: ({ atMs }) => <Time ms={atMs} /> },
    { key: "change", header: "Change", cell: ({ command }) => <strong>{words(command)}</strong> },
    { key: "actor", header: "By", cell: ({ actor }) => actor },
    { key: "revision", header: "Revision", width: 110, align: "end", cell: ({ revision }) => String(revision) },
    {
      key: "Details",
      header: "",
      width: 150,
      align: "end",
      cell: (record) => (
        <Button
          small
          variant="ghost"
          onClick={() => dialog.open((close) => <Change record={record} onClose={close} />)}
        >
          What changed
        </Button>
      ),
    },
  ];
  return (
    <Loaded query={query}>
      {({ records, more }) => (
        <>
          <Table
            label="History"
            columns={columns}
            rows={records}
            rowKey={({ revision }) => String(revision)}
            empty={<Empty title="No recent changes">Older changes have left the history.</Empty>}
          />
          <Row>
            {untilRevision !== undefined && <Button onClick={() => setUntil(undefined)}>Newest changes</Button>}
            {more && <Button onClick={() => setUntil((records.at(-1)?.revision ?? 1n) - 1n)}>Older changes</Button>}
          </Row>
        </>
      )}
    </Loaded>
  );
}

function jsonOf(version: GetAtRevisionResponse | undefined) {
  return version?.object.case === "vm" ? toJson(VmSchema, version.object.value) : null;
}

function Change({ record, onClose }: { record: HistoryRecord; onClose: () => void }) {
  const { kind, project, name, revision, previousRevision, exists } = record;
  const { getAtRevision } = HistoryService.method;
  const after = useRead(getAtRevision, exists ? { kind, project, name, atRevision: revision } : undefined, {
    watch: false,
  });
  const before = useRead(
    getAtRevision,
    previousRevision ? { kind, project, name, atRevision: revision - 1n } : undefined,
    { watch: false },
  );
  const rows = differences(jsonOf(before.data), jsonOf(after.data)).filter(({ field }) => field !== "meta.revision");
  const value = (text: string) => (text ? <code>{text}</code> : <None />);
  const failed = [after, before].find(({ error }) => error);
  return (
    <Dialog wide title={`${words(record.command)} by ${record.actor}, ${dateTime(record.atMs)}`} onClose={onClose}>
      {failed ? (
        <Loaded query={failed}>{() => null}</Loaded>
      ) : after.isLoading || before.isLoading ? (
        <Loading />
      ) : (
        <Table
          wrap
          label="Changed fields"
          rows={rows}
          rowKey={({ field }) => field}
          empty="No visible field has changed"
          columns={[
            { key: "field", header: "Field", cell: ({ field }) => field },
            { key: "before", header: "Before", cell: (row) => value(row.before) },
            { key: "after", header: "After", cell: (row) => value(row.after) },
          ]}
        />
      )}
    </Dialog>
  );
}
