package flow

import (
	"context"
	"reflect"
	"testing"
	"time"

	authentication "k8s.io/api/authentication/v1"
	authorization "k8s.io/api/authorization/v1"
	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	networking "k8s.io/api/networking/v1"
	rbac "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"
)

type object interface {
	runtime.Object
	meta.Object
}

type typedClient[T object] interface {
	Create(context.Context, T, meta.CreateOptions) (T, error)
	Get(context.Context, string, meta.GetOptions) (T, error)
	Update(context.Context, T, meta.UpdateOptions) (T, error)
	Patch(context.Context, string, types.PatchType, []byte, meta.PatchOptions, ...string) (T, error)
	Delete(context.Context, string, meta.DeleteOptions) error
}

func metadata(name string) meta.ObjectMeta {
	return meta.ObjectMeta{
		Name:        name,
		Labels:      map[string]string{"app": "web", "example.com/empty": ""},
		Annotations: map[string]string{"note": "größer\n\"two\" lines"},
	}
}

// compare reports each value of sent that differs in found. The server may add keys to maps.
func compare(t *testing.T, path string, sent, found any) {
	t.Helper()
	if fields, isMap := sent.(map[string]any); isMap {
		others, _ := found.(map[string]any)
		for key, value := range fields {
			compare(t, path+"."+key, value, others[key])
		}
	} else if sent != nil && !reflect.DeepEqual(sent, found) {
		t.Errorf("%s: sent %#v, found %#v", path, sent, found)
	}
}

func comesBack(t *testing.T, sent, found any) {
	t.Helper()
	converter := runtime.DefaultUnstructuredConverter
	compare(t, "", must(converter.ToUnstructured(sent)), must(converter.ToUnstructured(found)))
}

// lifeOf creates, reads, patches, replaces and deletes an object.
func lifeOf[T object](t *testing.T, client typedClient[T], sent T) {
	name := sent.GetName()
	created := must(client.Create(ctx, sent, meta.CreateOptions{FieldValidation: "Strict"}))
	comesBack(t, sent, created)
	comesBack(t, sent, must(client.Get(ctx, name, meta.GetOptions{})))
	refused(client.Create(ctx, sent, meta.CreateOptions{}))(t, errors.IsAlreadyExists)

	patch := []byte(`{"metadata": {"labels": {"tier": "front"}}}`)
	patched := must(client.Patch(ctx, name, types.StrategicMergePatchType, patch, meta.PatchOptions{}))
	refused(client.Update(ctx, created, meta.UpdateOptions{}))(t, errors.IsConflict)
	// With status and managed fields, as controllers send it. The status of a claim may change meanwhile.
	patched.SetResourceVersion("")
	patched.GetLabels()["tier"] = "back"
	updated := must(client.Update(ctx, patched, meta.UpdateOptions{FieldValidation: "Strict"}))
	comesBack(t, sent, updated)
	compare(t, "tier", "back", updated.GetLabels()["tier"])

	for _, wrong := range []meta.Preconditions{
		{UID: ptr.To[types.UID]("00000000-0000-0000-0000-000000000000")},
		{ResourceVersion: ptr.To(created.GetResourceVersion())},
	} {
		refused(nil, client.Delete(ctx, name, meta.DeleteOptions{Preconditions: &wrong}))(t, errors.IsConflict)
	}
	check(t, client.Delete(ctx, name, meta.DeleteOptions{DryRun: []string{meta.DryRunAll}}))
	if must(client.Get(ctx, name, meta.GetOptions{})).GetDeletionTimestamp() != nil {
		t.Error("a dry run began the deletion")
	}
	check(t, client.Delete(ctx, name, meta.DeleteOptions{
		Preconditions:      &meta.Preconditions{UID: ptr.To(created.GetUID())},
		GracePeriodSeconds: ptr.To[int64](0),
		PropagationPolicy:  ptr.To(meta.DeletePropagationBackground),
	}))
	if left, err := client.Get(ctx, name, meta.GetOptions{}); err != nil || left.GetDeletionTimestamp() == nil {
		refused(left, err)(t, errors.IsNotFound)
	}
}

