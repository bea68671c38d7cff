import { ScrollText, ShieldCheck } from "lucide-react";
import { useParams } from "wouter";

import { useCan, useProject, useRead } from "@/api";
import { type HistoryRecord, HistoryService, ObjectKind } from "@/gen/berth/v1/history_pb";
import { count, dateTime, enumLabel, plural, sentence, words } from "@/lib/format";
import { setSearchParams, useSettled } from "@/lib/hooks";
import {
  Badge,
  Button,
  Code,
  Dialog,
  Empty,
  Loaded,
  Notice,
  Page,
  Properties,
  SearchInput,
  Select,
  Stack,
  Table,
  Toolbar,
  useSearchParam,
} from "@/ui";

import { type Closable, useOpener } from "../shared/Change";
import { matches, textColumn } from "../shared/Listing";
import { RetentionButton } from "./Retention";

const PAGE_SIZE = 200;

const KINDS = Object.values(ObjectKind)
  .filter((kind): kind is ObjectKind => typeof kind === "number" && kind !== ObjectKind.UNSPECIFIED)
  .map((kind) => ({ value: ObjectKind[kind].toLowerCase(), label: enumLabel(ObjectKind, kind), kind }))
  .toSorted((a, b) => a.label.localeCompare(b.label));

function Verify({ onClose }: Closable) {
  const query = useRead(HistoryService.method.verifyHistory, {}, { watch: false, forget: true });
  return (
    <Dialog title="Verify the history" onClose={onClose} footer={<Button onClick={onClose}>Done</Button>}>
      <Loaded query={query}>
        {({ records, atRevision, link }) => (
          <Stack>
            <Notice tone="good" title={`The hash chain of ${plural(records, "change")} is intact`}>
              Keep the hash of revision {count(atRevision)} elsewhere, to prove later that nothing before it was
              rewritten.
            </Notice>
            <Code label="Hash" text={link} />
          </Stack>
        )}
      </Loaded>
    </Dialog>
  );
}

function Details({ record, onClose }: Closable & { record: HistoryRecord }) {
  return (
    <Dialog
      title={`Revision ${count(record.revision)}`}
      onClose={onClose}
      footer={<Button onClick={onClose}>Done</Button>}
    >
      <Properties
        items={[
          ["Time", dateTime(record.atMs)],
          ["By", record.actor],
          ["Change", words(record.command)],
          [enumLabel(ObjectKind, record.kind), `${record.project}/${record.name}`],
          ["UID", <code key="uid">{record.uid}</code>],
          ["Request ID", record.requestId ? <code>{record.requestId}</code> : "None: the controllers made this change"],
          ["Previous revision", record.previousRevision ? count(record.previousRevision) : "None: this created it"],
        ]}
      />
    </Dialog>
  );
}

function Changes() {
  const [project, opener] = [useProject(), useOpener()];
  const [[typed], [kind], [until]] = [useSearchParam("by"), useSearchParam("kind"), useSearchParam("until")];
  const [source] = useSearchParam("source");
  const actor = useSettled(typed, typed, 250).trim();
  const untilRevision = /^\d{1,19}$/.test(until) ? BigInt(until) : undefined;
  const input = {
    project,
    actor,
    kind: KINDS.find(({ value }) => value === kind)?.kind,
    untilRevision,
    byAccounts: source === "accounts",
    limit: PAGE_SIZE,
  };
  const query = useRead(HistoryService.method.listHistory, input, { keepPrevious: true, forget: true });
  const oldest = query.data?.more ? query.data.records.at(-1)?.revision : undefined;
  return (
    <>
      <Toolbar>
        <SearchInput
          label="Account"
          placeholder="By this account"
          value={typed}
          onChange={(by) => setSearchParams({ by, until: "" })}
        />
        <Select
          label="Kind"
          value={kind}
          onChange={(value) => setSearchParams({ kind: value, until: "" })}
          options={[{ value: "", label: "All kinds" }, ...KINDS]}
        />
        <Select
          label="Source"
          value={source}
          onChange={(value) => setSearchParams({ source: value, until: "" })}
          options={[
            { value: "", label: "Recent changes" },
            { value: "accounts", label: "All changes by accounts" },
          ]}
        />
        <span className="listing-count" />
        <Button disabled={untilRevision === undefined} onClick={() => setSearchParams({ until: "" })}>
          Newest
        </Button>
        <Button disabled={oldest === undefined} onClick={() => setSearchParams({ until: String((oldest ?? 1n) - 1n) })}>
          Older
        </Button>
      </Toolbar>
      <Loaded query={query}>
        {({ records }) => (
          <Table
            key={until}
            fill
            label="Changes"
            rows={records}
            rowKey={(record) => String(record.revision)}
            columns={[
              { key: "time", header: "Time", width: 184, cell: (record) => dateTime(record.atMs) },
              { key: "by", header: "By", width: 150, cell: (record) => record.actor },
              { key: "change", header: "Change", grow: 1.4, cell: (record) => words(record.command) },
              { key: "kind", header: "Kind", optional: true, cell: (record) => enumLabel(ObjectKind, record.kind) },
              {
                key: "object",
                header: "Object",
                grow: 1.8,
                cell: (record) => (
                  <>
                    {record.project !== "default" && `${record.project}/`}
                    {record.name} {!record.exists && <Badge>Deleted</Badge>}
                  </>
                ),
              },
              {
                key: "revision",
                header: "Revision",
                width: 100,
                align: "end",
                optional: true,
                cell: (record) => count(record.revision),
              },
            ]}
            rowActions={(record) => [{ label: "Details", onSelect: opener(Details, { record }) }]}
            empty={
              <Empty icon={ScrollText} title="No such changes">
                The account must be named in full. The cluster keeps its last 100,000 changes, and those by accounts for
                longer.
              </Empty>
            }
          />
        )}
      </Loaded>
    </>
  );
}

