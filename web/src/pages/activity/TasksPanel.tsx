import { ListChecks } from "lucide-react";
import { Link } from "wouter";

import { useCan, useProject, useRead, useReadAll } from "@/api";
import { DrainService, DrainState } from "@/gen/berth/v1/drain_pb";
import { JobService } from "@/gen/berth/v1/job_pb";
import { MigrationService } from "@/gen/berth/v1/migration_pb";
import { count, plural, sentence } from "@/lib/format";
import { hostPath } from "@/lib/paths";
import { Dialog, Empty, ErrorNotice, Loading, Progress, Stack } from "@/ui";

import type { Closable } from "../shared/Change";
import { JobProgress } from "./jobs";
import { isRunning, MigrationResult } from "./Migrations";

/** Each one that is shown asks for its progress. */
const SHOWN = 12;

export default function TasksPanel({ onClose }: Closable) {
  const [can, project] = [useCan(), useProject()];
  const input = (right: string) => (can(right, project || undefined) ? { project } : undefined);
  const jobs = useReadAll(
    JobService.method.listJobs,
    input("volume.read") && { project, running: true },
    (page) => page.jobs,
  );
  const migrations = useReadAll(MigrationService.method.listMigrations, input("vm.read"), (page) =>
    page.migrations.filter(isRunning),
  );
  const drains = useRead(DrainService.method.listDrains, can("host.read", "") ? { running: true } : undefined);
  const tasks = [
    ...(drains.data?.drains ?? [])
      .filter(({ state }) => state === DrainState.RUNNING)
      .map(({ meta, evacuated, remaining }) => ({
        key: meta?.uid,
        title: `Drain host ${meta?.name}`,
        href: hostPath(meta?.name ?? ""),
        progress: (
          <Progress
            label="Progress"
            value={evacuated / (evacuated + remaining.length)}
            text={`${plural(remaining.length, "VM")} left`}
          />
        ),
      })),
    ...(jobs.data ?? []).map(({ meta, description }) => ({
      key: meta?.uid,
      title: sentence(description).slice(0, -1),
      href: "/jobs?show=running",
      progress: <JobProgress project={meta?.project} uid={meta?.uid} />,
    })),
    ...(migrations.data ?? []).map((migration) => ({
      key: migration.meta?.uid,
      title: `Migrate VM ${migration.vm}`,
      href: "/migrations",
      progress: <MigrationResult migration={migration} />,
    })),
  ];
  const error = jobs.error ?? migrations.error ?? drains.error;
  const isLoading = jobs.isLoading || migrations.isLoading || drains.isLoading;
  return (
    <Dialog title="Running tasks" onClose={onClose}>
      <ErrorNotice error={error} />
      {tasks.slice(0, SHOWN).map(({ key, title, href, progress }) => (
        <Stack key={key} gap={1}>
          <Link href={href} onClick={onClose}>
            {title}
          </Link>
          {progress}
        </Stack>
      ))}
      {tasks.length > SHOWN && <p className="muted">and {count(tasks.length - SHOWN)} more</p>}
      {tasks.length === 0 &&
        !error &&
        (isLoading ? (
          <Loading />
        ) : (
          <Empty icon={ListChecks} title="Nothing is running">
            Imports, backups, migrations and drains appear here with their progress.
          </Empty>
        ))}
    </Dialog>
  );
}
