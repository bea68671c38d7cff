import { create } from "@bufbuild/protobuf";
import { expect, test } from "vitest";

import { PageSize } from "@/gen/berth/v1/common_pb";
import { NodeRoomSchema, ThreadRoomSchema } from "@/gen/berth/v1/placement_pb";
import { VmSchema } from "@/gen/berth/v1/vm_pb";

import { barsOf, cachesOf, cpuList } from "./layout";

test("siblings share a core, but sockets do not", () => {
  const places = [{ socket: 0 }, { socket: 1 }, { socket: 0 }, { socket: 0, node: 1 }];
  const threads = places.map((place, thread) => create(ThreadRoomSchema, { thread, core: 0, ...place }));
  const cores = cachesOf(threads, 0).flatMap((cache) => cache.cores);
  expect(cores.map(([, siblings]) => siblings.map(({ thread }) => thread))).toEqual([[0, 2], [1]]);
});

test("pages of VMs that are not shown stay booked", () => {
  const page = PageSize.PAGE_SIZE_1G;
  const node = create(NodeRoomSchema, {
    node: 1,
    pages: [{ page, total: 8n, booked: 5n }, { page: PageSize.PAGE_SIZE_2M }],
  });
  const memory = [
    { node: 0, page, count: 4n },
    { node: 1, page, count: 2n },
  ];
  const vm = create(VmSchema, { meta: { project: "shop", name: "db" }, assignment: { memory } });
  expect(barsOf(node, [vm]).map((bar) => bar.parts)).toEqual([
    [
      { called: "shop/db", bytes: 2n << 30n },
      { called: "", bytes: 3n << 30n },
    ],
  ]);
});

test("neighbouring threads become ranges", () => {
  expect(cpuList([10, 0, 2, 1, 8, 11])).toBe("0-2, 8, 10-11");
});
