package flow

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/cache"
)

// cable carries a client's connections. While it is cut, new connections wait.
type cable struct {
	lock        sync.Mutex
	connections []net.Conn
}

func (c *cable) dial(ctx context.Context, network, address string) (net.Conn, error) {
	c.lock.Lock()
	defer c.lock.Unlock()
	connection, err := new(net.Dialer).DialContext(ctx, network, address)
	if err == nil {
		c.connections = append(c.connections, connection)
	}
	return connection, err
}

func (c *cable) cutDuring(work func()) {
	c.lock.Lock()
	defer c.lock.Unlock()
	for _, connection := range c.connections {
		connection.Close()
	}
	c.connections = nil
	work()
}

// An informer that listed again would not see the object that came and went while it was cut off.
func TestInformerMissesNothingWhenCutOff(t *testing.T) {
	var line cable
	config := settings()
	config.Dial = line.dial
	source := cache.NewFilteredListWatchFromClient(protobufClient(config).CoreV1().RESTClient(), "configmaps", namespace,
		func(options *meta.ListOptions) { options.LabelSelector = "watched" })
	events := make(chan string)
	report := func(verb string, found any) {
		item := found.(*core.ConfigMap)
		events <- fmt.Sprint(item.Name, " ", verb, " ", item.Data["step"])
	}
	_, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: source,
		ObjectType:    &core.ConfigMap{},
		Handler: cache.ResourceEventHandlerFuncs{
			AddFunc:    func(found any) { report("added", found) },
			UpdateFunc: func(_, found any) { report("changed", found) },
			DeleteFunc: func(found any) { report("deleted", found) },
		},
	})
	go informer.Run(t.Context().Done())
	cache.WaitForCacheSync(t.Context().Done(), informer.HasSynced)

	expect := func(expected ...string) {
		t.Helper()
		var found []string
		for len(found) < len(expected) {
			found = append(found, <-events)
			if !slices.Equal(found, expected[:len(found)]) {
				t.Fatalf("found %q, expected %q", found, expected)
			}
		}
	}
	version := func(name, step string) *core.ConfigMap {
		return &core.ConfigMap{
			ObjectMeta: meta.ObjectMeta{Name: name, Labels: map[string]string{"watched": ""}},
			Data:       map[string]string{"step": step},
		}
	}
	writer := protobufClient(settings()).CoreV1().ConfigMaps(namespace)
	for round := range 5 {
		name := fmt.Sprint("round-", round)
		must(writer.Create(ctx, version(name, "1"), meta.CreateOptions{}))
		expect(name + " added 1")
		line.cutDuring(func() {
			must(writer.Update(ctx, version(name, "2"), meta.UpdateOptions{}))
			check(t, writer.Delete(ctx, name, meta.DeleteOptions{}))
			must(writer.Create(ctx, version(name, "3"), meta.CreateOptions{}))
			must(writer.Update(ctx, version(name, "4"), meta.UpdateOptions{}))
		})
		expect(name+" changed 2", name+" deleted 2", name+" added 3", name+" changed 4")
	}
}
