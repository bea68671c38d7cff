import { ListChecks } from "lucide-react";

import { useCan, useProject, useReadAll } from "@/api";
import { type Job, JobPhase, JobService } from "@/gen/berth/v1/job_pb";
import { duration, sentence } from "@/lib/format";
import { Empty, Page, Segmented, useSearchParam } from "@/ui";

import { mayChangeImage } from "../images/owner";
import { useOpener } from "../shared/Change";
import { HostLink, Listing, textColumn, timeColumn, useProjectColumn } from "../shared/Listing";
import { CancelJob, JobBadge, JobProgress } from "./jobs";
import { runningFirst } from "./order";

const isRunning = (job: Job) => job.phase === JobPhase.RUNNING;

function Result({ job }: { job: Job }) {
  if (isRunning(job)) return <JobProgress project={job.meta?.project} uid={job.meta?.uid} />;
  if (job.phase === JobPhase.FAILED) return sentence(job.failure);
  const took = (job.endedAtMs ?? 0n) - (job.meta?.createdAtMs ?? 0n);
  return (
    <span className="muted">
      {[`Took ${duration(took > 0 ? took : 0)}`, ...new Set(job.copies.map((copy) => copy.method))].join(" · ")}
    </span>
  );
}

export default function JobsPage() {
  const [can, opener, projectColumn] = [useCan(), useOpener(), useProjectColumn()];
  const [show, setShow] = useSearchParam("show", "all");
  const query = useReadAll(JobService.method.listJobs, { project: useProject() }, (page) => page.jobs);
  const isShown = (job: Job) =>
    show === "all" || job.phase === (show === "running" ? JobPhase.RUNNING : JobPhase.FAILED);
  const mayCancel = (job: Job) =>
    job.imageImport ? mayChangeImage(can, "volume.update", job) : can("volume.update", job.meta?.project);
  const options = [
    { value: "all", label: "All" },
    { value: "running", label: "Running" },
    { value: "failed", label: "Failed" },
  ];
  return (
    <Page fill title="Jobs" subtitle="Imports, copies and moves of disks. They go on after any restart.">
      <Listing
        label="Jobs"
        query={{ ...query, data: query.data && runningFirst(query.data.filter(isShown), isRunning) }}
        keywords={(job) => `${job.description} ${job.host} ${job.failure}`}
        filters={!!query.data?.length && <Segmented label="State" value={show} onChange={setShow} options={options} />}
        columns={[
          textColumn("Job", (job: Job) => sentence(job.description).slice(0, -1), { grow: 2.5 }),
          projectColumn,
          {
            key: "state",
            header: "State",
            width: 124,
            cell: (job) => <JobBadge job={job} />,
            sort: (job) => job.phase,
          },
          { key: "result", header: "Progress", grow: 2.5, cell: (job) => <Result job={job} /> },
          {
            key: "host",
            header: "Host",
            optional: true,
            cell: (job) => <HostLink name={job.host} />,
            sort: (job) => job.host,
          },
          timeColumn("Started", (job: Job) => job.meta?.createdAtMs, { optional: true }),
        ]}
        rowActions={(job) => [
          isRunning(job) &&
            !job.cancelled &&
            mayCancel(job) && { label: "Cancel…", danger: true, onSelect: opener(CancelJob, { job }) },
        ]}
        empty={
          <Empty icon={ListChecks} title={show === "all" ? "No jobs" : `No ${show} jobs`}>
            A job appears here when you import an image, take a snapshot or a backup, or copy or move a volume.
          </Empty>
        }
      />
    </Page>
  );
}
