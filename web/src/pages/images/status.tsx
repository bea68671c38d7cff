import type { Image } from "@/gen/berth/v1/image_pb";
import { JobPhase } from "@/gen/berth/v1/job_pb";
import { Badge } from "@/ui";

import { isTemporary } from "./owner";

export function isImporting({ importJob }: Image): boolean {
  return importJob?.phase === JobPhase.RUNNING;
}

export function isUploading(image: Image): boolean {
  return isImporting(image) && !!image.importJob?.imageImport?.source.startsWith("upload");
}

export function canRefresh(image: Image): boolean {
  const source = image.importJob?.imageImport?.source;
  return !!image.spec && !!source && !source.startsWith("upload") && !isImporting(image) && !isTemporary(image);
}

export function verifiedCopies({ copies }: Image): number {
  return copies.filter(({ found }) => found?.found.case === "verifiedVirtualSizeBytes").length;
}

export function ImageBadge({ image }: { image: Image }) {
  if (isImporting(image))
    return (
      <Badge tone="info" busy>
        {image.spec ? "Refreshing" : "Importing"}
      </Badge>
    );
  if (!image.spec) return <Badge tone="bad">Failed</Badge>;
  return verifiedCopies(image) > 0 ? <Badge tone="good">Ready</Badge> : <Badge tone="warn">On no host</Badge>;
}
