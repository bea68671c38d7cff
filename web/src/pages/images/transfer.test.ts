import { expect, test } from "vitest";

import { checksumOf, CHUNK_BYTES, sendFile, sourceOf } from "./transfer";

const content = Uint8Array.from({ length: 3 * CHUNK_BYTES + 5 }, (_, index) => index % 251);
const file = new Blob([content]);
const { signal } = new AbortController();
const ignore = () => {};

test("checksum equals that of the whole file", async () => {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", content));
  const hex = Array.from(digest, (byte) => byte.toString(16).padStart(2, "0")).join("");
  expect(await checksumOf(file, signal, ignore)).toBe(`sha256:${hex}`);
});

test("upload continues where the host says", async () => {
  let received = CHUNK_BYTES;
  const offsets: number[] = [];
  const send = (offset: number, data: Uint8Array) => {
    if (data.length === 0) return Promise.resolve(received);
    expect([offset, data[0]]).toEqual([received, content[offset]]);
    offsets.push(offset);
    // The second chunk arrives only in part, and its answer is lost.
    const breaks = offsets.length === 2;
    received += breaks ? 7 : data.length;
    return Promise.resolve(breaks ? undefined : received);
  };
  await sendFile(sourceOf(file), { send, stillWaits: () => Promise.resolve(true) }, signal, ignore);
  expect(offsets).toEqual([CHUNK_BYTES, 2 * CHUNK_BYTES, 2 * CHUNK_BYTES + 7]);
  expect(received).toBe(content.length);
});

test("upload ends with its import", async () => {
  let calls = 0;
  const send = () => Promise.resolve(void (calls += 1));
  await sendFile(sourceOf(file), { send, stillWaits: () => Promise.resolve(calls < 3) }, signal, ignore);
  expect(calls).toBe(3);
});
