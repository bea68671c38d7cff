import { Code } from "@connectrpc/connect";
import { expect, test } from "vitest";

import { ApiError } from "@/api/error";

import { actOnAll } from "./bulk";

const TARGETS = Array.from({ length: 100 }, (_, index) => index);

async function run(act: (target: number, stop: AbortController) => void) {
  const tried: number[] = [];
  const stop = new AbortController();
  const attempt = async (target: number) => {
    tried.push(target);
    await Promise.resolve();
    act(target, stop);
  };
  return { tried, ...(await actOnAll(TARGETS, attempt, () => undefined, stop.signal)) };
}

test("a refusal leaves the other targets alone", async () => {
  const { tried, succeeded, failures } = await run((target) => {
    if (target === 3) throw new ApiError("protected", { code: "BE-2014" });
  });
  expect(tried).toEqual(TARGETS);
  expect([succeeded, failures.map(({ target }) => target)]).toEqual([99, [3]]);
});

test("an unreachable cluster ends the run", async () => {
  const { tried } = await run(() => {
    throw new ApiError("gone", { grpcCode: Code.Unavailable });
  });
  expect(tried).toHaveLength(8);
});

test("a stopped run counts what was under way", async () => {
  const { tried, succeeded } = await run((target, stop) => target === 20 && stop.abort());
  expect(tried.length).toBeLessThan(30);
  expect(succeeded).toBe(tried.length);
});
