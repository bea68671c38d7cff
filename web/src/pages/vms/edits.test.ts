import { create } from "@bufbuild/protobuf";
import { expect, test, vi } from "vitest";

import { VmSchema } from "@/gen/berth/v1/vm_pb";

import { editSettings, resize, settingsForm, sizeForm } from "./edits";

vi.hoisted(() => vi.stubGlobal("location", new URL("https://c1:7440")));

const VM = create(VmSchema, {
  meta: { project: "shop", name: "web", uid: "u1", labels: { app: "web", old: "1" } },
  spec: { cpus: 2, memoryBytes: 1536n << 20n, diskSizeBytes: 1_000_000_512n, graceMs: 1500n, tuning: { maxCpus: 4 } },
});

test("untouched forms send nothing", () => {
  expect([resize(VM, sizeForm(VM)).steps, editSettings(VM, settingsForm(VM))]).toEqual([[], []]);
});

test("a resize names only its fields and this very VM", () => {
  const { steps } = resize(VM, { ...sizeForm(VM), cpus: "4" });
  expect(steps.map(({ request }) => request)).toMatchObject([{ fields: ["cpus"], write: { expectedUid: "u1" } }]);
});

test("a running VM grows only up to its maximum", () => {
  expect(["1", "4", "5"].map((cpus) => resize(VM, { ...sizeForm(VM), cpus }).whileRunning)).toEqual([
    false,
    true,
    false,
  ]);
});

test("labels are sent as a difference", () => {
  const steps = editSettings(VM, { ...settingsForm(VM), labels: "app=web, new=2" });
  expect(steps).toHaveLength(1);
  expect(steps[0]?.request).toEqual(expect.objectContaining({ set: { new: "2" }, remove: ["old"] }));
});
