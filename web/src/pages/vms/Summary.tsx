import { call, useAction, useCan, useRead, useReadAll } from "@/api";
import { page, Placeholder } from "@/app/route";
import { Accelerator } from "@/gen/berth/v1/common_pb";
import { Firmware, GuestSystem } from "@/gen/berth/v1/guest_pb";
import { ObjectKind } from "@/gen/berth/v1/history_pb";
import { type Migration, MigrationService } from "@/gen/berth/v1/migration_pb";
import { MigrationState, Protection } from "@/gen/berth/v1/mobility_pb";
import { RunStrategy, StopReason, type Vm } from "@/gen/berth/v1/vm_pb";
import { bytes, duration, enumLabel, roundSizes, sentence } from "@/lib/format";
import { vmPath } from "@/lib/paths";
import {
  Button,
  Card,
  Conditions,
  CopyButton,
  Grid,
  Labels,
  LinkButton,
  Notice,
  Progress,
  Properties,
  Row,
  Stack,
  Time,
} from "@/ui";

import { ObjectProblems } from "../shared/ObjectProblems";
import { LastBackup } from "../storage/backupStatus";
import { useVmActions } from "./actions";
import { NOTES, Notes } from "./Notes";
import { phaseTone } from "./phase";
import { Preview } from "./Preview";
import { EVICTIONS, isUp, labelOf, PROTECTIONS, refOf, TEMPLATES } from "./vm";
import "./vms.css";
import { HostLink } from "./VmTable";

const RecentUsage = page(async () => ({ default: (await import("./Usage")).RecentUsage }));

export function Summary({ vm }: { vm: Vm }) {
  const { meta, spec, status, observed } = vm;
  const { project, name } = refOf(vm);
  const can = useCan();
  const { resize, edit } = useVmActions()(vm);
  const button = (action: typeof resize) =>
    action && (
      <Button small icon={action.icon} onClick={action.onSelect}>
        {action.label}
      </Button>
    );
  const tone = phaseTone(status?.phase);
  const why = vm.unplaced && (
    <LinkButton small href={vmPath(project, name, "placement")}>
      See the reasons
    </LinkButton>
  );
  const addresses = status?.addresses.map(({ address }) => (
    <div key={address} className="address">
      <span className="mono">{address}</span>
      <CopyButton text={address} label={`Copy ${address}`} />
    </div>
  ));
  const annotations = Object.entries(meta?.annotations ?? {}).filter(([key]) => key !== NOTES);
  const lastEnd = observed?.lastEnd;
  return (
    <>
      {status?.message && (
        <Notice tone={tone === "good" ? "info" : tone} action={why}>
          {sentence(roundSizes(status.message))}
        </Notice>
      )}
      {observed?.degraded.map((text) => (
        <Notice key={text} tone="warn">
          {sentence(text)}
        </Notice>
      ))}
      <ObjectProblems kind="vm" object={`${project}/${name}`} />
      <LatestMigration vm={vm} />
      <Grid min={400}>
        <Card title="Machine" actions={button(resize)}>
          <Properties
            items={[
              ["Host", <HostLink key="host" name={status?.hostName} linked={can("host.read")} />],
              ["Addresses", addresses?.length ? addresses : ""],
              ["CPUs", spec?.cpus],
              ["Memory", bytes(spec?.memoryBytes ?? 0)],
              ["Boot disk", `${bytes(spec?.diskSizeBytes ?? 0)}${spec?.image ? `, from ${spec.image}` : ""}`],
              spec?.instanceType && ["Instance type", spec.instanceType],
              ["Performance", labelOf(TEMPLATES, spec?.performance)],
              spec?.guest && [
                "Guest",
                `${enumLabel(GuestSystem, spec.guest.system)}, ${enumLabel(Firmware, spec.guest.firmware)}${spec.guest.tpm ? ", TPM" : ""}`,
              ],
              spec?.machine && [
                "Hardware",
                [spec.machine.machineType, spec.machine.cpuModel].filter(Boolean).join(", "),
              ],
              status?.accelerator && ["Accelerator", enumLabel(Accelerator, status.accelerator)],
              can("volume.read", project) && ["Last backup", <LastBackup key="backup" project={project} name={name} />],
              ["Created", <Time key="created" ms={meta?.createdAtMs} />],
              ["UID", <code key="uid">{meta?.uid}</code>],
            ]}
          />
        </Card>
        <Stack>
          {isUp(vm) && can("vm.screen", project) && <Preview vm={vm} />}
          <Notes vm={vm} />
        </Stack>
      </Grid>
      <Placeholder value={null}>
        <RecentUsage vm={vm} />
      </Placeholder>
      <Grid min={400}>
        <Card title="Settings" actions={button(edit)}>
          <Properties
            items={[
              ["Labels", <Labels key="labels" labels={meta?.labels} />],
              annotations.length > 0 && [
                "Annotations",
                <Labels key="notes" labels={Object.fromEntries(annotations)} />,
              ],
              ["Run strategy", enumLabel(RunStrategy, spec?.runStrategy)],
              ["Time to shut down", duration(spec?.graceMs ?? 0)],
              ["On a drain", labelOf(EVICTIONS, spec?.mobility?.eviction) ?? "Default"],
              ["If its host dies", labelOf(PROTECTIONS, spec?.mobility?.protection || Protection.OFF)],
              spec?.rules?.hostGroup && ["Host group", spec.rules.hostGroup],
              meta?.owners.length && [
                "Belongs to",
                meta.owners.map((owner) => `${owner.kind} ${owner.name}`).join(", "),
              ],
              lastEnd && [
                "Last run ended",
                <span key="end">
                  {enumLabel(StopReason, lastEnd.reason)}, <Time ms={lastEnd.atMs} />
                </span>,
              ],
            ]}
          />
        </Card>
        <Card title="Conditions">
          <Conditions conditions={status?.conditions ?? []} />
        </Card>
      </Grid>
    </>
  );
}

