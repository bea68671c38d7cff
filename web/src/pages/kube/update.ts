// Changes a part of a guest cluster's spec, although the API replaces all of it.
import { ApiError, call, step, writeTo } from "@/api";
import { type GuestCluster, GuestClusterService, type GuestClusterSpec } from "@/gen/berth/v1/guest_cluster_pb";

import { attempt, need } from "../shared/read";

const { getGuestCluster, updateGuestCluster } = GuestClusterService.method;

const REVISION_MISMATCH = "BE-2003";
/** The leader changes a cluster a few times in a row, and then waits for its nodes. */
const MAX_ATTEMPTS = 10;

/** May throw `Incomplete`. */
type Edit = (spec: GuestClusterSpec) => GuestClusterSpec;

/** How a request names the cluster. */
export function target({ meta }: GuestCluster) {
  return { write: writeTo(meta), project: meta?.project, name: meta?.name };
}

function requestFor({ meta, spec }: GuestCluster, edit: Edit) {
  return { project: meta?.project, name: meta?.name, labels: meta?.labels, spec: edit(need(spec)) };
}

/** The change as it is shown, or undefined while the form is incomplete. */
export function updateStep(cluster: GuestCluster, edit: Edit) {
  return attempt(() => step(updateGuestCluster, requestFor(cluster, edit)));
}

/**
 * Edits the latest spec, so that what others have changed stays. Each step of a node also raises the cluster's revision,
 * so a mismatch is common, and nothing that the user could mend.
 */
export async function updateSpec({ meta }: GuestCluster, edit: Edit): Promise<void> {
  for (let attempts = 1; ; attempts += 1) {
    const latest = need((await call(getGuestCluster, { project: meta?.project, name: meta?.name })).cluster);
    const write = { ...writeTo(meta), expectedRevision: latest.meta?.revision };
    try {
      await call(updateGuestCluster, { ...requestFor(latest, edit), write });
      return;
    } catch (error) {
      if (ApiError.from(error).code !== REVISION_MISMATCH || attempts === MAX_ATTEMPTS) throw error;
    }
  }
}
