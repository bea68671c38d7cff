import { Server } from "lucide-react";
import { useSearchParams } from "wouter";

import { useRead } from "@/api";
import { BrowseService, HostOrder, type HostRow } from "@/gen/berth/v1/browse_pb";
import { count, percent, plural } from "@/lib/format";
import { setSearchParams } from "@/lib/hooks";
import { hostPath } from "@/lib/paths";
import { NATURAL } from "@/lib/rows";
import { Card, Empty, LinkButton, Loaded, Notice, Page, Stack } from "@/ui";

import { CpuMeter, MemoryMeter, stateOf } from "../hosts/status";
import { groupBy } from "../shared/groupBy";
import { type Domain, Outage, OutageBadge } from "./Outage";
import "./TopologyPage.css";

const MAX_HOSTS = 2000;
/** Up to this many, hosts are drawn with their names, and the loss of every zone and rack is computed at once. */
const FEW_HOSTS = 48;
/** Stands for "none" in the URL; no zone or rack can have this name. */
const NONE = "-";

function contains({ zone, rack, host }: Domain, row: HostRow): boolean {
  return (zone ?? row.zone) === row.zone && (rack ?? row.rack) === row.rack && (host ?? row.name) === row.name;
}

function select({ zone, rack, host }: Domain): void {
  const encode = (name: string | undefined) => (name === "" ? NONE : (name ?? ""));
  setSearchParams({ zone: encode(zone), rack: encode(rack), host: host ?? "" });
}

function useSelected(): Domain | undefined {
  const [params] = useSearchParams();
  const [zone, rack, host] = ["zone", "rack", "host"].map((key) => params.get(key)?.replace(/^-$/, ""));
  return (zone ?? rack ?? host) === undefined ? undefined : { zone, rack, host };
}

function nameOf({ zone, rack, host }: Domain): string {
  if (host) return host;
  const [kind, name] = rack === undefined ? ["Zone", zone] : ["Rack", rack];
  if (!name) return `No ${kind.toLowerCase()}`;
  return name.startsWith(kind.toLowerCase()) ? name : `${kind} ${name}`;
}

const isSame = (a: Domain, b: Domain) => a.zone === b.zone && a.rack === b.rack && a.host === b.host;
const vmsOn = (hosts: readonly HostRow[]) => hosts.reduce((sum, host) => sum + host.vms, 0);

function HostTile({ host, named, selected }: { host: HostRow; named: boolean; selected: Domain }) {
  const { tone, label } = stateOf(host);
  const { memoryBytesBooked = 0n, memoryBytesTotal = 1n } = host.bookings ?? {};
  const booked = percent(memoryBytesBooked, memoryBytesTotal || 1n);
  const text = `${host.name}: ${label.toLowerCase()}, ${plural(host.vms, "VM")}, ${booked} of memory booked`;
  return (
    <button
      type="button"
      className="host-tile"
      data-tone={tone}
      aria-pressed={selected.host === host.name}
      aria-label={named ? undefined : text}
      title={text}
      tabIndex={named ? 0 : -1}
      onClick={() => select({ host: host.name })}
    >
      <span className="host-tile-fill" style={{ [named ? "width" : "height"]: booked }} />
      {named && <span>{host.name}</span>}
      {named && <span>{tone === "good" ? plural(host.vms, "VM") : label}</span>}
    </button>
  );
}

function Heading({
  domain,
  selected,
  detail,
  judged,
}: {
  domain: Domain;
  selected: Domain;
  detail: string;
  judged: boolean;
}) {
  return (
    <header>
      <button type="button" aria-pressed={isSame(domain, selected)} onClick={() => select(domain)}>
        <strong>{nameOf(domain)}</strong> <span className="muted">{detail}</span>
      </button>
      {judged && <OutageBadge of={domain} />}
    </header>
  );
}

