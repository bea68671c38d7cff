import { expect, test } from "vitest";

import {
  ago,
  bytes,
  duration,
  nameError,
  parseBytes,
  parseLabels,
  roundSizes,
  sentence,
  sizeInput,
  words,
} from "./format";

test("sizes are rounded without showing 1024", () => {
  expect([0, 1023, 1536, 2 ** 30 - 1, 250 * 2 ** 40].map(bytes)).toEqual([
    "0 B",
    "1023 B",
    "1.5 KiB",
    "1 GiB",
    "250 TiB",
  ]);
});

test("sizes are read in binary units", () => {
  expect(["4GiB", " 1.5 gi ", "512B"].map(parseBytes)).toEqual([4n << 30n, 3n << 29n, 512n]);
  expect(["4 GB", "4g", "512mb"].map(parseBytes)).toEqual([4n << 30n, 4n << 30n, 512n << 20n]);
});

test.each(["", "4", "4iB", "GB", "-1GiB", "1,5GiB", "0.1KiB", "99999999PiB"])("%j is no size", (text) => {
  expect(parseBytes(text)).toBeUndefined();
});

test.each([0n, 1n, 1536n << 20n, (1n << 63n) + 1n, 1n << 62n])("size %s survives a form unchanged", (size) => {
  expect(parseBytes(sizeInput(size))).toBe(size);
});

test("sizes in messages are rounded if they stay distinct", () => {
  expect(roundSizes("has 280620236KiB, needs 400268MiB")).toBe("has 268 GiB, needs 391 GiB");
  expect(roundSizes("has 4095MiB, needs 4GiB")).toBe("has 4095MiB, needs 4GiB");
});

test("durations show their two largest units", () => {
  expect([40, 1240, 59_600, 3_605_000, 90_000_000].map(duration)).toEqual([
    "40 ms",
    "1.2 s",
    "1 min",
    "1 h",
    "1 d 1 h",
  ]);
});

test("relative times point both ways", () => {
  const now = 1e12;
  expect([-5000, -300_000, 43_200_000].map((offset) => ago(now + offset, now))).toEqual([
    "just now",
    "5 min ago",
    "in 12 h",
  ]);
});

test("labels are pairs with distinct keys", () => {
  expect(parseLabels("a=b,\r\n c = ,")).toEqual({ a: "b", c: "" });
  expect(["a", "=b", "a=1,a=2"].map(parseLabels)).toEqual([undefined, undefined, undefined]);
});

test("names are DNS labels", () => {
  expect(nameError("web-1")).toBeUndefined();
  for (const name of ["Web", "-a", "a-", "a.b", "a".repeat(64)]) expect(nameError(name)).toBeDefined();
});

test("identifiers become words", () => {
  expect(["RERUN_ON_FAILURE", "CreateVm", "AttachNics"].map(words)).toEqual([
    "Rerun on failure",
    "Create VM",
    "Attach NICs",
  ]);
});

test("a sentence keeps the spelling of a leading name", () => {
  expect(["no host fits", "web-1 is gone", "Done."].map(sentence)).toEqual([
    "No host fits.",
    "web-1 is gone.",
    "Done.",
  ]);
});
