// The reasons of a placement, for a VM that exists and for one that is being described.
import { useCan, useRead } from "@/api";
import { PageSize } from "@/gen/berth/v1/common_pb";
import { type Assignment, type Explanation, type HostVerdict, type Vm, VmService } from "@/gen/berth/v1/vm_pb";
import { bytes, count, plural, roundSizes, sentence } from "@/lib/format";
import { Badge, Card, type Column, Loaded, Notice, Properties, Table, Time } from "@/ui";

import { Failover } from "./Failover";
import { whyBehind } from "./reasons";
import { Rules } from "./Rules";
import { refOf } from "./vm";
import { HostLink } from "./VmTable";

const REASONS_IN_FORECAST = 4;
const NAMES_PER_REASON = 3;

function reason(verdict: HostVerdict, { hosts }: Explanation): string {
  const best = hosts[0];
  if (!verdict.fits) return sentence(roundSizes(verdict.why));
  return !best || verdict === best ? "The best choice now." : sentence(whyBehind(verdict, best));
}

function NoHost({
  explanation: { lookedAt, smallestChange },
  children,
}: {
  explanation: Explanation;
  children: string;
}) {
  return (
    <Notice tone="warn" title={lookedAt === 0 ? "The cluster has no hosts yet" : "No host can take it now"}>
      {children}
      {smallestChange.length > 0 && ` It would fit if you ${smallestChange.map(({ advice }) => advice).join(" and ")}.`}
    </Notice>
  );
}

export function Forecast({ explanation }: { explanation: Explanation }) {
  const { chosen, lookedAt, hosts } = explanation;
  const byReason = Map.groupBy(
    hosts.filter(({ host }) => host !== chosen),
    (verdict) => reason(verdict, explanation),
  );
  const others = [...byReason].slice(0, REASONS_IN_FORECAST);
  return (
    <>
      {chosen ? (
        <Notice tone="good" title={`On ${chosen}`}>
          {lookedAt === 1 ? "The only host has room for it." : `The best of ${plural(lookedAt, "host")}.`}
        </Notice>
      ) : (
        <NoHost explanation={explanation}>If you create it, it waits for one.</NoHost>
      )}
      {others.length > 0 && (
        <ul className="verdicts" aria-label="Other hosts">
          {others.map(([why, verdicts]) => (
            <li key={why} data-tone={verdicts[0]?.fits ? "neutral" : "warn"}>
              <strong>
                {verdicts
                  .slice(0, NAMES_PER_REASON)
                  .map(({ host }) => host)
                  .join(", ")}
                {verdicts.length > NAMES_PER_REASON && " and others"}
              </strong>
              <p className="muted">{why}</p>
            </li>
          ))}
        </ul>
      )}
    </>
  );
}

export function Placement({ vm }: { vm: Vm }) {
  const { project, name } = refOf(vm);
  const linked = useCan()("host.read");
  // An explanation visits every host, so it follows the clock instead of each change.
  const query = useRead(VmService.method.explainVm, { project, name }, { watch: false, everyMs: 5000 });
  const columns = (explanation: Explanation): Column<HostVerdict>[] => [
    { key: "host", header: "Host", cell: ({ host }) => <HostLink name={host} linked={linked} /> },
    {
      key: "verdict",
      header: "Verdict",
      width: 140,
      cell: ({ host, fits }) =>
        host === vm.status?.hostName ? (
          <Badge tone="info">Its host</Badge>
        ) : (
          <Badge tone={fits ? "good" : "warn"}>{fits ? "Fits" : "Does not fit"}</Badge>
        ),
    },
    { key: "why", header: "Why", grow: 4, cell: (verdict) => reason(verdict, explanation) },
  ];
  return (
    <>
      <Rules vm={vm} />
      {vm.assignment && (
        <Card title={`What it has on ${vm.status?.hostName}`}>
          <Resources assignment={vm.assignment} />
        </Card>
      )}
      {vm.assignment && <Failover vm={vm} />}
      <Loaded query={query}>
        {({ explanation, migration }) =>
          explanation && (
            <>
              {!vm.assignment && !explanation.chosen && (
                <NoHost explanation={explanation}>It is placed as soon as one can.</NoHost>
              )}
              {migration?.obstacle && <Notice title="It cannot migrate">{sentence(migration.obstacle)}</Notice>}
              <Card
                flush
                title="If it were placed now"
                description={`${plural(explanation.lookedAt, "host")} checked, the best first.${vm.assignment ? " Its own resources count as free." : ""}`}
              >
                <Table
                  label="Hosts"
                  wrap={explanation.hosts.length <= 30}
                  columns={columns(explanation)}
                  rows={explanation.hosts}
                  rowKey={({ host }) => host}
                  empty="No hosts to show"
                />
              </Card>
            </>
          )
        }
      </Loaded>
    </>
  );
}

const PAGE_BYTES: Record<number, bigint> = {
  [PageSize.PAGE_SIZE_4K]: 1n << 12n,
  [PageSize.PAGE_SIZE_2M]: 1n << 21n,
  [PageSize.PAGE_SIZE_1G]: 1n << 30n,
};

/** Whether a CPU list such as `0-1,8` has this thread. */
function isIn(list: string, thread: number): boolean {
  return list.split(",").some((range) => {
    const [first = Number.NaN, last = first] = range.split("-").map((text) => Number.parseInt(text, 10));
    return first <= thread && thread <= last;
  });
}

function Resources({ assignment }: { assignment: Assignment }) {
  const { vcpus, sharedCpu, emulator, iothread, dedicated, idle, memory, overheadBytes, devices, atMs } = assignment;

  const shared = vcpus.length > 0 ? "On shared threads near its memory" : "On the threads of its CPUs";
  const place = (threads: string) => (isIn(dedicated, Number.parseInt(threads, 10)) ? `On ${threads}` : shared);
  const pages = memory.map(({ node, page, count: number }) => {
    const size = PAGE_BYTES[page] ?? 0n;
    return (
      <p
        key={`${node} ${page}`}
      >{`${bytes(size * number)} on NUMA node ${node}, in ${count(number)} pages of ${bytes(size)}`}</p>
    );
  });
  return (
    <Properties
      items={[
        [
          "CPU threads",
          vcpus.length > 0
            ? `${vcpus.join(", ")}, for it alone`
            : `${Number(sharedCpu) / 1000} booked among the shared ones`,
        ],
        emulator && ["QEMU's threads", place(emulator)],
        iothread && ["I/O threads", place(iothread)],
        idle && ["Idle siblings", idle],
        ["Memory", pages],
        ["Overhead", `${bytes(overheadBytes)} for QEMU`],
        devices.length > 0 && ["PCI devices", devices.join(", ")],
        ["Placed", <Time key="time" ms={atMs} />],
      ]}
    />
  );
}
