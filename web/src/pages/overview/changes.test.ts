import { expect, test } from "vitest";

import { ObjectKind } from "@/gen/berth/v1/history_pb";

import { requestedChanges } from "./changes";

const { JOB, NETWORK, TOKEN, VM, VOLUME } = ObjectKind;

test("a request is shown once, with its main object", () => {
  const records = [
    ...[JOB, VOLUME, VM, NETWORK].map((kind) => ({ requestId: "a", command: "CreateVm", kind })),
    ...[JOB, VOLUME].map((kind) => ({ requestId: "b", command: "RestoreSnapshot", kind })),
    { requestId: "c", command: "OpenSession", kind: TOKEN },
    { requestId: "", command: "ReportHost", kind: VM },
  ];
  expect(requestedChanges(records).map(({ kind }) => kind)).toEqual([VM, VOLUME]);
});
