import { expect, test } from "vitest";

import { isIntact } from "./backupFile";

const HEAD = "42525448010401000400000086b8107c68656164";
const PIECE = "42525448020401000500000042b09bf47374617465";
const END = "42525448ff04010007000000209357f30105fba5cf9c0a";

const check = (hex: string) => isIntact(new Blob([Buffer.from(hex, "hex")]));

test("only a whole backup is intact", async () => {
  const whole = HEAD + PIECE + END;
  expect(await check(whole)).toBe(true);
  const flipped = `${HEAD.slice(0, -2)}00${PIECE}${END}`;
  for (const damaged of ["", HEAD + PIECE, HEAD + END, PIECE + END, whole.slice(0, -2), `${whole}00`, flipped]) {
    expect(await check(damaged), damaged).toBe(false);
  }
});
