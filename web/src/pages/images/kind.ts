import type { Image } from "@/gen/berth/v1/image_pb";

export type ImageKind = "cd" | "disk";

/** Only an import tells. Nothing is known of a file that was placed on a host. */
export function kindOf({ importJob }: Image): ImageKind | undefined {
  const format = importJob?.imageImport?.sourceFormat;
  if (!format) return undefined;
  return /^iso\b/.test(format) ? "cd" : "disk";
}

export function mayBe(kind: ImageKind): (image: Image) => boolean {
  return (image) => (kindOf(image) ?? kind) === kind;
}
