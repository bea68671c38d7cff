import { Layers, Plus } from "lucide-react";
import { Link } from "wouter";

import { useCan, useRead } from "@/api";
import {
  type Ceph,
  type CephDisk,
  CephDiskState,
  CephHealthLevel,
  type CephMember,
  CephService,
  CephStage,
} from "@/gen/berth/v1/ceph_pb";
import { bytes, enumLabel, percent, plural, sentence } from "@/lib/format";
import { Badge, Button, Card, Empty, Loaded, Notice, Page, Table, type Tone } from "@/ui";

import { useOpener } from "../shared/Change";
import { HostLink, textColumn } from "../shared/Listing";
import { AddDisk, AddMonitor, InitCeph, RemoveDisk } from "./cephDialogs";

const HEALTH_TONES: Partial<Record<CephHealthLevel, Tone>> = {
  [CephHealthLevel.OK]: "good",
  [CephHealthLevel.WARNING]: "warn",
  [CephHealthLevel.ERROR]: "bad",
};

const DISK_TONES: Partial<Record<CephDiskState, Tone>> = {
  [CephDiskState.UP]: "good",
  [CephDiskState.DOWN]: "bad",
  [CephDiskState.REFUSED]: "bad",
};

function Summary({ ceph: { stage, spec, health, missingDomains } }: { ceph: Ceph }) {
  if (stage === CephStage.CHECKING)
    return <Notice>The hosts must pass their checks. None has been changed yet.</Notice>;
  if (stage === CephStage.FORMING) return <Notice>The monitors are starting.</Notice>;
  if (missingDomains > 0)
    return (
      <Notice tone="warn">Three copies need a disk in {plural(missingDomains, `more ${spec?.failureDomain}`)}.</Notice>
    );
  if (stage === CephStage.NEEDS_DISKS) return <Notice>The pool is being created.</Notice>;
  return (
    <Notice>
      The pool <Link href={`/pools/${spec?.pool}`}>{spec?.pool}</Link> stores three copies, each in another{" "}
      {spec?.failureDomain}.
      {health &&
        health.capacityBytes > 0n &&
        ` They use ${percent(health.usedBytes, health.capacityBytes)} of ${bytes(health.capacityBytes)}.`}
    </Notice>
  );
}

function Details({ ceph }: { ceph: Ceph }) {
  const opener = useOpener();
  const mayChange = useCan()("cluster.update", "") && ceph.stage >= CephStage.NEEDS_DISKS;
  const monitor = ({ host }: CephMember) =>
    ceph.health?.quorum.includes(host) ? <Badge tone="good">Up</Badge> : <Badge tone="bad">Down</Badge>;
  return (
    <>
      <Summary ceph={ceph} />
      {ceph.health?.findings.map((finding) => (
        <Notice key={finding} tone="warn">
          {finding}
        </Notice>
      ))}
      <Card
        flush
        title="Hosts"
        actions={
          mayChange && (
            <Button icon={Plus} onClick={opener(AddMonitor, {})}>
              Add monitor
            </Button>
          )
        }
      >
        <Table<CephMember>
          label="Hosts"
          rows={ceph.members}
          rowKey={(member) => member.host}
          columns={[
            { key: "host", header: "Host", cell: (member) => <HostLink name={member.host} /> },
            textColumn("Failure domain", (member) => member.domain),
            textColumn("Address", (member) => member.address),
            { key: "monitor", header: "Monitor", width: 110, cell: (member) => member.monitor && monitor(member) },
            textColumn("Memory", (member) => bytes(member.memoryBytes)),
            textColumn("CPU threads", (member) => member.threads),
            textColumn("Problem", (member) => member.problem, { grow: 3 }),
          ]}
        />
      </Card>
      <Card
        flush
        title="Disks"
        actions={
          mayChange && (
            <Button variant="primary" icon={Plus} onClick={opener(AddDisk, {})}>
              Add disk
            </Button>
          )
        }
      >
        <Table<CephDisk>
          label="Disks"
          rows={ceph.disks}
          rowKey={(disk) => disk.uid}
          columns={[
            textColumn("Disk", (disk) => disk.device),
            textColumn("Host", (disk) => disk.host),
            textColumn("Name", ({ osd }) => (osd === undefined ? "" : `osd.${osd}`)),
            textColumn("Size", ({ sizeBytes }) => (sizeBytes > 0n ? bytes(sizeBytes) : "")),
            {
              key: "state",
              header: "State",
              width: 124,
              cell: ({ state }) => <Badge tone={DISK_TONES[state] ?? "info"}>{enumLabel(CephDiskState, state)}</Badge>,
            },
            textColumn("Details", (disk) => sentence(disk.message), { grow: 3 }),
          ]}
          rowActions={(disk) =>
            mayChange && disk.state !== CephDiskState.REMOVING
              ? [{ label: "Remove…", danger: true, onSelect: opener(RemoveDisk, { disk }) }]
              : []
          }
          empty={<Empty title="No disks">Ceph takes whole, empty disks.</Empty>}
        />
      </Card>
    </>
  );
}

export default function CephPage() {
  const opener = useOpener();
  const query = useRead(CephService.method.getCeph, {}, { everyMs: 5000 });
  const ceph = query.data?.ceph;
  const level = ceph?.health?.level;
  const setUp = useCan()("cluster.update", "") && (
    <Button variant="primary" onClick={opener(InitCeph, {})}>
      Set up Ceph
    </Button>
  );
  return (
    <Page
      title="Ceph"
      badge={
        level !== undefined && (
          <Badge tone={HEALTH_TONES[level] ?? "neutral"}>{enumLabel(CephHealthLevel, level)}</Badge>
        )
      }
      actions={ceph?.stage === CephStage.CHECKING && setUp}
    >
      <Loaded query={query}>
        {() =>
          ceph ? (
            <Details ceph={ceph} />
          ) : (
            <Empty icon={Layers} title="Ceph is not set up" action={setUp}>
              With a spare disk in each of three hosts, Ceph stores three copies of everything, so that VMs can fail
              over without a storage server.
            </Empty>
          )
        }
      </Loaded>
    </Page>
  );
}
