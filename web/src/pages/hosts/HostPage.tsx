import { useParams } from "wouter";

import { call, useAction, useCan, useRead, writeTo } from "@/api";
import { BrowseService } from "@/gen/berth/v1/browse_pb";
import { Accelerator } from "@/gen/berth/v1/common_pb";
import { DrainService } from "@/gen/berth/v1/drain_pb";
import { BmcCheck } from "@/gen/berth/v1/failover_pb";
import { HistoryService } from "@/gen/berth/v1/history_pb";
import { type Host, HostService, Liveness, type Orphan, type PciDevice } from "@/gen/berth/v1/host_pb";
import { KeeperState } from "@/gen/berth/v1/keeper_pb";
import { TaintEffect } from "@/gen/berth/v1/rules_pb";
import { bytes, enumLabel, sentence } from "@/lib/format";
import { hostPath } from "@/lib/paths";
import { Button, Card, Conditions, Grid, Labels, Loaded, Notice, Page, Properties, Table, Time } from "@/ui";

import { Outage } from "../cluster/Outage";
import { useOpener } from "../shared/Change";
import { ActionsMenu, someOf, textColumn } from "../shared/Listing";
import { ObjectProblems } from "../shared/ObjectProblems";
import { EventTable } from "../vms/Events";
import { Usage } from "../vms/Usage";
import { VmTable } from "../vms/VmTable";
import { RemoveOrphan, useHostActions, useMaintenance } from "./actions";
import { Appliance } from "./Appliance";
import { DrainProgress } from "./Drain";
import { HostDrawing } from "./HostDrawing";
import { HostBadge } from "./status";

function Orphans({ host }: { host: Host }) {
  const [can, opener, run] = [useCan(), useOpener(), useAction()];
  const adopt = (vm: string, called: string) =>
    run(`Adopted ${called}`, () =>
      call(HostService.method.adoptOrphan, { write: writeTo(host.meta), host: host.meta?.name, vm }),
    );
  return (
    <Card
      flush
      title="Orphans"
      description="The cluster does not know these VMs, or does not place them here. They run until you decide."
    >
      <Table<Orphan>
        label="Orphans"
        rows={host.orphans}
        rowKey={(orphan) => orphan.vm}
        columns={[
          textColumn("VM", (orphan) => orphan.called),
          textColumn("State", (orphan) => (orphan.running ? "Running" : "Stopped")),
          textColumn("UID", (orphan) => orphan.vm, { grow: 2 }),
        ]}
        rowActions={(orphan) =>
          can("host.orphans", "")
            ? [
                host.holdings.some(({ vm }) => vm === orphan.vm) && {
                  label: "Adopt as a VM",
                  onSelect: () => adopt(orphan.vm, orphan.called),
                },
                { label: "Remove…", danger: true, onSelect: opener(RemoveOrphan, { host, orphan }) },
              ]
            : []
        }
      />
    </Card>
  );
}

function Devices({ host: { inventory, use } }: { host: Host }) {
  return (
    <Card flush title="PCI devices">
      <Table<PciDevice>
        label="PCI devices"
        rows={inventory?.devices ?? []}
        rowKey={(device) => device.address}
        columns={[
          textColumn("Address", (device) => device.address),
          textColumn("Kind", (device) => device.kind),
          textColumn("NUMA node", (device) => String(device.node ?? "")),
          textColumn("IOMMU group", (device) => String(device.iommuGroup ?? "")),
          textColumn("VM", (device) => use?.devices.find((booked) => booked.device === device.address)?.called ?? ""),
        ]}
      />
    </Card>
  );
}

