import { create } from "@bufbuild/protobuf";
import { expect, test, vi } from "vitest";

import { BootDevice } from "@/gen/berth/v1/guest_pb";
import { Operator } from "@/gen/berth/v1/rules_pb";
import { Performance, VmSchema } from "@/gen/berth/v1/vm_pb";

import { readSelector } from "../shared/selector";
import { conflicts, editSettings, resize, settingsForm, sizeForm } from "./edits";
import {
  bootForm,
  editBoot,
  editHardware,
  editNic,
  editTuning,
  hardwareForm,
  nicForm,
  tuningForm,
} from "./hardwareForm";
import { editRules, rulesForm } from "./rulesForm";

vi.hoisted(() => vi.stubGlobal("location", new URL("https://c1:7440")));

const VM = create(VmSchema, {
  meta: { project: "shop", name: "web", uid: "u1", labels: { app: "web", old: "1" } },
  spec: { cpus: 2, memoryBytes: 1536n << 20n, diskSizeBytes: 1_000_000_512n, graceMs: 1500n, tuning: { maxCpus: 4 } },
});

test("untouched forms send nothing", () => {
  expect([resize(VM, sizeForm(VM)), editSettings(VM, settingsForm(VM))]).toEqual([[], []]);
});

test("a resize names only its fields and this very VM", () => {
  const steps = resize(VM, { ...sizeForm(VM), cpus: "4" });
  expect(steps.map(({ request }) => request)).toMatchObject([{ fields: ["cpus"], write: { expectedUid: "u1" } }]);
});

test("another performance keeps the maximum size", () => {
  expect(resize(VM, { ...sizeForm(VM), performance: Performance.DENSITY })).toMatchObject([
    { request: { fields: ["performance", "tuning"], spec: { tuning: { maxCpus: 4 } } } },
  ]);
});

test("forms for hardware keep what they do not show", () => {
  const hardware = { bootSerial: "s1", hyperv: ["vapic"], bootIops: 7n };
  const nics = [
    { network: "a", prefixes: ["10.0.0.0/24"] },
    { network: "b", mac: "52:54:00:00:00:01" },
  ];
  const vm = create(VmSchema, { spec: { guest: { hardware }, nics: { nics } } });
  const kept = [{ request: { fields: ["guest.hardware"], spec: { guest: { hardware } } } }];
  expect(editHardware(vm, { ...hardwareForm(vm), writeThrough: true })).toMatchObject(kept);
  expect(editBoot(vm, { media: [], order: [{ device: BootDevice.NETWORK }] })).toMatchObject(kept);
  expect(editNic(vm, 1, { ...nicForm(), linkDown: true })).toMatchObject([{ request: { spec: { nics: { nics } } } }]);
  expect([editHardware(vm, hardwareForm(vm)), editBoot(vm, bootForm(vm)), editTuning(vm, tuningForm())].flat()).toEqual(
    [],
  );
});

test("a new rule leaves the others as they are", () => {
  const odd = { all: [{ key: "a", operator: Operator.IN, values: ["x,y|z"] }] };
  const vm = create(VmSchema, { spec: { rules: { hosts: [odd], priority: -3 } } });
  const form = rulesForm(vm);
  const all = [
    { key: "b", operator: Operator.NOT_IN, values: ["1", "2"] },
    { key: "c", operator: Operator.DOES_NOT_EXIST },
  ];
  expect(editRules(vm, { ...form, hosts: [...form.hosts, { labels: "b != 1|2, !c" }] })).toMatchObject([
    { request: { fields: ["rules.hosts"], spec: { rules: { hosts: [odd, { all }] } } } },
  ]);
  for (const text of ["!a=b", "a b", "=b", "a>=1"]) expect(() => readSelector(text)).toThrow();
});

test("labels are sent as a difference", () => {
  const steps = editSettings(VM, { ...settingsForm(VM), labels: "app=web, new=2" });
  expect(steps).toHaveLength(1);
  expect(steps[0]?.request).toEqual(expect.objectContaining({ set: { new: "2" }, remove: ["old"] }));
});

test("only a change of what a form writes is a conflict", () => {
  const steps = editHardware(VM, { ...hardwareForm(VM), writeThrough: true });
  const others = [{ media: [{}] }, { hardware: { realtime: true } }].map((guest) =>
    create(VmSchema, { meta: VM.meta, spec: { guest } }),
  );
  expect(others.map((current) => conflicts(steps, VM, current))).toEqual([false, true]);
});
