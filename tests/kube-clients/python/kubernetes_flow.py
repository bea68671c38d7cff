"""The official Python client: its generated models reject answers that lack a required field."""

from common import INSTANCES, NAMESPACE, VMS, connection, delete_vm, equal, is_gone, is_running, manifest, objects
from common import refused, wait_for
from kubernetes import client, dynamic, watch

core = client.CoreV1Api(connection)


def discovery():
    assert "berth" in client.VersionApi(connection).get_code().git_version
    equal(client.CoreApi(connection).get_api_versions().versions, ["v1"])
    assert "kubevirt.io" in [group.name for group in client.ApisApi(connection).get_api_versions().groups]
    assert "secrets" in [resource.name for resource in core.get_api_resources().resources]
    assert core.list_node().items
    assert client.StorageV1Api(connection).list_storage_class().items
    equal(core.read_namespace(NAMESPACE).status.phase, "Active")


def config_maps():
    def create(name, tier):
        metadata = client.V1ObjectMeta(name=name, labels={"tier": tier})
        return core.create_namespaced_config_map(NAMESPACE, client.V1ConfigMap(metadata=metadata, data={"a": "ä"}))

    def names(**options):
        listed = core.list_namespaced_config_map(NAMESPACE, **options)
        return [item.metadata.name for item in listed.items], listed.metadata

    start = names()[1].resource_version
    created = create("one", "web")
    create("two", "db")
    with refused(409, "AlreadyExists"):
        create("one", "web")
    equal(core.read_namespaced_config_map("one", NAMESPACE), created)
    equal(names(label_selector="tier in (db)")[0], ["two"])
    first, page = names(limit=1)
    equal((first, names(limit=1, _continue=page._continue)[0]), (["one"], ["two"]))

    equal(core.patch_namespaced_config_map("one", NAMESPACE, {"data": {"b": "2"}}).data, {"a": "ä", "b": "2"})
    equal(core.patch_namespaced_config_map("one", NAMESPACE, [{"op": "remove", "path": "/data/a"}]).data, {"b": "2"})
    with refused(409, "Conflict"):
        core.replace_namespaced_config_map("one", NAMESPACE, created)
    core.delete_namespaced_config_map("one", NAMESPACE)
    with refused(404, "NotFound"):
        core.read_namespaced_config_map("one", NAMESPACE)

    events = watch.Watch().stream(
        core.list_namespaced_config_map, NAMESPACE, label_selector="tier=web", resource_version=start
    )
    equal([next(events)["type"] for _ in range(4)], ["ADDED", "MODIFIED", "MODIFIED", "DELETED"])


def virtual_machine():
    created = objects.create_namespaced_custom_object(*VMS, manifest("web"))
    equal(created["spec"]["template"]["spec"]["volumes"], manifest("web")["spec"]["template"]["spec"]["volumes"])
    patched = objects.patch_namespaced_custom_object(*VMS, "web", {"spec": {"runStrategy": "Always"}})
    equal(patched["metadata"]["generation"], created["metadata"]["generation"] + 1)
    with refused(409, "Conflict"):
        objects.replace_namespaced_custom_object(*VMS, "web", created)
    instance = wait_for(INSTANCES, "web", is_running)
    equal(instance["metadata"]["ownerReferences"][0]["uid"], created["metadata"]["uid"])
    core.read_node(instance["status"]["nodeName"])
    core.list_namespaced_event(NAMESPACE)
    delete_vm("web")
    wait_for(INSTANCES, "web", is_gone)


def server_side_apply():
    vms = dynamic.DynamicClient(connection).resources.get(api_version="kubevirt.io/v1", kind="VirtualMachine")
    vm = manifest("applied")
    vms.server_side_apply(vm, field_manager="first")
    vm["metadata"]["labels"]["app"] = "db"
    with refused(409, "Conflict"):
        vms.server_side_apply(vm, field_manager="second")
    equal(vms.server_side_apply(vm, field_manager="second", force_conflicts=True).metadata.labels.app, "db")
    delete_vm("applied")


for step in (discovery, config_maps, virtual_machine, server_side_apply):
    print(step.__name__, flush=True)
    step()
