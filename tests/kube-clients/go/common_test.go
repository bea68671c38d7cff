// Flows of client-go, the library of Kubernetes' own controllers. Built-in kinds are sent as protobuf.
package flow

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

var (
	ctx       = context.Background()
	namespace = os.Getenv("NAMESPACE")
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// refused takes the result of a request, and returns a function that checks the kind of its error.
func refused(_ any, err error) func(*testing.T, func(error) bool) {
	return func(t *testing.T, isExpected func(error) bool) {
		t.Helper()
		if !isExpected(err) {
			t.Fatalf("expected another refusal, got: %v", err)
		}
	}
}

func settings() *rest.Config {
	config := must(clientcmd.RESTConfigFromKubeConfig(must(os.ReadFile(os.Getenv("KUBECONFIG")))))
	config.QPS = -1
	return config
}

// protobufOnly fails requests with another kind of body, so that no flow passes on JSON by accident.
type protobufOnly struct{ http.RoundTripper }

func (next protobufOnly) RoundTrip(request *http.Request) (*http.Response, error) {
	kind := request.Header.Get("Content-Type")
	if kind != "" && kind != runtime.ContentTypeProtobuf && !strings.Contains(kind, "patch") {
		return nil, fmt.Errorf("the body is %s", kind)
	}
	return next.RoundTripper.RoundTrip(request)
}

func protobufClient(config *rest.Config) *kubernetes.Clientset {
	config.ContentType = runtime.ContentTypeProtobuf
	config.Wrap(func(next http.RoundTripper) http.RoundTripper { return protobufOnly{next} })
	return must(kubernetes.NewForConfig(config))
}