function Accesses() {
  const [search, setSearch] = useSearchParam("q");
  // An access changes nothing, so no watch announces it.
  const query = useRead(HistoryService.method.listAccesses, { limit: 500 }, { watch: false, everyMs: 5000 });
  return (
    <Loaded query={query}>
      {({ members }) => {
        const all = members.flatMap(({ member, entries }) =>
          entries.map((entry, index) => ({ ...entry, member, id: `${member}/${index}` })),
        );
        const rows = all
          .filter((row) => matches([row.actor, row.from, row.method, row.about, row.outcome].join(" "), search))
          .toSorted((a, b) => Number(b.atMs - a.atMs));
        return (
          <>
            {members
              .filter(({ problem }) => problem)
              .map(({ member, problem }) => (
                <Notice key={member} tone="warn" title={`The log of ${member}`}>
                  {sentence(problem)}
                </Notice>
              ))}
            <Toolbar>
              <SearchInput label="Search the latest accesses" value={search} onChange={setSearch} />
            </Toolbar>
            <Table<(typeof rows)[number]>
              fill
              label="Accesses"
              rows={rows}
              rowKey={(row) => row.id}
              columns={[
                { key: "time", header: "Time", width: 184, cell: (row) => dateTime(row.atMs) },
                textColumn("By", (row) => row.actor, { width: 150 }),
                textColumn("From", (row) => row.from, { optional: true }),
                textColumn("Request", (row) => row.method.replace(/^\w+Service\//, "")),
                textColumn("Object", (row) => row.about, { grow: 1.8 }),
                {
                  key: "outcome",
                  header: "Outcome",
                  width: 120,
                  cell: ({ outcome, suppressed }) => (
                    <Badge
                      tone={outcome === "ok" ? "good" : "bad"}
                      title={
                        suppressed > 0
                          ? `${plural(suppressed, "entry", "entries")} before it came too fast to be logged`
                          : undefined
                      }
                    >
                      {outcome === "ok" ? "Allowed" : outcome}
                    </Badge>
                  ),
                },
              ]}
              empty={
                <Empty icon={ScrollText} title="No such accesses">
                  Consoles, screens and ports of VMs are logged here, and every request that was refused.
                </Empty>
              }
            />
          </>
        );
      }}
    </Loaded>
  );
}

export default function AuditPage() {
  const { tab } = useParams();
  const opener = useOpener();
  const can = useCan();
  const seesAll = can("history.read", "");
  return (
    <Page
      fill
      title="Audit"
      subtitle="Who changed what, and who accessed which VM."
      actions={
        seesAll && (
          <>
            {can("cluster.update", "") && <RetentionButton />}
            <Button icon={ShieldCheck} onClick={opener(Verify, {})}>
              Verify
            </Button>
          </>
        )
      }
      tabs={[
        { label: "Changes", href: "/audit" },
        seesAll && { label: "Accesses and refusals", href: "/audit/accesses" },
      ]}
    >
      {tab === "accesses" ? <Accesses /> : <Changes />}
    </Page>
  );
}
