import { useRead, writeTo } from "@/api";
import { type Job, JobPhase, JobService } from "@/gen/berth/v1/job_pb";
import { bytes, duration, sentence } from "@/lib/format";
import { Badge, Progress } from "@/ui";

import { type Closable, ConfirmChange } from "../shared/Change";

export function JobBadge({ job }: { job: Job }) {
  if (job.phase === JobPhase.RUNNING)
    return (
      <Badge tone="info" busy>
        {job.cancelled ? "Cancelling" : "Running"}
      </Badge>
    );
  if (job.phase === JobPhase.SUCCEEDED) return <Badge tone="good">Done</Badge>;
  return job.cancelled ? <Badge>Cancelled</Badge> : <Badge tone="bad">Failed</Badge>;
}

/** Progress is not part of the replicated state, so no watch announces it: each running job in view is asked for. */
export function JobProgress({ project, uid }: { project: string | undefined; uid: string | undefined }) {
  const { data } = useRead(JobService.method.getJob, { project: project ?? "", name: uid ?? "" }, { everyMs: 1500 });
  const progress = data?.job?.progress;
  if (!progress) return <Progress label="Progress" text="Waiting" />;
  const { phase, doneBytes, totalBytes, bytesPerSecond } = progress;
  const left =
    totalBytes &&
    bytesPerSecond > 0 &&
    totalBytes > doneBytes &&
    `${duration(((totalBytes - doneBytes) / bytesPerSecond + 1n) * 1000n)} left`;
  const amount = totalBytes ? `${bytes(doneBytes)} of ${bytes(totalBytes)}` : doneBytes > 0 && bytes(doneBytes);
  return (
    <Progress
      label="Progress"
      value={totalBytes ? Number(doneBytes) / Number(totalBytes) : undefined}
      text={[phase, amount, left].filter(Boolean).join(" · ")}
    />
  );
}

export function CancelJob({ job, onClose }: Closable & { job: Job }) {
  return (
    <ConfirmChange
      title="Cancel this job?"
      action="Cancel the job"
      done="The job is being cancelled"
      method={JobService.method.cancelJob}
      request={() => ({ write: writeTo(job.meta), project: job.meta?.project ?? "", name: job.meta?.uid ?? "" })}
      loses={["What the job has created so far. Everything else stays as it was."]}
      onClose={onClose}
    >
      {sentence(job.description)} A job that is nearly done may still succeed.
    </ConfirmChange>
  );
}
