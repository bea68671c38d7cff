import { create } from "@bufbuild/protobuf";
import { expect, test } from "vitest";

import { GetRightsResponseSchema } from "@/gen/berth/v1/browse_pb";

import { rightsOf } from "./rights";

test("a right in a project holds only there", () => {
  const can = rightsOf(
    create(GetRightsResponseSchema, { everywhere: ["vm.read"], projects: [{ project: "shop", rights: ["vm.power"] }] }),
  );
  expect([can("vm.power", "shop"), can("vm.power"), can("vm.read", "lab"), can("vm.read", "")]).toEqual([
    true,
    true,
    true,
    true,
  ]);
  expect([can("vm.power", "lab"), can("vm.power", ""), can("vm.delete")]).toEqual([false, false, false]);
});
