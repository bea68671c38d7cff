"""What the Python flows share: the settings from `run`, assertions, and access to VMs with the official client."""

import contextlib
import json
import os
import subprocess

from kubernetes import client, config, watch

KUBECONFIG = os.environ["KUBECONFIG"]
NAMESPACE = os.environ["NAMESPACE"]
VMS = ("kubevirt.io", "v1", NAMESPACE, "virtualmachines")
INSTANCES = ("kubevirt.io", "v1", NAMESPACE, "virtualmachineinstances")

connection = config.new_client_from_config(KUBECONFIG)
objects = client.CustomObjectsApi(connection)


def manifest(name):
    """A VM that is switched off."""
    with open(os.environ["VM_MANIFEST"], encoding="utf-8") as file:
        vm = json.load(file)
    vm["metadata"].update(name=name, namespace=NAMESPACE)
    return vm


def equal(found, expected):
    assert found == expected, f"found {found!r}, expected {expected!r}"


def run(*command):
    """Runs a program that must succeed, and returns its output."""
    result = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    assert result.returncode == 0, f"{command} ended with {result.returncode}:\n{result.stdout}"
    return result.stdout


@contextlib.contextmanager
def refused(code, reason):
    """The block must fail with this Status."""
    try:
        yield
    except client.ApiException as error:
        equal((error.status, json.loads(error.body)["reason"]), (code, reason))
    else:
        raise AssertionError(f"the request succeeded, expected {code} {reason}")


def wait_for(kind, name, condition):
    """Returns the object once it meets the condition. An object that does not exist is None."""
    selector = f"metadata.name={name}"
    listed = objects.list_namespaced_custom_object(*kind, field_selector=selector)
    found = next(iter(listed["items"]), None)
    version = listed["metadata"]["resourceVersion"]
    events = watch.Watch().stream(
        objects.list_namespaced_custom_object, *kind, field_selector=selector, resource_version=version
    )
    while not condition(found):
        event = next(events)
        found = None if event["type"] == "DELETED" else event["object"]
    return found


def is_gone(found):
    return found is None


def is_running(instance):
    return instance is not None and instance.get("status", {}).get("phase") == "Running"


def delete_vm(name):
    objects.delete_namespaced_custom_object(*VMS, name)
    wait_for(VMS, name, is_gone)
