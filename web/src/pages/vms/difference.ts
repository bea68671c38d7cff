import type { JsonValue } from "@bufbuild/protobuf";

export interface Difference {
  field: string;
  before: string;
  after: string;
}

function leaves(value: JsonValue, path: string): [string, string][] {
  if (value === null) return [];
  if (typeof value !== "object") return [[path, String(value)]];
  return Object.entries(value).flatMap(([key, inner]) => leaves(inner, path ? `${path}.${key}` : key));
}

/** The fields in which two versions of an object differ; an absent one is empty. */
export function differences(before: JsonValue, after: JsonValue): Difference[] {
  const [old, next] = [new Map(leaves(before, "")), new Map(leaves(after, ""))];
  return [...new Set([...next.keys(), ...old.keys()])]
    .filter((field) => old.get(field) !== next.get(field))
    .map((field) => ({ field, before: old.get(field) ?? "", after: next.get(field) ?? "" }));
}
