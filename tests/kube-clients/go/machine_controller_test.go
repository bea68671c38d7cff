package flow

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"testing"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"
)

// The fields that Kubermatic's machine-controller sets for a worker with an instance type.
const worker = `
apiVersion: kubevirt.io/v1
kind: VirtualMachine
metadata:
  name: worker
  creationTimestamp: null
  labels: &labels {kubevirt.io/vm: worker, cluster.x-k8s.io/role: worker, kubermatic.k8c.io/project-id: "", md: pool}
spec:
  runStrategy: Once
  instancetype: {name: small, kind: VirtualMachineInstancetype}
  dataVolumeTemplates:
  - metadata: {name: worker, creationTimestamp: null}
    spec:
      source: {http: {url: "%s"}}
      storage: {storageClassName: local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  template:
    metadata:
      creationTimestamp: null
      labels: *labels
      annotations:
        kubevirt.io/allow-pod-bridge-network-live-migration: "true"
        ovn.kubernetes.io/allow_live_migration: "true"
    spec:
      affinity: {}
      dnsPolicy: ClusterFirst
      evictionStrategy: External
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector: {matchLabels: {md: pool}}
      networks: [{name: default, pod: {}}]
      domain:
        resources: {}
        devices:
          networkInterfaceMultiqueue: true
          interfaces: [{name: default, bridge: {}}]
          disks: [{name: datavolumedisk, disk: {bus: virtio}}, {name: cloudinitdisk, disk: {bus: virtio}}]
      volumes:
      - {name: datavolumedisk, dataVolume: {name: worker}}
      - {name: cloudinitdisk, cloudInitNoCloud: {secretRef: {name: userdata-worker}}}
status: {}
`

const instancetype = `
apiVersion: instancetype.kubevirt.io/v1beta1
kind: VirtualMachineInstancetype
metadata: {name: small}
spec: {cpu: {guest: 1}, memory: {guest: 256Mi}}
`

func parse(text string) *unstructured.Unstructured {
	parsed := &unstructured.Unstructured{}
	return must(parsed, parsed.UnmarshalJSON(must(yaml.YAMLToJSON([]byte(text)))))
}

// serveImage offers the guest's disk at this machine's address in the lab, and returns its URL.
func serveImage(t *testing.T) string {
	route := must(net.Dial("tcp", must(url.Parse(settings().Host)).Host))
	defer route.Close()
	listener := must(net.ListenTCP("tcp", &net.TCPAddr{IP: route.LocalAddr().(*net.TCPAddr).IP}))
	t.Cleanup(func() { listener.Close() })
	go http.Serve(listener, http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		http.ServeFile(response, request, os.Getenv("TINY_DISK"))
	}))
	return fmt.Sprintf("http://%s/disk.qcow2", listener.Addr())
}

// getUntil repeats a GET as the machine-controller does, but after each change instead of after a pause.
func getUntil(client dynamic.ResourceInterface, name string, isDone func(*unstructured.Unstructured) bool) {
	changes := must(client.Watch(ctx, meta.ListOptions{FieldSelector: "metadata.name=" + name}))
	defer changes.Stop()
	for {
		found, err := client.Get(ctx, name, meta.GetOptions{})
		if errors.IsNotFound(err) {
			found, err = nil, nil
		}
		if isDone(must(found, err)) {
			return
		}
		if _, isOpen := <-changes.ResultChan(); !isOpen {
			panic("the watch has ended")
		}
	}
}

func kind(group, version, plural string) dynamic.NamespaceableResourceInterface {
	resource := schema.GroupVersionResource{Group: group, Version: version, Resource: plural}
	return must(dynamic.NewForConfig(settings())).Resource(resource)
}

func isGone(found *unstructured.Unstructured) bool { return found == nil }

func TestMachineControllerCreatesAndDeletesWorker(t *testing.T) {
	typed := protobufClient(settings())
	vms := kind("kubevirt.io", "v1", "virtualmachines").Namespace(namespace)
	instances := kind("kubevirt.io", "v1", "virtualmachineinstances").Namespace(namespace)
	instancetypes := kind("instancetype.kubevirt.io", "v1beta1", "virtualmachineinstancetypes").Namespace(namespace)
	get := meta.GetOptions{}
	must(instancetypes.Create(ctx, parse(instancetype), meta.CreateOptions{}))

	// The webhook checks the credentials in this way.
	refused(instances.Get(ctx, "not-expected-to-exist", get))(t, errors.IsNotFound)
	_, _, err := typed.Discovery().ServerGroupsAndResources()
	check(t, err)
	must(instancetypes.Get(ctx, "small", get))
	refused(instancetypes.Get(ctx, "standard-2", get))(t, errors.IsNotFound)
	must(kind("instancetype.kubevirt.io", "v1beta1", "virtualmachineclusterinstancetypes").Get(ctx, "standard-2", get))
	profile := must(kind("cdi.kubevirt.io", "v1beta1", "storageprofiles").Get(ctx, "local", get))
	if sets, _, _ := unstructured.NestedSlice(profile.Object, "status", "claimPropertySets"); len(sets) == 0 {
		t.Errorf("the profile names no access modes: %v", profile)
	}
	must(typed.StorageV1().StorageClasses().Get(ctx, "local", get))
	refused(vms.Get(ctx, "worker", get))(t, errors.IsNotFound)

	// The VM comes before the Secret that it needs, because it owns that Secret.
	sent := parse(fmt.Sprintf(worker, serveImage(t)))
	vm := must(vms.Create(ctx, sent, meta.CreateOptions{}))
	template := func(vm *unstructured.Unstructured) any { return vm.Object["spec"].(map[string]any)["template"] }
	compare(t, "template", template(sent), template(vm))
	secret := &core.Secret{
		ObjectMeta: meta.ObjectMeta{
			Name:            "userdata-worker",
			OwnerReferences: []meta.OwnerReference{*meta.NewControllerRef(vm, vm.GroupVersionKind())},
		},
		Data: map[string][]byte{"userdata": []byte("#cloud-config\nhostname: worker\n")},
	}
	comesBack(t, secret, must(typed.CoreV1().Secrets(namespace).Create(ctx, secret, meta.CreateOptions{})))
	getUntil(instances, "worker", func(instance *unstructured.Unstructured) bool {
		must(vms.Get(ctx, "worker", get))
		if instance == nil {
			return false
		}
		phase, _, _ := unstructured.NestedString(instance.Object, "status", "phase")
		nics, _, _ := unstructured.NestedSlice(instance.Object, "status", "interfaces")
		t.Log(phase, nics)
		if phase == "Failed" || phase == "Succeeded" {
			t.Fatal("the machine-controller would delete this worker")
		}
		return phase == "Running" && len(nics) > 0 && nics[0].(map[string]any)["ipAddress"] != nil
	})

	getUntil(vms, "worker", func(found *unstructured.Unstructured) bool {
		if found != nil {
			if err := vms.Delete(ctx, "worker", meta.DeleteOptions{}); !errors.IsNotFound(err) {
				check(t, err)
			}
		}
		return found == nil
	})
	getUntil(instances, "worker", isGone)
	getUntil(kind("", "v1", "secrets").Namespace(namespace), secret.Name, isGone)
	getUntil(kind("cdi.kubevirt.io", "v1beta1", "datavolumes").Namespace(namespace), "worker", isGone)
	getUntil(kind("", "v1", "persistentvolumeclaims").Namespace(namespace), "worker", isGone)
}
