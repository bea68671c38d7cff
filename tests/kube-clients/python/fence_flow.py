"""Debian's fence_kubevirt, with which Pacemaker switches off a node. It runs on Debian's Python and C library."""

import os
import subprocess

from common import INSTANCES, KUBECONFIG, NAMESPACE, VMS, delete_vm, equal, is_running, manifest, objects, refused

USR = os.environ["DEBIAN_ROOT"] + "/usr"
LIBRARIES = f"{USR}/lib/x86_64-linux-gnu"


def fence(action, plug="web"):
    """Exit code and output of the agent."""
    python = [f"{LIBRARIES}/ld-linux-x86-64.so.2", "--library-path", LIBRARIES, f"{USR}/bin/python3"]
    options = [f"--kubeconfig={KUBECONFIG}", f"--namespace={NAMESPACE}", f"--plug={plug}", f"--action={action}"]
    paths = {"PYTHONHOME": USR, "PYTHONPATH": f"{USR}/share/fence:{USR}/lib/python3/dist-packages"}
    command = [*python, f"{USR}/sbin/fence_kubevirt", *options, "--power-timeout=120"]
    result = subprocess.run(command, env=os.environ | paths, stdout=subprocess.PIPE, text=True, check=False)
    print(action, plug, result.returncode, result.stdout.strip(), flush=True)
    return result.returncode, result.stdout.strip()


def running_instance():
    instance = objects.get_namespaced_custom_object(*INSTANCES, "web")
    assert is_running(instance), instance
    return instance["metadata"]["uid"]


for name in ("db", "web"):
    objects.create_namespaced_custom_object(*VMS, manifest(name))
equal(fence("monitor"), (0, ""))
equal(fence("list"), (0, "db,\nweb,"))
equal(fence("status"), (2, "Status: OFF"))
# A misspelt node must not count as switched off.
equal(fence("off", "missing")[0], 1)

equal(fence("on"), (0, "Success: Powered ON"))
first = running_instance()
equal(fence("status"), (0, "Status: ON"))
equal(fence("reboot"), (0, "Success: Rebooted"))
assert running_instance() != first

equal(fence("off"), (0, "Success: Powered OFF"))
with refused(404, "NotFound"):
    objects.get_namespaced_custom_object(*INSTANCES, "web")
equal(fence("off"), (0, "Success: Already OFF"))
for name in ("db", "web"):
    delete_vm(name)
