import { expect, test } from "vitest";

import { isTemporary, mayChangeImage, usableIn } from "./owner";

const shared = { meta: { project: "default", labels: {} } };
const kept = { meta: { project: "shop", labels: { "berth.dev/private": "project" } } };
const disk = { meta: { project: "default", labels: { "berth.dev/private": "operator" } } };
const operatorIn = (own: string) => (right: string, project?: string) => right === "volume.delete" && project === own;

test("a project is offered its own images and those of the cluster", () => {
  expect(usableIn("shop", [shared, kept, disk])).toEqual([shared, kept]);
  expect([shared, kept, disk].map((image) => isTemporary(image))).toEqual([false, false, true]);
});

test("members of the default project cannot change the images of the cluster", () => {
  const allowed = [shared, kept, disk].map((image) => mayChangeImage(operatorIn("default"), "volume.delete", image));
  expect(allowed).toEqual([false, false, true]);
});
