// The text of manifests, as editors and shells save it.

/** A request may have 2 MiB, of which its other fields need a few bytes. */
export const MAX_TEXT_BYTES = 2 * 2 ** 20 - 128;
const TOO_LARGE = "is too large: the limit is 2 MiB. Split it at a line with ---, and apply the parts in their order.";

export function sizeError(text: string, name = "The text"): string | undefined {
  return new TextEncoder().encode(text).length > MAX_TEXT_BYTES ? `${name} ${TOO_LARGE}` : undefined;
}

/** As in YAML: by the byte order mark, or else by the first character, which is ASCII. */
function encodingOf([first, second]: Uint8Array): string {
  if ((first === 0xfe && second === 0xff) || first === 0) return "utf-16be";
  return (first === 0xff && second === 0xfe) || second === 0 ? "utf-16le" : "utf-8";
}

function decode(data: Uint8Array): string | undefined {
  try {
    const text = new TextDecoder(encodingOf(data), { fatal: true }).decode(data);
    // UTF-32 and binary files can be valid UTF-16.
    return text.includes("\0") ? undefined : text.replace(/\r\n?/g, "\n");
  } catch {
    return undefined;
  }
}

export async function readText(file: File): Promise<string> {
  const name = `The file ${file.name}`;
  // In UTF-16 with CRLF, one byte of the text takes up to four.
  if (file.size > 4 * MAX_TEXT_BYTES) throw new Error(`${name} ${TOO_LARGE}`);
  const text = decode(new Uint8Array(await file.arrayBuffer()));
  if (text === undefined) throw new Error(`${name} is not text in UTF-8 or UTF-16. Save it as UTF-8.`);
  const error = text.trim() ? sizeError(text, name) : `${name} is empty.`;
  if (error) throw new Error(error);
  return text;
}