function Zone({
  zone,
  hosts,
  selected,
  few,
}: {
  zone: string;
  hosts: readonly HostRow[];
  selected: Domain;
  few: boolean;
}) {
  const racks = groupBy(hosts, (host) => host.rack).toSorted(([a], [b]) => NATURAL.compare(a, b));
  return (
    <section className="zone" data-selected={isSame({ zone }, selected) || undefined}>
      <Heading
        domain={{ zone }}
        selected={selected}
        judged={few}
        detail={`${plural(hosts.length, "host")} · ${plural(vmsOn(hosts), "VM")}`}
      />
      <div className="racks">
        {racks.map(([rack, inRack]) => (
          <div key={rack} className="rack" data-selected={isSame({ zone, rack }, selected) || undefined}>
            <Heading
              domain={{ zone, rack }}
              selected={selected}
              judged={few}
              detail={few ? "" : plural(vmsOn(inRack), "VM")}
            />
            <div className="rack-hosts" data-named={few || undefined}>
              {inRack.map((host) => (
                <HostTile key={host.name} host={host} named={few} selected={selected} />
              ))}
            </div>
          </div>
        ))}
      </div>
    </section>
  );
}

function Selection({ domain, hosts }: { domain: Domain; hosts: readonly HostRow[] }) {
  const sum = (key: "cpuBooked" | "cpuTotal" | "memoryBytesBooked" | "memoryBytesTotal") =>
    hosts.reduce((total, host) => total + (host.bookings?.[key] ?? 0n), 0n);
  const bookings = {
    cpuBooked: sum("cpuBooked"),
    cpuTotal: sum("cpuTotal"),
    memoryBytesBooked: sum("memoryBytesBooked"),
    memoryBytesTotal: sum("memoryBytesTotal"),
  };
  const href = domain.host
    ? hostPath(domain.host)
    : `/hosts?q=${encodeURIComponent(`${domain.zone ?? ""} ${domain.rack ?? ""}`.trim())}`;
  return (
    <aside className="topology-selection" aria-label="Selection">
      <Card
        title={nameOf(domain)}
        actions={
          <LinkButton small href={href}>
            {domain.host ? "Open" : plural(hosts.length, "host")}
          </LinkButton>
        }
      >
        <Stack>
          <CpuMeter bookings={bookings} />
          <MemoryMeter bookings={bookings} />
          <h3>If it were lost now</h3>
          <Outage of={domain} />
        </Stack>
      </Card>
    </aside>
  );
}

function Topology({ hosts }: { hosts: readonly HostRow[] }) {
  const asked = useSelected();
  const zones = groupBy(hosts, (host) => host.zone);
  const first = hosts[0];
  // The loss of the only zone is no interesting question.
  const fallback =
    zones.length > 1 && hosts.length <= FEW_HOSTS
      ? { zone: first?.zone }
      : first?.rack
        ? { zone: first.zone, rack: first.rack }
        : { host: first?.name };
  const selected = asked && hosts.some((host) => contains(asked, host)) ? asked : fallback;
  return (
    <div className="topology">
      <div className="zones">
        {zones.map(([zone, inZone]) => (
          <Zone key={zone} zone={zone} hosts={inZone} selected={selected} few={hosts.length <= FEW_HOSTS} />
        ))}
        <p className="muted">Each host is filled as far as its memory is booked. Set its zone and rack on its page.</p>
      </div>
      <Selection domain={selected} hosts={hosts.filter((host) => contains(selected, host))} />
    </div>
  );
}

export default function TopologyPage() {
  const query = useRead(
    BrowseService.method.searchHosts,
    { order: HostOrder.LOCATION, limit: MAX_HOSTS },
    { forget: true },
  );
  return (
    <Page title="Topology" subtitle="Choose a zone, a rack or a host to see what its loss would mean.">
      <Loaded query={query}>
        {({ hosts, total }) =>
          hosts.length === 0 ? (
            <Card>
              <Empty icon={Server} title="No hosts" action={<LinkButton href="/hosts">Go to the hosts</LinkButton>}>
                Hosts appear here by zone and rack once they have joined.
              </Empty>
            </Card>
          ) : (
            <>
              {total > hosts.length && (
                <Notice>
                  Only the first {count(hosts.length)} of {count(total)} hosts are drawn.
                </Notice>
              )}
              <Topology hosts={hosts} />
            </>
          )
        }
      </Loaded>
    </Page>
  );
}
