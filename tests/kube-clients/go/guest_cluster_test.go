package flow

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os/exec"
	"reflect"
	"strings"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	rbac "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"
)

// A machine as the Cluster API provider creates it, with its name and its role.
const machine = `
apiVersion: kubevirt.io/v1
kind: VirtualMachine
metadata:
  name: %[1]s
  labels: &labels {kubevirt.io/vm: %[1]s, name: %[1]s, cluster.x-k8s.io/role: %[2]s, cluster.x-k8s.io/cluster-name: demo}
spec:
  runStrategy: Always
  instancetype: {name: small, kind: VirtualMachineInstancetype}
  preference: {name: sockets, kind: VirtualMachinePreference}
  dataVolumeTemplates:
  - metadata: {name: %[1]s-boot}
    spec:
      source: {registry: {url: "docker://berth.dev/images/tiny"}}
      storage: {resources: {requests: {storage: 1Gi}}}
  template:
    metadata: {labels: *labels}
    spec:
      evictionStrategy: External
      terminationGracePeriodSeconds: 5
      domain:
        devices:
          disks: [{name: boot, disk: {bus: virtio}}, {name: cloudinitvolume, disk: {bus: virtio}}]
      volumes:
      - {name: boot, dataVolume: {name: %[1]s-boot}}
      - {name: cloudinitvolume, cloudInitConfigDrive: {secretRef: {name: %[1]s-userdata}}}
`

const preference = `
apiVersion: instancetype.kubevirt.io/v1beta1
kind: VirtualMachinePreference
metadata: {name: sockets}
spec: {cpu: {preferredCPUTopology: sockets}}
`

// The guest serves its name, and at /cgi-bin/get?ADDRESS what it gets from that address.
const userData = `#!/bin/sh
mkdir -p /w/cgi-bin && cd /w
echo -n %s > index.html
cat > cgi-bin/get <<'END'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
timeout 4 wget -qO- "http://$QUERY_STRING/" || echo -n nothing
END
chmod +x cgi-bin/get
httpd -p 6443 -h /w
`

type guestCluster struct {
	*testing.T
	*kubernetes.Clientset
	namespace      string
	vms, instances dynamic.ResourceInterface
}

// ensure writes an object as Kubermatic's reconcilers do. They would write it for ever if it came back changed.
func ensure[T object](t *testing.T, client typedClient[T], wanted T) {
	t.Helper()
	found, err := client.Get(ctx, wanted.GetName(), meta.GetOptions{})
	if errors.IsNotFound(err) {
		must(client.Create(ctx, wanted, meta.CreateOptions{}))
	} else {
		wanted.SetResourceVersion(must(found, err).GetResourceVersion())
		must(client.Update(ctx, wanted, meta.UpdateOptions{}))
		wanted.SetResourceVersion("")
	}
	found = must(client.Get(ctx, wanted.GetName(), meta.GetOptions{}))
	comesBack(t, wanted, found)
	if isolation, isPolicy := any(found).(*networking.NetworkPolicy); isPolicy {
		compare(t, "unchanged", true, reflect.DeepEqual(isolation.Spec, any(wanted).(*networking.NetworkPolicy).Spec))
	}
}

// clusterIsolation is Kubermatic's policy. The last rule is for the API of the guest cluster.
func clusterIsolation(api networking.NetworkPolicyEgressRule) *networking.NetworkPolicy {
	private := []string{"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"}
	dns := networking.NetworkPolicyEgressRule{To: block("192.0.2.53/32")}
	for _, protocol := range []core.Protocol{core.ProtocolTCP, core.ProtocolUDP} {
		dns.Ports = append(dns.Ports, networking.NetworkPolicyPort{Protocol: &protocol, Port: ptr.To(intstr.FromInt32(53))})
	}
	return &networking.NetworkPolicy{
		ObjectMeta: meta.ObjectMeta{Name: "cluster-isolation"},
		Spec: networking.NetworkPolicySpec{
			PolicyTypes: []networking.PolicyType{networking.PolicyTypeEgress},
			Egress: []networking.NetworkPolicyEgressRule{
				{To: []networking.NetworkPolicyPeer{{PodSelector: &meta.LabelSelector{}}}},
				{To: block("0.0.0.0/0", private...)},
				dns,
				api,
			},
		},
	}
}

func block(cidr string, except ...string) []networking.NetworkPolicyPeer {
	return []networking.NetworkPolicyPeer{{IPBlock: &networking.IPBlock{CIDR: cidr, Except: except}}}
}

func text(object *unstructured.Unstructured, path ...string) string {
	if object == nil {
		return ""
	}
	value, _, _ := unstructured.NestedString(object.Object, path...)
	return value
}