const ABORTED_SHOWN_MS = 3_600_000;

function LatestMigration({ vm }: { vm: Vm }) {
  const { project, name, uid } = refOf(vm);
  const all = useReadAll(MigrationService.method.listMigrations, { project, vm: name }, (page) => page.migrations, {
    kinds: [ObjectKind.MIGRATION],
  });
  const own = all.data?.filter(({ vmUid }) => vmUid === uid);
  const latest = own?.toSorted((a, b) => Number(b.meta?.createdAtMs) - Number(a.meta?.createdAtMs))[0];
  if (!latest || latest.state === MigrationState.DONE) return null;
  if (latest.state !== MigrationState.ABORTED) return <MigrationProgress listed={latest} />;
  return (
    all.dataUpdatedAt - Number(latest.stateSinceMs) < ABORTED_SHOWN_MS && (
      <Notice tone="warn" title="The last migration was aborted">
        {sentence(latest.message)} The VM stayed on {latest.source}.
      </Notice>
    )
  );
}

function MigrationProgress({ listed }: { listed: Migration }) {
  const { project = "", name = "" } = listed.meta ?? {};
  const can = useCan();
  const run = useAction();
  const query = useRead(MigrationService.method.getMigration, { project, name }, { everyMs: 1000 });
  const { state, source, target, message, figures } = query.data?.migration ?? listed;
  const total = figures ? figures.memoryTotalBytes + figures.diskTotalBytes : 0n;
  const left = figures ? figures.memoryRemainingBytes + figures.diskRemainingBytes : 0n;
  const cancel = () =>
    run("Cancelling the migration.", () => call(MigrationService.method.cancelMigration, { project, name }));
  return (
    <Card>
      <Row gap={5}>
        <Progress
          label={`Migrating from ${source} to ${target || "another host"}`}
          value={total > 0 ? 1 - Number(left) / Number(total) : undefined}
          text={
            total > 0
              ? `${bytes(left)} left, at ${bytes(figures?.transferBytesPerSecond ?? 0)}/s`
              : sentence(message) || enumLabel(MigrationState, state)
          }
        />
        {state < MigrationState.SWITCHED && can("vm.update", project) && (
          <Button small onClick={() => void cancel()}>
            Cancel migration
          </Button>
        )}
      </Row>
    </Card>
  );
}
