package flow

import (
	"cmp"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	authentication "k8s.io/api/authentication/v1"
	policy "k8s.io/api/policy/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
)

// A line of a file in controller/kube/schemas.
type field struct {
	kind, number string
	isPointer    bool
}

// Fields of a later Kubernetes than that of this client-go.
var newerFields = []string{"EndpointHints.forNodes"}

// Fields that Berth does not decode, besides each status. They do not change the answer to a review.
var skippedFields = []string{"ResourceAttributes.fieldSelector", "ResourceAttributes.labelSelector",
	"DeleteOptions.ignoreStoreReadErrorWithClusterBreakingPotential"}

// The types of Go that are one value in JSON.
var scalars = map[string]string{
	"string": "string", "bool": "boolean", "int32": "integer", "int64": "integer", "[]uint8": "bytes",
	"v1.Time": "time", "v1.MicroTime": "microtime", "v1.FieldsV1": "fields", "resource.Quantity": "quantity",
	"intstr.IntOrString": "int-or-string",
}

func readSchemas() map[string]map[string]field {
	types := map[string]map[string]field{}
	for _, path := range must(filepath.Glob(os.Getenv("SCHEMAS") + "/*.txt")) {
		var fields map[string]field
		for line := range strings.Lines(string(must(os.ReadFile(path)))) {
			head, _, _ := strings.Cut(line, " | ")
			words := strings.Fields(head)
			switch {
			case len(words) == 0 || line[0] == '#':
			case line[0] != ' ':
				fields = map[string]field{}
				types[words[0]] = fields
				if slices.Contains(words, "kind") {
					fields["metadata"] = field{kind: "ObjectMeta", number: "1"}
				}
			default:
				own := field{kind: words[1], isPointer: slices.Contains(words[2:], "pointer")}
				for _, word := range words[2:] {
					if number, isNumber := strings.CutPrefix(word, "#"); isNumber {
						own.number = number
					}
				}
				fields[words[0]] = own
			}
		}
	}
	return types
}

// numberInProto finds a field in the generated.proto beside the source of its type.
func numberInProto(message reflect.Type, tag reflect.StructTag) string {
	name := regexp.MustCompile(`name=(\w+)`).FindStringSubmatch(tag.Get("protobuf"))[1]
	text := must(os.ReadFile(filepath.Join(os.Getenv("GOPATH"), "src", message.PkgPath(), "generated.proto")))
	body := regexp.MustCompile(`(?ms)^message ` + message.Name() + ` \{.*?^\}`).Find(text)
	return string(regexp.MustCompile(`(?mi)^  \w.* ` + name + ` = (\d+);`).FindSubmatch(body)[1])
}

type comparison struct {
	*testing.T
	schemas map[string]map[string]field
	checked map[string]bool
}

func (c comparison) message(name string, theirs reflect.Type) {
	known := map[string]bool{}
	for _, their := range reflect.VisibleFields(theirs) {
		key, _, _ := strings.Cut(their.Tag.Get("json"), ",")
		path := name + "." + key
		if len(their.Index) > 1 || key == "" || key == "status" || slices.Contains(skippedFields, path) {
			continue
		}
		own := c.schemas[name][key]
		known[key], c.checked[path] = true, true
		if number := numberInProto(theirs, their.Tag); own.number != number {
			c.Errorf("%s has the number %q, in Kubernetes %s", path, own.number, number)
			continue
		}
		kind := their.Type
		isPointer := kind.Kind() == reflect.Pointer
		if isPointer {
			kind = kind.Elem()
		}
		// Only the zero of a plain value needs the mark.
		if kind.Kind() != reflect.Struct && isPointer != own.isPointer {
			c.Errorf("%s: pointer is %t, in Kubernetes %t", path, own.isPointer, isPointer)
		}
		c.value(path, own.kind, kind)
	}
	for key, own := range c.schemas[name] {
		if own.number != "" && !known[key] && !slices.Contains(newerFields, name+"."+key) {
			c.Errorf("Kubernetes has no %s.%s", name, key)
		}
	}
}

func (c comparison) value(path, own string, theirs reflect.Type) {
	scalar := cmp.Or(scalars[theirs.String()], scalars[theirs.Kind().String()])
	prefix := map[reflect.Kind]string{reflect.Slice: "[]", reflect.Map: "{}"}[theirs.Kind()]
	switch {
	case scalar != "" && scalar == own:
	case scalar == "" && prefix != "" && strings.HasPrefix(own, prefix):
		c.value(path, own[len(prefix):], theirs.Elem())
	case scalar == "" && theirs.Kind() == reflect.Struct && c.schemas[own] != nil:
		c.message(own, theirs)
	default:
		c.Errorf("%s is %s, in Kubernetes %s", path, own, theirs)
	}
}

// Discovery tells which kinds clients can send, so a new one is compared without a change here.
func TestFieldNumbersAreThoseOfKubernetes(t *testing.T) {
	c := comparison{t, readSchemas(), map[string]bool{}}
	for _, body := range []any{meta.DeleteOptions{}, policy.Eviction{}, authentication.TokenRequest{}} {
		c.message(reflect.TypeOf(body).Name(), reflect.TypeOf(body))
	}
	_, lists, err := protobufClient(settings()).Discovery().ServerGroupsAndResources()
	check(t, err)
	for _, list := range lists {
		for _, resource := range list.APIResources {
			kind, isBuiltIn := scheme.Scheme.AllKnownTypes()[schema.FromAPIVersionAndKind(list.GroupVersion, resource.Kind)]
			if isBuiltIn && slices.Contains(resource.Verbs, "create") {
				// Where two groups have a kind of the same name, the schema of one starts with its group.
				name := strings.Split(list.GroupVersion, ".")[0] + "." + resource.Kind
				if c.schemas[name] == nil {
					name = resource.Kind
				}
				c.message(name, kind)
			}
		}
	}
	t.Log(len(c.checked), "fields")
	if !c.checked["ServicePort.targetPort"] {
		t.Error("the comparison has not reached nested types")
	}
}
