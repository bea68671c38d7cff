"""OpenTofu manages a VM with kubernetes_manifest, which takes its types from the schemas of the server."""

import json
import os
import pathlib

from common import INSTANCES, KUBECONFIG, VMS, equal, is_running, manifest, objects, run

ROOT = os.environ["CONDA_ROOT"]
os.chdir(os.environ["TMPDIR"])
os.environ["TF_CLI_CONFIG_FILE"] = os.devnull


def tofu(command, *arguments):
    return run(f"{ROOT}/bin/tofu", command, "-no-color", "-input=false", *arguments)


def configure(vm):
    ready = {"condition": [{"type": "Ready", "status": "True"}]}
    configuration = {
        "terraform": {"required_providers": {"kubernetes": {"source": "registry.terraform.io/hashicorp/kubernetes"}}},
        "provider": {"kubernetes": {"config_path": KUBECONFIG}},
        "resource": {"kubernetes_manifest": {"web": {"manifest": vm, "wait": [ready]}}},
    }
    pathlib.Path("main.tf.json").write_text(json.dumps(configuration), encoding="utf-8")


def apply(summary):
    plan = tofu("plan", "-out=plan")
    assert summary in plan, plan
    tofu("apply", "plan")
    # It fails if there is anything to change.
    tofu("plan", "-detailed-exitcode")


vm = manifest("web")
vm["spec"]["runStrategy"] = "Always"
configure(vm)
tofu("init", f"-plugin-dir={ROOT}/plugins")
apply("1 to add, 0 to change, 0 to destroy")
assert is_running(objects.get_namespaced_custom_object(*INSTANCES, "web"))

vm["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 5
configure(vm)
apply("0 to add, 1 to change, 0 to destroy")
equal(objects.get_namespaced_custom_object(*VMS, "web")["spec"], vm["spec"])

tofu("destroy", "-auto-approve")
equal(objects.list_namespaced_custom_object(*VMS)["items"], [])
