// Numbers, sizes, times and labels as people read and type them.
import { withoutFlags } from "./advice";

type Amount = number | bigint;

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const WHOLE = new Intl.NumberFormat("en");
const DATE_TIME = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });

export function bytes(amount: Amount): string {
  let value = Number(amount);
  let unit = 0;
  // From 1023.5, rounding would show "1024".
  while (value >= 1023.5 && unit < UNITS.length - 1) {
    value /= 1024;
    unit += 1;
  }
  return `${Number(value.toFixed(value < 100 && unit > 0 ? 1 : 0))} ${UNITS[unit]}`;
}

export function count(amount: Amount): string {
  return WHOLE.format(amount);
}

export function plural(amount: Amount, one: string, many = `${one}s`): string {
  return `${count(amount)} ${Number(amount) === 1 ? one : many}`;
}

export function percent(part: Amount, whole: Amount): string {
  return whole > 0 ? `${Math.round((Number(part) / Number(whole)) * 100)}%` : "–";
}

/** The two largest units, such as "2 h 5 min". */
export function duration(amount: Amount): string {
  const ms = Math.round(Number(amount));
  if (ms < 1000) return `${ms} ms`;
  if (ms < 10_000) return `${Number((ms / 1000).toFixed(1))} s`;
  const seconds = Math.round(ms / 1000);
  const parts = [
    [Math.floor(seconds / 86_400), "d"],
    [Math.floor(seconds / 3600) % 24, "h"],
    [Math.floor(seconds / 60) % 60, "min"],
    [seconds % 60, "s"],
  ] as const;
  const first = parts.findIndex(([value]) => value > 0);
  return parts
    .slice(first, first + 2)
    .filter(([value]) => value > 0)
    .map((part) => part.join(" "))
    .join(" ");
}

export function dateTime(ms: Amount): string {
  const date = new Date(Number(ms));
  return Number.isNaN(date.getTime()) ? "never" : DATE_TIME.format(date);
}

/** Rewrites the times in a message of the API, which are in UTC, like all others on a page. */
export function localTimes(text: string): string {
  return text.replace(/\b\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) => dateTime(Date.parse(time)));
}

/** "5 min ago" or "in 3 h". */
export function ago(ms: Amount, now = Date.now()): string {
  const minutes = Math.floor(Math.abs(now - Number(ms)) / 60_000);
  if (minutes < 1) return "just now";
  const hours = Math.round(minutes / 60);
  const span = minutes < 60 ? `${minutes} min` : hours < 48 ? `${hours} h` : plural(Math.round(hours / 24), "day");
  return ms > now ? `in ${span}` : `${span} ago`;
}

/** Reads a size such as "4GiB" or "1.5 gi". "4 GB" and "4G" are binary too, as on a memory module. */
export function parseBytes(text: string): bigint | undefined {
  const match = /^(\d{1,20})(?:\.(\d{1,9}))?\s*(?:([kmgtp])i?b?|b)$/i.exec(text.trim());
  if (!match) return undefined;
  const [, whole = "", fraction = "", prefix] = match;
  const unit = 1024n ** BigInt(prefix ? "kmgtp".indexOf(prefix.toLowerCase()) + 1 : 0);
  const scaled = BigInt(whole + fraction) * unit;
  const scale = 10n ** BigInt(fraction.length);
  return scaled % scale === 0n && scaled / scale < 2n ** 64n ? scaled / scale : undefined;
}

/** Why a text is no size; an empty one has no error. */
export function sizeError(text: string): string | undefined {
  return text.trim() && parseBytes(text) === undefined ? "Write a size such as 512 MB or 4 GB." : undefined;
}

/** A size for a form, exact: `parseBytes` returns the same number. */
export function sizeInput(amount: Amount): string {
  let value = BigInt(amount);
  let unit = 0;
  while (value > 0n && value % 1024n === 0n && unit < 5) {
    value /= 1024n;
    unit += 1;
  }
  return `${value}${UNITS[unit]}`;
}

/** Rounds exact sizes such as "280620236KiB" in a message, unless different ones would then look equal. */
export function roundSizes(text: string): string {
  const long = /\b\d{4,}[KM]iB\b/g;
  const round = (size: string) => bytes(parseBytes(size) ?? 0);
  const sizes = new Set(text.match(/\b\d+[KMGT]iB\b/g));
  return new Set([...sizes].map(round)).size < sizes.size ? text : text.replace(long, round);
}

/** Reads a whole number that fits into 32 bits. */
export function parseCount(text: string): number | undefined {
  return /^\d{1,9}$/.test(text.trim()) ? Number(text) : undefined;
}

/** Reads "app=web, tier=front". The server checks keys and values. */
export function parseLabels(text: string): Record<string, string> | undefined {
  const entries = new Map<string, string>();
  for (const pair of text.split(/[,\n]/).filter((part) => part.trim())) {
    const at = pair.indexOf("=");
    const key = pair.slice(0, at).trim();
    if (at < 0 || !key || entries.has(key)) return undefined;
    entries.set(key, pair.slice(at + 1).trim());
  }
  return Object.fromEntries(entries);
}

export function labelsInput(labels: Record<string, string> | undefined): string {
  return Object.entries(labels ?? {})
    .map(([key, value]) => `${key}=${value}`)
    .toSorted()
    .join(", ");
}

/** Why a text is no DNS label. An empty one has no error, so that a new form does not open with complaints. */
export function nameError(name: string): string | undefined {
  if (name.length > 63) return "Use at most 63 characters.";
  if (/[^a-z0-9-]/.test(name)) return "Use only lower-case letters, digits and hyphens.";
  if (name.startsWith("-") || name.endsWith("-")) return "Begin and end with a letter or digit.";
  return undefined;
}

const ACRONYMS = /\b(vm|nic|cpu|kvm|tcg|bios|uefi|scsi|sata|numa|dns|tpm|bmc|pci)(?=s?\b)/gi;

/** Turns an identifier such as "RERUN_ON_FAILURE" or "CreateVm" into words. */
export function words(identifier: string): string {
  const text = identifier.replace(/([a-z0-9])([A-Z])/g, "$1 $2").replace(/[_-]/g, " ");
  return capitalize(text.toLowerCase()).replace(ACRONYMS, (word) => word.toUpperCase());
}

/** The name of a value of a generated enum. A newer controller may send one that this console does not know. */
export function enumLabel(names: Record<number, string>, value: number | undefined): string {
  const name = value === undefined ? undefined : names[value];
  return name ? words(name) : "Unknown";
}

function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** The API words its messages as clauses; pages show sentences. A name at the beginning keeps its spelling. */
export function sentence(text: string): string {
  const trimmed = withoutFlags(text).trim();
  if (!trimmed) return "";
  const begun = /^[a-z]+([ ,]|$)/.test(trimmed) ? capitalize(trimmed) : trimmed;
  return /[.!?…]$/.test(begun) ? begun : `${begun}.`;
}
