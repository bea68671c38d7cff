"""Helm installs, upgrades and uninstalls a chart with a VM, its instance type and a Service."""

import json
import os
import pathlib

from common import INSTANCES, NAMESPACE, VMS, client, connection, equal, is_gone, is_running, objects, run, wait_for

CHART = pathlib.Path(__file__).parent.parent / "chart"
core = client.CoreV1Api(connection)
for name in ("CACHE", "CONFIG", "DATA"):
    os.environ[f"HELM_{name}_HOME"] = os.environ["TMPDIR"]


def helm(*arguments):
    return run(os.environ["CONDA_ROOT"] + "/bin/helm", "--namespace", NAMESPACE, *arguments)


def runs_with(memory):
    return lambda instance: is_running(instance) and instance["spec"]["domain"]["memory"]["guest"] == memory


helm("install", "web", CHART, "--wait")
assert runs_with("128Mi")(objects.get_namespaced_custom_object(*INSTANCES, "web"))
address = core.read_namespaced_service("web", NAMESPACE).spec.cluster_ip
assert address

helm("upgrade", "web", CHART, "--set=memory=192,port=8080", "--wait")
service = core.read_namespaced_service("web", NAMESPACE).spec
equal((service.cluster_ip, [port.port for port in service.ports]), (address, [8080]))
# The VM gets its new size in its next run.
objects.delete_namespaced_custom_object(*INSTANCES, "web")
wait_for(INSTANCES, "web", runs_with("192Mi"))
equal([release["status"] for release in json.loads(helm("history", "web", "--output=json"))], ["superseded", "deployed"])

helm("uninstall", "web", "--wait")
wait_for(VMS, "web", is_gone)
equal(core.list_namespaced_service(NAMESPACE).items, [])