// prepareNamespace makes the calls of Kubermatic for a new cluster.
func (c guestCluster) prepareNamespace() {
	named := func(name string) meta.ObjectMeta { return meta.ObjectMeta{Name: name} }
	ensure(c.T, c.CoreV1().Namespaces(), &core.Namespace{ObjectMeta: named(c.namespace)})
	ensure(c.T, c.RbacV1().Roles(c.namespace), &rbac.Role{ObjectMeta: named("csi"), Rules: []rbac.PolicyRule{
		{APIGroups: []string{"kubevirt.io"}, Resources: []string{"virtualmachineinstances"}, Verbs: []string{"list"}},
	}})
	bound := binding("csi")
	bound.Subjects[0].Namespace = c.namespace
	ensure(c.T, c.RbacV1().RoleBindings(c.namespace), bound)
	ensure(c.T, c.CoreV1().ServiceAccounts(c.namespace), &core.ServiceAccount{ObjectMeta: named("csi")})
	secret := &core.Secret{ObjectMeta: named("csi"), Type: core.SecretTypeServiceAccountToken}
	secret.Annotations = map[string]string{core.ServiceAccountNameKey: "csi"}
	ensure(c.T, c.CoreV1().Secrets(c.namespace), secret)
	driver := rest.AnonymousClientConfig(settings())
	driver.BearerToken = string(must(c.CoreV1().Secrets(c.namespace).Get(ctx, "csi", meta.GetOptions{})).Data["token"])
	path := "/apis/kubevirt.io/v1/namespaces/" + c.namespace + "/virtualmachineinstances"
	must(protobufClient(driver).RESTClient().Get().AbsPath(path).DoRaw(ctx))

	for _, manifest := range []string{instancetype, preference} {
		sent := parse(manifest)
		client := kind("instancetype.kubevirt.io", "v1beta1", strings.ToLower(sent.GetKind())+"s").Namespace(c.namespace)
		refused(client.Get(ctx, sent.GetName(), meta.GetOptions{}))(c.T, errors.IsNotFound)
		must(client.Create(ctx, sent, meta.CreateOptions{}))
		found := must(client.Get(ctx, sent.GetName(), meta.GetOptions{}))
		compare(c.T, "unchanged", true, reflect.DeepEqual(sent.Object["spec"], found.Object["spec"]))
	}
	// While the address of the API is unknown, its rule allows everything.
	c.isolate(networking.NetworkPolicyEgressRule{})
	importer := clusterIsolation(networking.NetworkPolicyEgressRule{})
	importer.Name, importer.Spec.Egress = "allow-kubevirt-importer", []networking.NetworkPolicyEgressRule{{}}
	importer.Spec.PodSelector.MatchLabels = map[string]string{"cdi.kubevirt.io": "importer"}
	ensure(c.T, c.NetworkingV1().NetworkPolicies(c.namespace), importer)
}

func (c guestCluster) isolate(api networking.NetworkPolicyEgressRule) {
	ensure(c.T, c.NetworkingV1().NetworkPolicies(c.namespace), clusterIsolation(api))
}

// addService returns the address of a new Service for the machines of a role, as the provider reads it.
func (c guestCluster) addService(name, role string, serviceType core.ServiceType) string {
	services := c.CoreV1().Services(c.namespace)
	refused(services.Get(ctx, name, meta.GetOptions{}))(c.T, errors.IsNotFound)
	created := must(services.Create(ctx, &core.Service{ObjectMeta: meta.ObjectMeta{Name: name}, Spec: core.ServiceSpec{
		Type:     serviceType,
		Ports:    []core.ServicePort{{Protocol: core.ProtocolTCP, Port: 6443, TargetPort: intstr.FromInt32(6443)}},
		Selector: map[string]string{"cluster.x-k8s.io/role": role, "cluster.x-k8s.io/cluster-name": "demo"},
	}}, meta.CreateOptions{}))
	if serviceType != core.ServiceTypeLoadBalancer {
		return created.Spec.ClusterIP
	}
	getUntil(kind("", "v1", "services").Namespace(c.namespace), name, func(*unstructured.Unstructured) bool {
		created = must(services.Get(ctx, name, meta.GetOptions{}))
		return len(created.Status.LoadBalancer.Ingress) > 0
	})
	return created.Status.LoadBalancer.Ingress[0].IP
}

// addMachine makes the calls of the Cluster API provider, and returns the address of the VM.
func (c guestCluster) addMachine(name, role string) (address string) {
	ensure(c.T, c.CoreV1().Secrets(c.namespace), &core.Secret{
		ObjectMeta: meta.ObjectMeta{Name: name + "-userdata"},
		Type:       "cluster.x-k8s.io/secret",
		Data:       map[string][]byte{"userdata": fmt.Appendf(nil, userData, name)},
	})
	dataVolumes := kind("cdi.kubevirt.io", "v1beta1", "datavolumes").Namespace(c.namespace)
	refused(c.instances.Get(ctx, name, meta.GetOptions{}))(c.T, errors.IsNotFound)
	refused(c.vms.Get(ctx, name, meta.GetOptions{}))(c.T, errors.IsNotFound)
	must(c.vms.Create(ctx, parse(fmt.Sprintf(machine, name, role)), meta.CreateOptions{}))
	must(dataVolumes.Get(ctx, name+"-boot", meta.GetOptions{}))
	getUntil(c.instances, name, func(instance *unstructured.Unstructured) bool {
		if text(instance, "status", "phase") != "Running" {
			return false
		}
		// The provider waits for the first, and Kubermatic's eviction controller crashes without the second.
		conditions, _, _ := unstructured.NestedSlice(instance.Object, "status", "conditions")
		compare(c.T, "LiveMigratable", true, strings.Contains(fmt.Sprint(conditions), "type:LiveMigratable"))
		compare(c.T, "evictionStrategy", "External", text(instance, "spec", "evictionStrategy"))
		nics, _, _ := unstructured.NestedSlice(instance.Object, "status", "interfaces")
		for _, nic := range nics {
			address, _ = nic.(map[string]any)["ipAddress"].(string)
		}
		return address != ""
	})
	return address
}