function Overview({ host }: { host: Host }) {
  const { meta, inventory, failover, overcommit } = host;
  const accelerator = inventory?.accelerator;
  const bmc = failover?.bmc;
  return (
    <>
      {host.orphans.length > 0 && <Orphans host={host} />}
      <HostDrawing name={meta?.name ?? ""} />
      <Grid min={400}>
        <Card title="Placement">
          <Properties
            items={[
              ["Zone", host.zone],
              ["Rack", host.rack],
              ["Groups", host.groups.join(", ")],
              ["Labels", <Labels key="labels" labels={meta?.labels} />],
              [
                "Taints",
                host.taints
                  .map(
                    ({ key, value, effect }) =>
                      `${key}${value && `=${value}`} (${enumLabel(TaintEffect, effect).toLowerCase()})`,
                  )
                  .join(", "),
              ],
              overcommit && ["Overcommit", `CPU ${overcommit.cpuPercent}%, memory ${overcommit.memoryPercent}%`],
              host.evictions.length && [
                "Still reserved for",
                someOf(host.evictions.map(({ called, vm }) => called || vm)),
              ],
            ]}
          />
        </Card>
        <Card title="Machine">
          <Properties
            items={[
              ["Address", host.address],
              ["Processor", inventory?.machines?.hostCpu],
              accelerator && [
                "Guests run on",
                accelerator.accelerator === Accelerator.KVM
                  ? "KVM"
                  : `Emulation, which is slow. ${sentence(accelerator.detail ?? "")}`,
              ],
              ["Software", inventory?.versions.join(", ")],
              inventory?.pool && [
                "Local disks",
                `${bytes(inventory.pool.freeBytes)} of ${bytes(inventory.pool.capacityBytes)} free`,
              ],
              ["Keeper", failover?.keeperFailure || (failover?.keeper ? enumLabel(KeeperState, failover.keeper) : "")],
              ["BMC", bmc && `${bmc.url}: ${bmc.failure || enumLabel(BmcCheck, bmc.check).toLowerCase()}`],
            ]}
          />
        </Card>
        <Card title="Conditions">
          <Conditions conditions={host.conditions} />
        </Card>
        <Card title="If this host were lost">
          <Outage of={{ host: meta?.name ?? "" }} />
        </Card>
      </Grid>
      {!!inventory?.devices.length && <Devices host={host} />}
    </>
  );
}

function Events({ name }: { name: string }) {
  const query = useRead(HistoryService.method.listHostEvents, { name, limit: 200 });
  return (
    <Card flush>
      <Loaded query={query}>{({ events }) => <EventTable events={events} />}</Loaded>
    </Card>
  );
}

function NoHeartbeats({ host }: { host: Host }) {
  return (
    <Notice tone={host.liveness === Liveness.LOST ? "bad" : "warn"} title="No heartbeats">
      The host became {enumLabel(Liveness, host.liveness).toLowerCase()} <Time ms={host.livenessSinceMs} />. Its VMs may
      still run, and this page shows what it last reported. Check the machine and its network; confirm that it is dead
      only when it is switched off.
    </Notice>
  );
}

export default function HostPage() {
  const { name = "", tab } = useParams();
  const [can, maintenance, actionsOf] = [useCan(), useMaintenance(), useHostActions()];
  const query = useRead(HostService.method.getHost, { name });
  const drain = useRead(DrainService.method.getDrain, { host: name }).data?.drain;
  const host = query.data?.host;
  const isAppliance = !!host?.inventory?.versions.some((version) => version.startsWith("berth-system "));
  // Its row of the list, so that both agree. Zone and rack narrow the search, which also finds similar names.
  const rows = useRead(
    BrowseService.method.searchHosts,
    host && { text: name, zone: host.zone, rack: host.rack, limit: 2000 },
  );
  const state = rows.data?.hosts.find((row) => row.name === name);
  const buttons = state ? [maintenance.cordon(state), maintenance.drain(state)].filter((button) => !!button) : [];
  const content = (shown: Host) => {
    if (tab === "vms") return <VmTable fill filter={{ host: name }} />;
    if (tab === "usage") return <Usage target={{ host: name }} />;
    if (tab === "system") return <Appliance name={name} />;
    if (tab === "events") return <Events name={name} />;
    return (
      <>
        {shown.liveness !== Liveness.ALIVE && <NoHeartbeats host={shown} />}
        <ObjectProblems kind="host" object={name} />
        {drain && shown.cordoned && <DrainProgress drain={drain} />}
        <Overview host={shown} />
      </>
    );
  };
  return (
    <Page
      fill={tab === "vms"}
      title={name}
      crumbs={[{ label: "Hosts", href: "/hosts" }]}
      badge={state && <HostBadge state={state} />}
      actions={
        host && (
          <>
            {buttons.map(({ label, onSelect }) => (
              <Button key={label} onClick={onSelect}>
                {label.replace("…", "")}
              </Button>
            ))}
            <ActionsMenu items={actionsOf(host)} />
          </>
        )
      }
      tabs={[
        { label: "Overview", href: hostPath(name) },
        can("vm.read") && { label: "VMs", href: hostPath(name, "vms"), count: host?.use?.vms },
        { label: "Usage", href: hostPath(name, "usage") },
        isAppliance && can("cluster.read", "") && { label: "System", href: hostPath(name, "system") },
        { label: "Events", href: hostPath(name, "events") },
      ]}
    >
      <Loaded query={query}>{() => host && content(host)}</Loaded>
    </Page>
  );
}
