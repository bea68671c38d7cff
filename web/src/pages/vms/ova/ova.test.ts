// What needs the XML parser of a browser is in `e2e/daily.test.ts`.
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { expect, test } from "vitest";

import { openArchive } from "./archive";
import { amount } from "./machine";
import { environmentOf } from "./properties";

const SUM = "ab".repeat(20);

function pack(files: Record<string, string>, format = "ustar"): File {
  const dir = mkdtempSync(join(tmpdir(), "berth-ova-"));
  for (const [name, text] of Object.entries(files)) writeFileSync(join(dir, name), text);
  const tar = execFileSync("tar", ["-cf-", `--format=${format}`, "-C", dir, "."]);
  rmSync(dir, { recursive: true });
  return new File([new Uint8Array(tar)], "a.ova");
}

test.each([
  ["ustar", 1],
  ["gnu", 120],
  ["pax", 120],
])("a disk and its checksum are found in %s", async (format, length) => {
  const name = `My ${"d".repeat(length)}.vmdk`;
  const archive = await openArchive([
    pack({ "a.ovf": "\uFEFF<a/>\0\0", "._a.ovf": "", "a.mf": `SHA1(${name})= ${SUM}\r\n`, [name]: "data" }, format),
  ]);
  const { content, checksum } = archive.find(encodeURI(name.toUpperCase()));
  expect([archive.descriptor, await content.text(), checksum]).toEqual(["<a/>", "data", `sha1:${SUM}`]);
  expect(() => archive.find("other.vmdk")).toThrow("missing");
});

test.each([
  ["no uncompressed OVA", () => new File(["text"], "a.ova")],
  ["in the middle", () => new File([pack({ "a.ovf": "x".repeat(2000) }).slice(0, 2000)], "a.ova")],
  ["no .ovf", () => pack({ "a.vmdk": "x" })],
  ["several .ovf", () => pack({ "a.ovf": "x", "b.ovf": "x" })],
  ["not have the checksum", () => pack({ "a.ovf": "x", "a.mf": `${SUM}  a.ovf` })],
  ["line 1", () => pack({ "a.ovf": "x", "a.mf": "SHA1(a.vmdk)= 12" })],
])("a bad archive is refused: %s", async (reason, file) => {
  await expect(openArchive([file()])).rejects.toThrow(reason);
});

test("units are products or words, and are not guessed", () => {
  for (const unit of ["byte * 2^20", "MegaBytes", "KB*1024"]) expect(amount("it", "3", unit)).toBe(3n << 20n);
  for (const unit of ["bit", "2^99"]) expect(() => amount("it", "3", unit)).toThrow();
});

test("a property stays text on one line", () => {
  expect(environmentOf([{ key: "k", value: '"<&\n' }])).toContain('oe:value="&quot;&lt;&amp;&#10;"/>');
});
