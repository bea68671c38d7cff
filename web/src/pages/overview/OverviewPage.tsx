import { Plus } from "lucide-react";
import { Link } from "wouter";

import { useCan, useProject, useRead } from "@/api";
import { BrowseService, type Finding, type GetSummaryResponse } from "@/gen/berth/v1/browse_pb";
import { ClusterService, type ClusterStatus } from "@/gen/berth/v1/cluster_pb";
import { Consistency } from "@/gen/berth/v1/common_pb";
import { HistoryService, ObjectKind } from "@/gen/berth/v1/history_pb";
import { ImageService } from "@/gen/berth/v1/image_pb";
import { VmPhase } from "@/gen/berth/v1/vm_pb";
import { bytes, count, enumLabel, plural, words } from "@/lib/format";
import { hostPath, vmPath } from "@/lib/paths";
import { NoLoginNotice } from "@/pages/account/NoLoginNotice";
import { phaseTone } from "@/pages/vms/phase";
import { Card, Grid, LinkButton, Loaded, Meter, Page, Stack, Stat, Time } from "@/ui";

import { hasTellingName, requestedChanges } from "./changes";
import { InUse } from "./InUse";
import { NeedsAttention } from "./NeedsAttention";
import "./OverviewPage.css";

export default function OverviewPage() {
  const project = useProject();
  const can = useCan();
  const query = useRead(BrowseService.method.getSummary, { project });
  // The state of the controllers is no object, so no watch reports it. It is needed most when there is no leader.
  const statusRequest = can("cluster.read") ? { consistency: Consistency.STALE } : undefined;
  const cluster = useRead(ClusterService.method.getStatus, statusRequest, { watch: false, everyMs: 5000 }).data;
  const create = can("vm.create", project || undefined) && (
    <LinkButton href="/vms/new" variant="primary" icon={Plus}>
      Create VM
    </LinkButton>
  );
  return (
    <Page title="Overview" subtitle={project && `Project ${project}`} actions={create}>
      <NoLoginNotice />
      {/* Without a leader there is no summary, but there are problems. */}
      {!query.data && (query.error || cluster?.leader === "") && <NeedsAttention />}
      <Loaded query={query}>
        {(summary) => (
          <>
            <Figures summary={summary} cluster={cluster} />
            <div className="overview">
              <Stack>
                {summary.vms === 0 && create && <FirstSteps hasHosts={summary.hosts?.total !== 0} />}
                <NeedsAttention />
                {can("history.read", project) && <RecentChanges project={project} />}
              </Stack>
              <Stack>
                <Phases summary={summary} />
                {!!summary.hosts?.alive && <InUse alive={summary.hosts.alive} />}
                <Capacity summary={summary} />
              </Stack>
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Figures({ summary, cluster }: { summary: GetSummaryResponse; cluster: ClusterStatus | undefined }) {
  const { vms, phases, hosts, activeMigrations, runningJobs, activeDrains } = summary;
  const running = phases.find(({ phase }) => phase === VmPhase.RUNNING)?.count ?? 0;
  const reachable = cluster?.members.filter((member) => member.reachable).length ?? 0;
  const underWay = [
    activeMigrations > 0 && plural(activeMigrations, "migration"),
    runningJobs > 0 && plural(runningJobs, "job"),
    activeDrains > 0 && plural(activeDrains, "drain"),
  ];
  return (
    <Grid min={160}>
      <Stat label="VMs running" value={count(running)} detail={`of ${count(vms)}`} href="/vms" />
      {hosts && (
        <Stat
          label="Hosts alive"
          value={count(hosts.alive)}
          detail={`of ${count(hosts.total)}${hosts.cordoned > 0 ? `, ${count(hosts.cordoned)} cordoned` : ""}`}
          tone={hosts.alive < hosts.total ? "bad" : undefined}
          href="/hosts"
        />
      )}
      {cluster && (
        <Stat
          label="Controllers reachable"
          value={reachable}
          href="/controllers"
          detail={`of ${cluster.members.length}, ${cluster.leader ? `led by ${cluster.leader}` : "without a leader"}`}
          tone={cluster.leader ? (reachable < cluster.members.length ? "warn" : undefined) : "bad"}
        />
      )}
      <Stat
        label="Under way"
        value={count(activeMigrations + runningJobs + activeDrains)}
        detail={underWay.filter(Boolean).join(", ") || "No migrations, jobs or drains"}
        href={runningJobs > activeMigrations ? "/jobs" : "/migrations"}
      />
    </Grid>
  );
}

function ObjectName({ kind, project, name }: { kind: ObjectKind } & Pick<Finding, "project" | "name">) {
  if (kind === ObjectKind.VM) return <Link href={vmPath(project, name)}>{name}</Link>;
  if (kind === ObjectKind.HOST || kind === ObjectKind.DRAIN) return <Link href={hostPath(name)}>{name}</Link>;
  return hasTellingName(kind) && <strong>{name}</strong>;
}

function FirstSteps({ hasHosts }: { hasHosts: boolean }) {
  const images = useRead(ImageService.method.listImages, { pageSize: 1 }).data?.images;
  return (
    <Card title="Get started">
      <ol className="first-steps">
        <li data-done={hasHosts || undefined}>
          <Link href="/hosts">Add a host</Link>
          <p className="muted">{hasHosts ? "Done." : "You get a command to run on the new machine."}</p>
        </li>
        <li data-done={images?.length ? true : undefined}>
          <Link href="/images">Import an image</Link>
          <p className="muted">
            {images?.length ? "Done." : "A cloud image or an installation CD, from a URL or a file."}
          </p>
        </li>
        <li>
          <Link href="/vms/new">Create a VM</Link>
          <p className="muted">The form shows where it would run.</p>
        </li>
      </ol>
    </Card>
  );
}

function Phases({ summary: { vms, phases } }: { summary: GetSummaryResponse }) {
  const sorted = phases.toSorted((a, b) => b.count - a.count);
  return (
    <Card title="Virtual machines">
      {vms === 0 ? (
        <p className="muted">None yet.</p>
      ) : (
        <div className="phases">
          <div className="phases-bar" aria-hidden>
            {sorted.map(({ phase, count: number }) => (
              <span key={phase} data-tone={phaseTone(phase)} style={{ flexGrow: number }} />
            ))}
          </div>
          {sorted.map(({ phase, count: number }) => (
            <Link
              key={phase}
              href={`/vms?status=${enumLabel(VmPhase, phase).toLowerCase()}`}
              data-tone={phaseTone(phase)}
            >
              {enumLabel(VmPhase, phase)}
              <span>{count(number)}</span>
            </Link>
          ))}
        </div>
      )}
    </Card>
  );
}

function Capacity({ summary: { hosts } }: { summary: GetSummaryResponse }) {
  if (!hosts?.bookings || hosts.alive === 0) return null;
  const { cpuBooked, cpuTotal, memoryBytesBooked, memoryBytesTotal } = hosts.bookings;
  const threads = (thousandths: bigint) => count(Math.round(Number(thousandths) / 1000));
  return (
    <Card title="Booked capacity">
      <Stack>
        <Meter
          label="CPU threads"
          value={cpuBooked}
          max={cpuTotal}
          text={`${threads(cpuBooked)} of ${threads(cpuTotal)}`}
        />
        <Meter
          label="Memory"
          value={memoryBytesBooked}
          max={memoryBytesTotal}
          text={`${bytes(memoryBytesBooked)} of ${bytes(memoryBytesTotal)}`}
        />
      </Stack>
    </Card>
  );
}

const CHANGES_READ = 200;
const CHANGES_SHOWN = 6;

function RecentChanges({ project }: { project: string }) {
  const query = useRead(HistoryService.method.listHistory, { project, limit: CHANGES_READ });
  const requested = requestedChanges(query.data?.records ?? []);
  if (requested.length === 0) return null;
  const all = (
    <LinkButton small href="/audit">
      Audit log
    </LinkButton>
  );
  return (
    <Card flush title="Recent changes" actions={all}>
      {requested.slice(0, CHANGES_SHOWN).map((record) => (
        <div key={record.revision} className="recent">
          <span>
            {words(record.command)} {record.exists ? <ObjectName {...record} /> : record.name}
          </span>
          <span className="muted">{record.actor.replace(/^operator\//, "")}</span>
          <span className="muted">
            <Time ms={record.atMs} />
          </span>
        </div>
      ))}
    </Card>
  );
}
