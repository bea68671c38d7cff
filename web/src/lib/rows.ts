/** Rows that are rendered above and below the view, so that scrolling and tabbing find them. */
const OVERSCAN = 8;

/** The rows to render, the end exclusive. A list that has shrunk below the view shows its last rows. */
export function visibleRange(firstVisible: number, visible: number, count: number): [start: number, end: number] {
  const first = Math.max(0, Math.min(firstVisible, count - visible));
  return [Math.max(0, first - OVERSCAN), Math.min(count, first + visible + OVERSCAN)];
}

/** Rows are loaded in steps of this size, so that slow scrolling causes few requests. */
const STEP = 50;

/** The part of a list to load for the rendered rows. Its size depends only on the height of the view. */
export function windowFor(start: number, end: number): { offset: number; limit: number } {
  const offset = Math.floor(start / STEP) * STEP;
  return { offset, limit: Math.max(1, Math.ceil((end - offset) / STEP)) * STEP };
}

export const NATURAL = new Intl.Collator("en", { numeric: true });

/** Orders numbers by value, and texts as people expect: "web-2" before "web-10". */
export function compare(a: string | number | bigint, b: string | number | bigint): number {
  if (typeof a === "string" || typeof b === "string") return NATURAL.compare(String(a), String(b));
  return a < b ? -1 : a > b ? 1 : 0;
}
