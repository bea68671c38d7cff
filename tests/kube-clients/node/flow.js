// The official JavaScript client: typed calls, calls that use discovery, and an informer.

import assert from "node:assert/strict";
import { EventEmitter, on } from "node:events";
import { readFileSync } from "node:fs";
import * as k8s from "@kubernetes/client-node";

const namespace = process.env.NAMESPACE;
const config = new k8s.KubeConfig();
config.loadFromFile(process.env.KUBECONFIG);

const core = config.makeApiClient(k8s.CoreV1Api);
const secret = { namespace, name: "login" };
const body = { metadata: { name: "login" }, stringData: { user: "root" } };
const stored = await core.createNamespacedSecret({ namespace, body });
assert.deepEqual((await core.readNamespacedSecret(secret)).data, { user: "cm9vdA==" });
await core.patchNamespacedSecret({ ...secret, body: [{ op: "add", path: "/data/empty", value: "" }] });
assert.deepEqual((await core.listNamespacedSecret({ namespace })).items[0].data, { empty: "", user: "cm9vdA==" });
await assert.rejects(core.replaceNamespacedSecret({ ...secret, body: stored }), { code: 409 });
await core.deleteNamespacedSecret(secret);
await assert.rejects(core.readNamespacedSecret(secret), { code: 404 });

const objects = k8s.KubernetesObjectApi.makeApiClient(config);
const list = () => objects.list("kubevirt.io/v1", "VirtualMachine", namespace);
const informer = k8s.makeInformer(config, `/apis/kubevirt.io/v1/namespaces/${namespace}/virtualmachines`, list);
const emitter = new EventEmitter();
const events = on(emitter, "event");
for (const verb of ["add", "update", "delete"]) {
  informer.on(verb, (vm) => emitter.emit("event", verb, vm));
}
informer.on("error", (error) => emitter.emit("error", error));
await informer.start();

async function seen(wanted, condition = () => true) {
  for (;;) {
    const [verb, vm] = (await events.next()).value;
    if (verb === wanted && condition(vm)) return vm;
  }
}

const manifest = JSON.parse(readFileSync(process.env.VM_MANIFEST, "utf8"));
manifest.metadata.namespace = namespace;
const created = await objects.create(manifest);
assert.equal((await seen("add")).metadata.uid, created.metadata.uid);
await assert.rejects(objects.create(manifest), { code: 409 });
assert.equal((await list()).items.length, 1);

const patch = (change, strategy) =>
  objects.patch({ ...manifest, ...change }, undefined, undefined, "flow", undefined, strategy);
await patch({ spec: { runStrategy: "Always" } }, k8s.PatchStrategy.MergePatch);
await assert.rejects(objects.replace(created), { code: 409 });
await seen("update", (vm) => vm.status?.ready);
assert.equal((await objects.read(manifest)).status.printableStatus, "Running");

await objects.delete(manifest);
await seen("delete");
await assert.rejects(objects.read(manifest), { code: 404 });
// Stopping aborts the request, which the informer reports as an error.
emitter.on("error", () => {});
await informer.stop();
