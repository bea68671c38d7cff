// What the drawing of a host shows, from its capacity and its VMs.
import { PageSize } from "@/gen/berth/v1/common_pb";
import type { NodeRoom, ThreadRoom } from "@/gen/berth/v1/placement_pb";
import type { Vm } from "@/gen/berth/v1/vm_pb";

import { groupBy } from "../shared/groupBy";

const PAGE_BYTES: Partial<Record<PageSize, bigint>> = {
  [PageSize.PAGE_SIZE_4K]: 1n << 12n,
  [PageSize.PAGE_SIZE_2M]: 1n << 21n,
  [PageSize.PAGE_SIZE_1G]: 1n << 30n,
};

/** The threads of a node by last-level cache and core. Cores of different sockets may have the same number. */
export function cachesOf(threads: readonly ThreadRoom[], node: number) {
  const own = threads.filter((thread) => thread.node === node);
  return groupBy(own, (thread) => thread.cache).map(([cache, shared]) => ({
    cache,
    cores: groupBy(shared, ({ socket, core }) => `${socket}/${core}`),
  }));
}

export interface PageBar {
  page: PageSize;
  totalBytes: bigint;
  bookedBytes: bigint;
  /** `called` is empty for what belongs to VMs that are not shown, to migrations and to orphans. */
  parts: { called: string; bytes: bigint }[];
}

export function calledOf({ meta }: Vm): string {
  return `${meta?.project}/${meta?.name}`;
}

/** The memory of a node by page size, the largest pages first. */
export function barsOf(node: NodeRoom, vms: readonly Vm[]): PageBar[] {
  const bars = node.pages.map(({ page, total, booked }) => {
    const size = PAGE_BYTES[page] ?? 0n;
    const pagesOf = (vm: Vm) =>
      vm.assignment?.memory.filter((held) => held.node === node.node && held.page === page) ?? [];
    const parts = vms.map((vm) => ({
      called: calledOf(vm),
      bytes: pagesOf(vm).reduce((sum, held) => sum + held.count * size, 0n),
    }));
    parts.push({ called: "", bytes: parts.reduce((rest, part) => rest - part.bytes, booked * size) });
    return {
      page,
      totalBytes: total * size,
      bookedBytes: booked * size,
      parts: parts.filter((part) => part.bytes > 0),
    };
  });
  return bars.filter((bar) => bar.totalBytes > 0 || bar.bookedBytes > 0).toSorted((a, b) => b.page - a.page);
}

/** Writes 0, 1, 2, 8 as "0-2, 8". */
export function cpuList(numbers: readonly number[]): string {
  const sorted = numbers.toSorted((a, b) => a - b);
  const [firsts, lasts] = [
    sorted.filter((n, at) => sorted[at - 1] !== n - 1),
    sorted.filter((n, at) => sorted[at + 1] !== n + 1),
  ];
  return firsts.map((first, at) => (first === lasts[at] ? first : `${first}-${lasts[at]}`)).join(", ");
}
