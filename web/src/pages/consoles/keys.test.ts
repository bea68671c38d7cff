import { expect, test } from "vitest";

import { chordsFor, type Layout } from "./keys";

const ASCII = String.fromCharCode(...Array.from({ length: 95 }, (_, index) => 32 + index));

function positions(text: string, layout: Layout): string[] {
  return chordsFor(text, layout).chords.map((chord) => chord.map(({ code }) => code).join("+"));
}

test("the layout decides which keys are pressed", () => {
  expect(positions("zA@/", "us")).toEqual(["KeyZ", "ShiftLeft+KeyA", "ShiftLeft+Digit2", "Slash"]);
  expect(positions("zA@/", "uk")).toEqual(["KeyZ", "ShiftLeft+KeyA", "ShiftLeft+Quote", "Slash"]);
  expect(positions("z{@~|", "de")).toEqual([
    "KeyY",
    "AltRight+Digit7",
    "AltRight+KeyQ",
    "AltRight+BracketRight",
    "AltRight+IntlBackslash",
  ]);
  expect(positions("zA@1m", "fr")).toEqual([
    "KeyW",
    "ShiftLeft+KeyQ",
    "AltRight+Digit0",
    "ShiftLeft+Digit1",
    "Semicolon",
  ]);
});

test.each(["us", "uk", "de", "fr"] as const)("layout %s types all of ASCII", (layout) => {
  expect(chordsFor(ASCII, layout).missing).toEqual([]);
  expect(new Set(positions(ASCII, layout)).size).toBe(ASCII.length);
});

test("a dead key is followed by a space or its letter", () => {
  expect(positions("^É", "de")).toEqual(["Backquote", "Space", "Equal", "ShiftLeft+KeyE"]);
  expect(positions("~â", "fr")).toEqual(["AltRight+Digit2", "Space", "BracketLeft", "KeyQ"]);
});

test("each kind of line break presses Enter once", () => {
  expect(positions("\r\n\n\r", "us")).toEqual(["Enter", "Enter", "Enter"]);
});

test("characters without a key are named", () => {
  expect(chordsFor("aü😀ü", "us").missing).toEqual(["ü", "😀"]);
});
