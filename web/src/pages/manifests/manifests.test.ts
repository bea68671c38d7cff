import { readFileSync } from "node:fs";

import { expect, test } from "vitest";

import { ALL_KINDS, PROJECT_KINDS } from "./kinds";
import { readMessages } from "./messages";
import { MAX_TEXT_BYTES, readText } from "./text";

const read = (data: BlobPart) => readText(new File([data], "a.yaml"));

test.each(["", "\ufeff"])("files are read in UTF-8 and UTF-16, with the mark %j", async (mark) => {
  const text = `${mark}a: é😀\r\nb: 1\r\n`;
  for (const data of [text, Buffer.from(text, "utf16le"), Buffer.from(text, "utf16le").swap16()]) {
    expect(await read(data)).toBe("a: é😀\nb: 1\n");
  }
});

test("other files are refused with the cause", async () => {
  await expect(read(Buffer.from("a: é\n", "latin1"))).rejects.toThrow("not text in UTF-8");
  await expect(read(Uint32Array.of(0xfeff, 97))).rejects.toThrow("not text in UTF-8");
  await expect(read("\ufeff")).rejects.toThrow("empty");
  await expect(read("é".repeat(MAX_TEXT_BYTES / 2 + 1))).rejects.toThrow("2 MiB");
  expect(await read(Buffer.from("a".repeat(MAX_TEXT_BYTES), "utf16le"))).toHaveLength(MAX_TEXT_BYTES);
});

test("messages give no advice about flags", () => {
  const printed = `error[BE-2015]: VM a runs
  this is about VirtualMachine shop/a
hint: add --restart, or stop the VM
error: no such type
hint: known is small; see 'berth instancetype list --project shop'
warning: a manifest may have 4 MiB; export parts with --project and --kind, or split it at '---'
2 failed
`;
  expect(readMessages(printed)).toEqual([
    {
      tone: "bad",
      code: "BE-2015",
      text: "VM a runs",
      details: ["this is about VirtualMachine shop/a", "tick “Restart VMs if a change needs it”, or stop the VM"],
    },
    { tone: "bad", text: "no such type", details: ["known is small"] },
    { tone: "info", text: "2 failed", details: [] },
  ]);
});

test("the kinds are those of the command line", () => {
  const source = readFileSync(new URL("../../../../cli/src/manifest/mod.rs", import.meta.url), "utf8");
  const kindsIn = (part: RegExp) =>
    part
      .exec(source)?.[0]
      .match(/(?<=Self::)\w+/g)
      ?.toSorted();
  expect(PROJECT_KINDS).toEqual(kindsIn(/fn can_be_in_project.*?=> true/s));
  expect(ALL_KINDS).toEqual(kindsIn(/fn can_be_in_project.*?=> false/s));
});
