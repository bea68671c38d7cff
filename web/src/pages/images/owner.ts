// To whom an image belongs, and what follows from that.
import type { Can } from "@/api/rights";

const PRIVATE_LABEL = "berth.dev/private";

/** An image, or the job that imports it. */
interface Owned {
  meta?: { project: string; labels: Record<string, string> } | undefined;
}

/** Empty for an image of the cluster. */
export function ownerOf({ meta }: Owned): string {
  return meta && PRIVATE_LABEL in meta.labels ? meta.project : "";
}

/** Whether it is removed when no disk uses it. */
export function isTemporary(image: Owned): boolean {
  return ownerOf(image) !== "" && image.meta?.labels[PRIVATE_LABEL] !== "project";
}

export function usableIn<T extends Owned>(project: string | undefined, images: readonly T[] | undefined): T[] {
  return images?.filter((image) => ["", project].includes(ownerOf(image))) ?? [];
}

/** `right` is what the members of its project need. */
export function mayChangeImage(can: Can, right: string, image: Owned): boolean {
  return can("image.update", "") || (ownerOf(image) !== "" && can(right, ownerOf(image)));
}

/** The fields of an import for this project, or for the cluster if it is empty. */
export function ownedBy(project: string): { privateProject: string; keep: boolean } {
  return { privateProject: project, keep: project !== "" };
}
