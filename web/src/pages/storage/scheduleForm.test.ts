import { create } from "@bufbuild/protobuf";
import { expect, test } from "vitest";

import { BackupScheduleSchema } from "@/gen/berth/v1/pool_pb";

import { formOf, parseInterval, parseTime, scheduleOf } from "./scheduleForm";

test.each([{}, { selector: "", timeZone: "Asia/Tokyo" }, { selector: "app=shop", project: "shop" }])(
  "an unchanged form keeps %o",
  (vms) => {
    const schedule = create(BackupScheduleSchema, {
      name: "nightly",
      timeZone: "UTC",
      ...vms,
      clusterState: true,
      everyMs: 90_000n,
      atMs: 9_000_000n,
      retention: { last: 1, daily: 2, weekly: 0, monthly: 4, yearly: 5 },
      keepDeletedMs: 7_776_000_000n,
      verifyEveryMs: 604_800_000n,
      maxRunning: 8,
      bandwidthBytes: 100_000_000n,
    });
    expect(create(BackupScheduleSchema, scheduleOf(formOf(schedule)))).toEqual(schedule);
  },
);

test("unclear intervals and times are not guessed", () => {
  expect(parseInterval(" 6 H")).toBe(21_600_000n);
  for (const text of ["1M", "0d", "6", "1.5h"]) expect(parseInterval(text)).toBeUndefined();
  for (const text of ["24:00", "2", "2:30 pm"]) expect(parseTime(text)).toBeUndefined();
});
