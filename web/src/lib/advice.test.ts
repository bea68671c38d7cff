import { readdirSync, readFileSync } from "node:fs";

import { expect, test } from "vitest";

import { remedy, withoutFlags } from "./advice";

test.each([
  [
    "BE-2015",
    "add --restart, or stop the VM, change it and start it again; its disk is kept",
    "stop the VM, change it and start it again; its disk is kept",
  ],
  [
    "BE-2001",
    "attach it as it is with --keep-volumes, or delete it; with --name, the VM gets a copy",
    "keep the existing volume, or delete it; under another name, the VM gets a copy",
  ],
  ["BE-2001", "choose another name with --name", "choose another name"],
  ["BE-1012", "'berth host update --help' lists what can be changed", undefined],
  ["BE-4011", "log in again", "log in again"],
])("%s: %s", (code, hint, worded) => {
  expect(remedy(code, hint)).toBe(worded);
});

test("names and the flags of other programs stay", () => {
  const message = "volume a--b is not created; 'lvcreate --thin' failed";
  expect(withoutFlags(message)).toBe(message);
});

test("no text of the controller keeps a flag or a release", () => {
  const root = new URL("../../../controller/", import.meta.url);
  const unwanted = /[ '(]--[a-z]|release \d/;
  const texts = readdirSync(root, { recursive: true, encoding: "utf8" })
    .filter((file) => /^(core|state)\/src\/.*\.rs$/.test(file) && !file.includes("test"))
    .map((file) => readFileSync(new URL(file, root), "utf8").replace(/^\s*\/\/.*|\\\n\s*|mod tests \{[^]*/gm, ""))
    .flatMap((source) => [
      ...source.matchAll(/(hint\(\s*(?:format!\(\s*)?|let create = format!\()?"((?:[^"\\\n]|\\.)*)"/g),
    ])
    .map(([, hint, text = ""]) => ({ isHint: !!hint, text: text.replace("{earlier}", "BE-2010") }))
    .filter(({ text }) => unwanted.test(text));
  expect(texts.length).toBeGreaterThan(20);
  const shown = texts.map(({ isHint, text }) => (isHint ? (remedy(undefined, text) ?? "") : withoutFlags(text)));
  expect(shown.filter((text) => unwanted.test(text))).toEqual([]);
});
