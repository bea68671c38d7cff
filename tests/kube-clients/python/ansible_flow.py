"""The inventory of Ansible's collection kubevirt.core."""

import json
import os
import pathlib
import sys

from common import INSTANCES, NAMESPACE, VMS, delete_vm, equal, is_running, manifest, objects, run, wait_for

web = manifest("web")
web["spec"]["runStrategy"] = "Always"
for vm in (web, manifest("db")):
    objects.create_namespaced_custom_object(*VMS, vm)
address = wait_for(INSTANCES, "web", is_running)["status"]["interfaces"][0]["ipAddress"]

source = pathlib.Path(os.environ["TMPDIR"], "inventory.kubevirt.yml")
source.write_text(json.dumps({"plugin": "kubevirt.core.kubevirt", "namespaces": [NAMESPACE]}), encoding="utf-8")
# Otherwise an inventory that fails is only empty.
os.environ.update(ANSIBLE_HOME=os.environ["TMPDIR"], ANSIBLE_INVENTORY_UNPARSED_FAILED="true")
program = pathlib.Path(sys.executable).with_name("ansible-inventory")
hosts = json.loads(run(program, "--inventory", source, "--list"))["_meta"]["hostvars"]
equal(sorted(hosts), [f"{NAMESPACE}-db", f"{NAMESPACE}-web"])
assert address in json.dumps(hosts[f"{NAMESPACE}-web"]["ansible_host"]), hosts

for name in ("db", "web"):
    delete_vm(name)
