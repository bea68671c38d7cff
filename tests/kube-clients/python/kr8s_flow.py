"""kr8s, which finds kinds through discovery and by their short names, as kubectl does."""

import kr8s
from common import KUBECONFIG, NAMESPACE, equal, manifest
from kr8s.objects import Secret, new_class

api = kr8s.api(kubeconfig=KUBECONFIG)
VirtualMachine = new_class("VirtualMachine", "kubevirt.io/v1", namespaced=True, asyncio=False)


def conflicts(request):
    try:
        request()
    except kr8s.ServerError as error:
        return error.response.status_code == 409
    return False


assert "berth" in api.version()["gitVersion"]
equal(api.namespace, NAMESPACE)

secret = Secret({"metadata": {"name": "login"}, "stringData": {"user": "root"}}, api=api)
secret.create()
equal(Secret.get("login", api=api).raw["data"], {"user": "cm9vdA=="})
secret.delete()
assert not secret.exists()

vm = VirtualMachine(manifest("web"), api=api)
vm.create()
first_version = vm.metadata.resourceVersion
assert conflicts(VirtualMachine(manifest("web"), api=api).create)
for kind in ("vm", "virtualmachines", "virtualmachines.kubevirt.io"):
    equal([found.name for found in api.get(kind, label_selector={"app": "web"})], ["web"])
equal(list(api.get("vm", label_selector={"app": "db"})), [])

events = api.watch("vm", namespace=NAMESPACE, since=first_version)
vm.label({"tier": "front"})
vm.patch([{"op": "replace", "path": "/spec/runStrategy", "value": "Always"}], type="json")
assert conflicts(lambda: vm.patch({"metadata": {"resourceVersion": first_version, "labels": {"tier": "back"}}}))
vm.wait("condition=Ready")
equal((vm.status.printableStatus, vm.labels["tier"]), ("Running", "front"))
equal([found.status.phase for found in api.get("vmi")], ["Running"])

vm.delete()
states = []
for kind, found in events:
    if kind == "DELETED":
        break
    states.append(found.status.printableStatus)
assert "Running" in states, states
assert not vm.exists()