func TestSecret(t *testing.T) {
	lifeOf(t, protobufClient(settings()).CoreV1().Secrets(namespace), &core.Secret{
		ObjectMeta: metadata("secret"),
		Type:       "example.com/key",
		Immutable:  ptr.To(false),
		Data:       map[string][]byte{"binary": {0, 255, 128}, "empty": {}},
	})
}

func TestConfigMap(t *testing.T) {
	lifeOf(t, protobufClient(settings()).CoreV1().ConfigMaps(namespace), &core.ConfigMap{
		ObjectMeta: metadata("settings"),
		Immutable:  ptr.To(true),
		Data:       map[string]string{"text": "ä\n", "empty": ""},
		BinaryData: map[string][]byte{"binary": {0, 255}},
	})
}

func TestNamespace(t *testing.T) {
	lifeOf(t, protobufClient(settings()).CoreV1().Namespaces(), &core.Namespace{ObjectMeta: metadata(namespace + "-b")})
}

func TestServiceAccount(t *testing.T) {
	lifeOf(t, protobufClient(settings()).CoreV1().ServiceAccounts(namespace), &core.ServiceAccount{
		ObjectMeta:                   metadata("account"),
		Secrets:                      []core.ObjectReference{{Name: "token"}},
		ImagePullSecrets:             []core.LocalObjectReference{{Name: "pull"}},
		AutomountServiceAccountToken: ptr.To(false),
	})
}

func role(name string) *rbac.Role {
	return &rbac.Role{ObjectMeta: metadata(name), Rules: []rbac.PolicyRule{
		{APIGroups: []string{""}, Resources: []string{"configmaps"}, Verbs: []string{"get", "list"}},
		{APIGroups: []string{"kubevirt.io"}, Resources: []string{"*"}, Verbs: []string{"*"}, ResourceNames: []string{"a"}},
	}}
}

func binding(name string) *rbac.RoleBinding {
	return &rbac.RoleBinding{
		ObjectMeta: metadata(name),
		RoleRef:    rbac.RoleRef{APIGroup: rbac.GroupName, Kind: "Role", Name: name},
		Subjects:   []rbac.Subject{{Kind: "ServiceAccount", Name: name, Namespace: namespace}},
	}
}

func TestRole(t *testing.T) {
	lifeOf(t, protobufClient(settings()).RbacV1().Roles(namespace), role("role"))
}

func TestRoleBinding(t *testing.T) {
	lifeOf(t, protobufClient(settings()).RbacV1().RoleBindings(namespace), binding("binding"))
}

func TestClaim(t *testing.T) {
	size := core.ResourceList{core.ResourceStorage: resource.MustParse("64Mi")}
	lifeOf(t, protobufClient(settings()).CoreV1().PersistentVolumeClaims(namespace), &core.PersistentVolumeClaim{
		ObjectMeta: metadata("claim"),
		Spec: core.PersistentVolumeClaimSpec{
			AccessModes:      []core.PersistentVolumeAccessMode{core.ReadWriteOnce},
			Resources:        core.VolumeResourceRequirements{Requests: size},
			StorageClassName: ptr.To("local"),
			VolumeMode:       ptr.To(core.PersistentVolumeBlock),
		},
	})
}

func TestService(t *testing.T) {
	lifeOf(t, protobufClient(settings()).CoreV1().Services(namespace), &core.Service{
		ObjectMeta: metadata("service"),
		Spec: core.ServiceSpec{
			Type:           core.ServiceTypeNodePort,
			Selector:       map[string]string{"app": "web"},
			IPFamilies:     []core.IPFamily{core.IPv6Protocol},
			IPFamilyPolicy: ptr.To(core.IPFamilyPolicySingleStack),
			Ports: []core.ServicePort{
				{Name: "dns", Protocol: core.ProtocolUDP, Port: 53, TargetPort: intstr.FromInt32(5353), NodePort: 30053},
			},
		},
	})
}

