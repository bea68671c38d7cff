import { expect, test } from "vitest";

import { compare, visibleRange, windowFor } from "./rows";

test("a window covers the rendered rows at any position", () => {
  for (let first = 0; first < 50_000; first += 37) {
    const [start, end] = visibleRange(first, 25, 50_000);
    const { offset, limit } = windowFor(start, end);
    expect(offset <= start && offset + limit >= end && limit <= 100, `row ${first}`).toBe(true);
  }
});

test("a list that shrinks below the view shows its end", () => {
  expect(visibleRange(40_000, 20, 100)).toEqual([72, 100]);
  expect(visibleRange(40_000, 20, 3)).toEqual([0, 3]);
});

test("names sort by their numbers", () => {
  expect(["web-10", "web-2"].toSorted(compare)).toEqual(["web-2", "web-10"]);
});
