import { expect, test } from "vitest";

import { parsePorts, portsText } from "./ports";

test("ports are read as they are shown", () => {
  const ports = parsePorts(" 443,UDP/53  8000-8099") ?? [];
  expect(portsText(ports)).toBe("tcp/443, udp/53, tcp/8000-8099");
  expect(parsePorts(portsText(ports))).toEqual(ports);
});

// An empty list allows all ports, so a mistake must never become one.
test.each(["0", "65536", "90-80", "icmp/1", "http", "80;443"])("%s is refused", (text) => {
  expect(parsePorts(text)).toBeUndefined();
});
