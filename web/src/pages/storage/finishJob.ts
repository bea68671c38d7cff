import { ApiError, call } from "@/api";
import { type Job, JobPhase, JobService } from "@/gen/berth/v1/job_pb";

/** Returns when the job has succeeded, and throws its failure. */
export async function finishJob(started: Job | undefined, signal?: AbortSignal): Promise<void> {
  const { project = "", name = "" } = started?.meta ?? {};
  let job = started;
  while (job?.phase === JobPhase.RUNNING)
    ({ job } = await call(JobService.method.getJob, { project, name, waitMs: 20_000 }, { signal }));
  if (job && job.phase !== JobPhase.SUCCEEDED) throw new ApiError(`could not ${started?.description}: ${job.failure}`);
}
