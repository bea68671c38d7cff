// Turns the texts of a form into the values of a request. What cannot be read throws `Incomplete`; the field says why.
import { nameError, parseBytes, parseCount, parseLabels } from "@/lib/format";

export class Incomplete extends Error {}

/** The result, or undefined while the form is incomplete. */
export function attempt<T>(build: () => T): T | undefined {
  try {
    return build();
  } catch (error) {
    if (error instanceof Incomplete) return undefined;
    throw error;
  }
}

export function need<T>(value: T | undefined): T {
  if (value === undefined) throw new Incomplete();
  return value;
}

export function text(input: string): string {
  return need(input.trim() || undefined);
}

export function name(input: string): string {
  return need(nameError(input) ? undefined : input || undefined);
}

export function size(input: string): bigint {
  return need(parseBytes(input));
}

export function count(input: string): number {
  return need(parseCount(input));
}

export function bigCount(input: string): bigint {
  return BigInt(count(input));
}

export function labels(input: string): Record<string, string> {
  return need(parseLabels(input));
}

/** An empty field means that nothing is asked for. */
export function optional<T>(read: (input: string) => T, input: string): T | undefined {
  return input.trim() ? read(input) : undefined;
}

/** Words that are separated by commas, spaces or lines. */
export function list(input: string): string[] {
  return input.split(/[\s,]+/).filter(Boolean);
}

/** Only what the user has changed, so that what others changed meanwhile stays. */
export function labelChanges(before: Record<string, string> | undefined, input: string) {
  const [old, now] = [new Map(Object.entries(before ?? {})), new Map(Object.entries(labels(input)))];
  return {
    setLabels: Object.fromEntries([...now].filter(([key, value]) => old.get(key) !== value)),
    removeLabels: [...old.keys()].filter((key) => !now.has(key)),
  };
}

export function changed<T>(before: T, now: T): T | undefined {
  return before === now ? undefined : now;
}

export function without<T>(items: readonly T[], others: readonly T[]): T[] {
  return items.filter((item) => !others.includes(item));
}

/** The changes of a form, of which there must be at least one. */
export function anyOf<T extends object>(changes: T): T {
  const isChange = (value: unknown) =>
    typeof value === "object" && value ? Object.keys(value).length > 0 : value !== undefined;
  return need(Object.values(changes).some(isChange) ? changes : undefined);
}
