import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { afterEach, beforeEach, expect, test, vi } from "vitest";

import { AccessService } from "@/gen/berth/v1/access_pb";
import { ManifestService } from "@/gen/berth/v1/manifest_pb";
import { RestartVmRequestSchema, VmAnswerSchema, VmService } from "@/gen/berth/v1/vm_pb";

import type { ApiError } from "./error";

const HOME = "https://c1:7440";
const OTHER = "https://c2:7440";
const WEB = { project: "default", name: "web" };

function frame(flag: number, payload: Uint8Array): number[] {
  return [flag, 0, 0, 0, payload.length, ...payload];
}

function accepted(headers: Record<string, string> = {}): Response {
  const answer = toBinary(VmAnswerSchema, create(VmAnswerSchema, { revision: 7n }));
  const body = [...frame(0, answer), ...frame(0x80, new TextEncoder().encode("grpc-status: 0\r\n"))];
  return new Response(Uint8Array.from(body), { headers: { "content-type": "application/grpc-web+proto", ...headers } });
}

function refused(status: number, code: string): Response {
  const headers = {
    "grpc-status": String(status),
    "grpc-message": "refused",
    "berth-code": code,
    "berth-hint": "100%25 sure",
  };
  return new Response(null, { headers: { "content-type": "application/grpc-web+proto", ...headers } });
}

function broken(): never {
  throw new TypeError("Failed to fetch");
}

/** A new page, whose controllers answer with `reply`. */
async function open(reply: (origin: string, attempt: number) => Response) {
  const sent: { origin: string; id: string | undefined }[] = [];
  vi.stubGlobal("fetch", async (url: string, { body }: { body: Uint8Array }) => {
    const { origin, pathname } = new URL(url);
    if (pathname.includes("LoginService")) broken();
    const id = /Operate|Manifests/.test(pathname)
      ? undefined
      : fromBinary(RestartVmRequestSchema, body.subarray(5)).write?.requestId;
    sent.push({ origin, id });
    return reply(origin, sent.length);
  });
  const { call } = await import("./call");
  const { token, otherOrigins } = await import("./connection");
  token.set("session");
  otherOrigins.set([OTHER]);
  const settle = async (request: Promise<unknown>) => {
    const error = request.then(
      () => undefined,
      (cause: ApiError) => cause,
    );
    await vi.advanceTimersByTimeAsync(40_000);
    return error;
  };
  return { sent, token, call, settle, restart: () => settle(call(VmService.method.restartVm, WEB)) };
}

beforeEach(() => {
  vi.resetModules();
  vi.useFakeTimers();
  vi.stubGlobal("location", new URL(HOME));
  vi.stubGlobal("document", { hidden: false });
});

afterEach(() => {
  vi.useRealTimers();
  vi.unstubAllGlobals();
});

test("a change moves to the next controller with its ID", async () => {
  const { sent, restart } = await open((origin) => (origin === HOME ? broken() : accepted()));
  expect(await restart()).toBeUndefined();
  expect(sent.map(({ origin }) => origin)).toEqual([HOME, OTHER]);
  expect(sent[0]?.id).toMatch(/^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/);
  expect(sent[1]?.id).toBe(sent[0]?.id);
});

test("an unconfirmed change keeps its ID until answered", async () => {
  let reachable = false;
  const { sent, restart } = await open(() => (reachable ? accepted() : broken()));
  expect((await restart())?.outcomeUnknown).toBe(true);
  reachable = true;
  await restart();
  expect(new Set(sent.map(({ id }) => id)).size).toBe(1);
  await restart();
  expect(sent.at(-1)?.id).not.toBe(sent[0]?.id);
});

test("without a leader the outcome is known", async () => {
  const { restart } = await open(() => refused(14, "BE-5001"));
  expect(await restart()).toMatchObject({ code: "BE-5001", outcomeUnknown: false });
});

test("a refusal is final and carries code and hint", async () => {
  const { sent, restart } = await open(() => refused(9, "BE-2014"));
  expect(await restart()).toMatchObject({ message: "refused", code: "BE-2014", hint: "100% sure" });
  expect(sent).toHaveLength(1);
});

test("an operation without request ID is sent once", async () => {
  const { sent, call, settle } = await open(broken);
  expect((await settle(call(AccessService.method.operate, WEB)))?.outcomeUnknown).toBe(true);
  expect(sent).toHaveLength(1);
});

test("manifests are applied once, and may take ten minutes", async () => {
  const { sent, call, settle } = await open(broken);
  const timeout = vi.spyOn(AbortSignal, "timeout");
  expect((await settle(call(ManifestService.method.applyManifests, { text: "a" })))?.outcomeUnknown).toBe(true);
  expect(sent).toHaveLength(1);
  expect(timeout.mock.calls[0]?.[0]).toBeGreaterThan(600_000);
});

test("an ended session is forgotten", async () => {
  const { token, restart } = await open(() => refused(16, "BE-4011"));
  await restart();
  expect(token.get()).toBe("");
});

test("request IDs follow the controller's clock", async () => {
  const hourAgo = () => Date.now() - 3_600_000;
  const { sent, restart } = await open(() => accepted({ date: new Date(hourAgo()).toUTCString() }));
  await restart();
  const expected = hourAgo();
  await restart();
  expect(Math.abs(parseInt(sent[1]?.id?.replace("-", "").slice(0, 12) ?? "", 16) - expected)).toBeLessThan(2000);
});