func TestEndpointSlice(t *testing.T) {
	lifeOf(t, protobufClient(settings()).DiscoveryV1().EndpointSlices(namespace), &discovery.EndpointSlice{
		ObjectMeta:  metadata("slice"),
		AddressType: discovery.AddressTypeIPv4,
		Ports:       []discovery.EndpointPort{{Name: ptr.To(""), Port: ptr.To[int32](80)}},
		Endpoints: []discovery.Endpoint{{
			Addresses:  []string{"192.0.2.1"},
			Conditions: discovery.EndpointConditions{Ready: ptr.To(false), Terminating: ptr.To(true)},
			NodeName:   ptr.To("h1"),
		}},
	})
}

func TestNetworkPolicy(t *testing.T) {
	ports := []networking.NetworkPolicyPort{{Port: ptr.To(intstr.FromInt32(80)), EndPort: ptr.To[int32](89)}}
	peers := []networking.NetworkPolicyPeer{{NamespaceSelector: &meta.LabelSelector{}}}
	lifeOf(t, protobufClient(settings()).NetworkingV1().NetworkPolicies(namespace), &networking.NetworkPolicy{
		ObjectMeta: metadata("policy"),
		Spec: networking.NetworkPolicySpec{
			PodSelector: meta.LabelSelector{MatchLabels: map[string]string{"app": "none"}},
			Ingress:     []networking.NetworkPolicyIngressRule{{Ports: ports, From: peers}},
			Egress:      []networking.NetworkPolicyEgressRule{{}},
		},
	})
}

func TestTokenHasTheRightsOfItsRole(t *testing.T) {
	admin := protobufClient(settings())
	accounts := admin.CoreV1().ServiceAccounts(namespace)
	must(accounts.Create(ctx, &core.ServiceAccount{ObjectMeta: metadata("reader")}, meta.CreateOptions{}))
	must(admin.RbacV1().Roles(namespace).Create(ctx, role("reader"), meta.CreateOptions{}))
	must(admin.RbacV1().RoleBindings(namespace).Create(ctx, binding("reader"), meta.CreateOptions{}))
	request := &authentication.TokenRequest{Spec: authentication.TokenRequestSpec{ExpirationSeconds: ptr.To[int64](1200)}}
	token := must(accounts.CreateToken(ctx, "reader", request, meta.CreateOptions{}))
	comesBack(t, &request.Spec, &token.Spec)
	if left := time.Until(token.Status.ExpirationTimestamp.Time); left < 15*time.Minute || left > 21*time.Minute {
		t.Errorf("the token expires in %v", left)
	}

	config := rest.AnonymousClientConfig(settings())
	config.BearerToken = token.Status.Token
	reader := protobufClient(config)
	for verb, isAllowed := range map[string]bool{"list": true, "delete": false} {
		review := &authorization.SelfSubjectAccessReview{}
		review.Spec.ResourceAttributes = &authorization.ResourceAttributes{
			Namespace: namespace, Verb: verb, Version: "v1", Resource: "configmaps",
		}
		answer := must(reader.AuthorizationV1().SelfSubjectAccessReviews().Create(ctx, review, meta.CreateOptions{}))
		comesBack(t, &review.Spec, &answer.Spec)
		compare(t, verb, isAllowed, answer.Status.Allowed)
	}
	must(reader.CoreV1().ConfigMaps(namespace).List(ctx, meta.ListOptions{}))
	refused(reader.CoreV1().Secrets(namespace).List(ctx, meta.ListOptions{}))(t, errors.IsForbidden)
	check(t, accounts.Delete(ctx, "reader", meta.DeleteOptions{}))
	refused(reader.CoreV1().ConfigMaps(namespace).List(ctx, meta.ListOptions{}))(t, errors.IsUnauthorized)
}
