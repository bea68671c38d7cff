/** The browser reads the data after the click has returned. */
const STARTS_WITHIN_MS = 60_000;

/** Saves a file on the user's computer. */
export function download(name: string, parts: BlobPart[]): void {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), STARTS_WITHIN_MS);
}