// expect asks until it gets the answer. No event tells when a guest serves or hosts have a policy, and a connection that
// is dropped takes its time.
func (c guestCluster) expect(answer, address, path string) {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	var got string
	for start := time.Now(); got != answer; {
		if time.Since(start) > 3*time.Minute {
			c.Fatalf("%s%s answers %q instead of %q", address, path, got, answer)
		}
		if response, err := client.Get("http://" + address + ":6443" + path); err == nil {
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			got = string(body)
		}
	}
	c.Log(address+path, "answers", answer)
}

// evict drains the host of a machine, and reacts as the provider does.
func (c guestCluster) evict(name string) {
	pod := must(c.CoreV1().Pods(c.namespace).List(ctx, meta.ListOptions{LabelSelector: "kubevirt.io/vm=" + name})).Items[0]
	cordon := func(isCordoned bool) {
		patch := fmt.Appendf(nil, `{"spec": {"unschedulable": %t}}`, isCordoned)
		must(c.CoreV1().Nodes().Patch(ctx, pod.Spec.NodeName, types.StrategicMergePatchType, patch, meta.PatchOptions{}))
	}
	// Kubermatic's eviction controller starts with a streaming list.
	changes := must(c.instances.Watch(ctx, meta.ListOptions{
		SendInitialEvents: ptr.To(true), ResourceVersionMatch: meta.ResourceVersionMatchNotOlderThan, AllowWatchBookmarks: true,
	}))
	defer changes.Stop()
	cordon(true)
	defer cordon(false)
	eviction := &policy.Eviction{ObjectMeta: meta.ObjectMeta{Name: pod.Name, Namespace: c.namespace}}
	refused(nil, c.PolicyV1().Evictions(c.namespace).Evict(ctx, eviction))(c.T, errors.IsTooManyRequests)
	for {
		instance := (<-changes.ResultChan()).Object.(*unstructured.Unstructured)
		if node := text(instance, "status", "evacuationNodeName"); node != "" {
			compare(c.T, "evacuation", name+" "+pod.Spec.NodeName, instance.GetName()+" "+node)
			break
		}
	}
	check(c.T, c.instances.Delete(ctx, name, meta.DeleteOptions{PropagationPolicy: ptr.To(meta.DeletePropagationForeground)}))
	check(c.T, c.vms.Delete(ctx, name, meta.DeleteOptions{}))
	getUntil(kind("", "v1", "pods").Namespace(c.namespace), pod.Name, isGone)
	getUntil(c.vms, name, isGone)
}

func TestGuestClusterIsCreatedIsolatedAndEvicted(t *testing.T) {
	own := namespace + "-demo"
	kubevirt := func(plural string) dynamic.ResourceInterface { return kind("kubevirt.io", "v1", plural).Namespace(own) }
	c := guestCluster{t, protobufClient(settings()), own, kubevirt("virtualmachines"), kubevirt("virtualmachineinstances")}
	c.prepareNamespace()

	// No machine of a lab has these addresses of its subnet.
	controller := must(url.Parse(settings().Host)).Hostname()
	subnet := controller[:strings.LastIndex(controller, ".")]
	must(exec.Command("berth", "address", "pool", "create", own, "--range", subnet+".225-"+subnet+".229", "--for-project", own).Output())
	api := c.addService("demo-lb", "control-plane", core.ServiceTypeLoadBalancer)
	inner := c.addService("demo-inner", "control-plane", core.ServiceTypeClusterIP)
	workers := c.addService("workers", "worker", core.ServiceTypeLoadBalancer)
	controlPlane := c.addMachine("control", "control-plane")
	c.addMachine("worker", "worker")
	c.expect("control", api, "/")
	c.expect("worker", workers, "/")
	get := func(address string) string { return "/cgi-bin/get?" + address + ":6443" }
	c.expect("control", workers, get(api))
	c.expect("control", workers, get(inner))
	c.expect("control", api, get(api))

	c.isolate(networking.NetworkPolicyEgressRule{To: block(api + "/32")})
	c.expect("nothing", api, get(workers))
	for _, allowed := range []string{api, inner, controlPlane} {
		c.expect("control", workers, get(allowed))
	}

	c.evict("worker")
	check(t, c.CoreV1().Services(own).Delete(ctx, "demo-lb", meta.DeleteOptions{}))
	check(t, c.CoreV1().Namespaces().Delete(ctx, own, meta.DeleteOptions{}))
	getUntil(kind("", "v1", "namespaces"), own, isGone)
	// This fails while an address is in use.
	must(exec.Command("berth", "address", "pool", "delete", own).Output())
}
