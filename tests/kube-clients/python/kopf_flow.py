"""An operator on kopf sees a VM being created, changed and deleted, and its finalizer holds the VM back."""

import asyncio
import logging
import queue
import threading

import kopf
from common import NAMESPACE, VMS, equal, is_gone, manifest, objects, refused, wait_for

FINALIZER = "example.com/operator"
HANDLED = "kopf.zalando.org/last-handled-configuration"
calls = queue.Queue()
may_delete, stop = threading.Event(), threading.Event()


@kopf.on.login()
def login(**arguments):
    return kopf.login_with_kubeconfig(**arguments)


@kopf.on.startup()
def configure(settings, **_):
    settings.persistence.finalizer = FINALIZER


@kopf.on.create("kubevirt.io", "v1", "virtualmachines")
def created(name, patch, **_):
    patch.metadata.annotations["example.com/seen"] = "yes"
    calls.put(("create", name))


@kopf.on.update("kubevirt.io", "v1", "virtualmachines", field="spec.template.spec.domain.resources.requests.memory")
def updated(old, new, **_):
    calls.put(("update", old, new))


@kopf.on.delete("kubevirt.io", "v1", "virtualmachines")
def deleted(name, **_):
    calls.put(("delete", name))
    may_delete.wait()


def handled(memory):
    return wait_for(VMS, "web", lambda vm: memory in vm["metadata"].get("annotations", {}).get(HANDLED, ""))


logging.basicConfig(level=logging.INFO)
operator = threading.Thread(target=lambda: asyncio.run(kopf.operator(namespaces=[NAMESPACE], stop_flag=stop)))
operator.start()
try:
    objects.create_namespaced_custom_object(*VMS, manifest("web"))
    equal(calls.get(timeout=120), ("create", "web"))
    metadata = handled("256Mi")["metadata"]
    equal(metadata["annotations"]["example.com/seen"], "yes")
    assert FINALIZER in metadata["finalizers"], metadata

    change = {"spec": {"template": {"spec": {"domain": {"resources": {"requests": {"memory": "384Mi"}}}}}}}
    objects.patch_namespaced_custom_object(*VMS, "web", change)
    equal(calls.get(timeout=120), ("update", "256Mi", "384Mi"))
    handled("384Mi")

    objects.delete_namespaced_custom_object(*VMS, "web")
    equal(calls.get(timeout=120), ("delete", "web"))
    metadata = objects.get_namespaced_custom_object(*VMS, "web")["metadata"]
    assert metadata["deletionTimestamp"] and FINALIZER in metadata["finalizers"], metadata
    may_delete.set()
    wait_for(VMS, "web", is_gone)
    with refused(404, "NotFound"):
        objects.get_namespaced_custom_object(*VMS, "web")
finally:
    may_delete.set()
    stop.set()
    operator.join()
assert calls.empty(), f"a handler ran twice: {calls.get()}"
