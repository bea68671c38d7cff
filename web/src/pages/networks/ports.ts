import type { PortRange } from "@/gen/berth/v1/network_object_pb";

type Ports = Pick<PortRange, "protocol" | "first" | "last">;

/** Reads "443, udp/53, 8000-8099". */
export function parsePorts(text: string): Ports[] | undefined {
  const ranges: Ports[] = [];
  for (const word of text
    .toLowerCase()
    .split(/[\s,]+/)
    .filter(Boolean)) {
    const match = /^(?:(tcp|udp|sctp)\/)?(\d{1,5})(?:-(\d{1,5}))?$/.exec(word);
    const [first, last] = [Number(match?.[2]), Number(match?.[3] ?? match?.[2])];
    if (!match || first < 1 || last < first || last > 65_535) return undefined;
    ranges.push({ protocol: match[1] ?? "tcp", first, last });
  }
  return ranges;
}

export function portsText(ranges: readonly Ports[]): string {
  return ranges
    .map(({ protocol, first, last }) => `${protocol || "tcp"}/${first}${last > first ? `-${last}` : ""}`)
    .join(", ");
}
