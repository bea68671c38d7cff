import { create } from "@bufbuild/protobuf";
import { expect, test } from "vitest";

import { HostVerdictSchema } from "@/gen/berth/v1/vm_pb";

import { whyBehind } from "./reasons";

function host(scores: Record<string, bigint>) {
  return create(HostVerdictSchema, {
    fits: true,
    score: Object.entries(scores).map(([name, value]) => ({ name, value })),
  });
}

test("the first score that differs is the reason", () => {
  const best = host({ skew: 0n, nodes: 1n, vms_on_host: 9n });
  expect(whyBehind(host({ skew: 0n, nodes: 2n, vms_on_host: 3n }), best)).toBe(
    "The VM would span 2 NUMA nodes instead of 1",
  );
  expect(whyBehind(best, best)).toMatch(/name decides/);
});
