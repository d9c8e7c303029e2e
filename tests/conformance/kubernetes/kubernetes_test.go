// Package kubernetes runs Kubernetes' control plane on Quorate.
package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"quorate/conformance/controlplane"
	"quorate/conformance/rig"
)

const (
	objects = 5000
	kills   = 10

	configMaps = "/api/v1/namespaces/default/configmaps"
	// ours omits the objects that Kubernetes creates by itself.
	ours = configMaps + "?labelSelector=test"
)

// object has the fields that the tests read from objects, lists and errors.
type object struct {
	Metadata struct {
		Name, UID, Continue string
		ResourceVersion     int64 `json:",string"`
	}
	Data  map[string]string
	Items []object
	Code  int
}

// listAll reads a collection in pages, and returns them as one.
func listAll(t *testing.T, p *controlplane.Plane, path string) (all object) {
	for pages := 0; pages == 0 || all.Metadata.Continue != ""; pages++ {
		var page object
		rig.Await(t, "a page is listed", func() error {
			return p.Call("GET", path+"&limit=200&continue="+url.QueryEscape(all.Metadata.Continue), "", &page)
		})
		require.LessOrEqual(t, len(page.Items), 200)
		if pages > 0 {
			require.Equal(t, all.Metadata.ResourceVersion, page.Metadata.ResourceVersion, "pages of different revisions")
		}
		all.Metadata, all.Items = page.Metadata, append(all.Items, page.Items...)
	}
	return all
}

// A step is one change of each object.
type step struct {
	method, event string
	// repeated is the code for a retry whose first attempt took effect.
	repeated int
}

var steps = []step{{"POST", "ADDED", http.StatusConflict}, {"PATCH", "MODIFIED", 0}, {"DELETE", "DELETED", http.StatusNotFound}}

// apply changes an object. It retries only errors of the server, so a write that Quorate repeats fails the test.
func (s step) apply(p *controlplane.Plane, number int) error {
	name := fmt.Sprintf("object-%04d", number)
	path, body := configMaps+"/"+name, ""
	if s.method == "POST" {
		path = configMaps
	}
	if s.method != "DELETE" {
		body = fmt.Sprintf(`{"metadata": {"name": %q, "labels": {"test": "yes"}}, "data": {"last": %q}}`, name, s.event)
	}
	deadline := time.Now().Add(rig.Timeout)
	for retry := false; ; retry = true {
		err := p.Call(s.method, path, body, nil)
		if err == nil || retry && controlplane.HasCode(err, s.repeated) {
			return nil
		}
		if r, ok := err.(controlplane.Refusal); !ok || r.Code < 500 && r.Code != http.StatusTooManyRequests || time.Now().After(deadline) {
			return fmt.Errorf("%s %s: %w", s.method, name, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

type event struct {
	Type   string
	Object object
}

// watch collects events until the end of the context, or until it has count of them. It resumes, but never lists again.
func watch(ctx context.Context, p *controlplane.Plane, after int64, count int) (events []event, err error) {
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		stream, err := p.Open(ctx, "GET", fmt.Sprint(ours, "&watch=true&resourceVersion=", after), "")
		if err != nil {
			continue
		}
		var e event
		for decoder := json.NewDecoder(stream); len(events) < count; {
			if e = (event{}); decoder.Decode(&e) != nil || e.Type == "ERROR" {
				break
			}
			events, after = append(events, e), e.Object.Metadata.ResourceVersion
		}
		stream.Close()
		if e.Object.Code == http.StatusGone {
			return nil, fmt.Errorf("cannot resume after %d: the API server has rebuilt its cache, or history is gone", after)
		}
		if len(events) == count {
			return events, nil
		}
	}
	return nil, fmt.Errorf("the watcher got only %d of %d events", len(events), count)
}

func TestNoChangeIsLostOrRepeatedWhileLeadersAreKilled(t *testing.T) {
	// Without the cache, each page and each watch reaches Quorate.
	for _, flag := range []string{"watch-cache=true", "watch-cache=false"} {
		t.Run(flag, func(t *testing.T) { changeObjects(t, "--"+flag) })
	}
}

func changeObjects(t *testing.T, flag string) {
	c, p := rig.Quorate(t, 3), controlplane.New(t)
	p.StartAPIServer(t, c.Endpoints(), flag, "--etcd-compaction-interval=30s")
	controllers := p.StartControllers(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	lists := []object{listAll(t, p, ours)}
	start := lists[0].Metadata.ResourceVersion
	var events []event
	var watcher errgroup.Group
	watcher.Go(func() (err error) {
		events, err = watch(ctx, p, start, len(steps)*objects)
		return err
	})

	sent, killed := 0, 0
	for _, s := range steps {
		var writers errgroup.Group
		writers.SetLimit(16)
		// Progress sets the pace of the kills, so that each one meets writes on any machine.
		due := make(chan struct{})
		go func() {
			defer close(due)
			for number := range objects {
				writers.Go(func() error { return s.apply(p, number) })
				if sent++; sent%(len(steps)*objects/(kills+1)+1) == 0 {
					due <- struct{}{}
				}
			}
		}()
		for range due {
			leader := rig.Leader(t, c)
			leader.Kill()
			killed++
			lists = append(lists, listAll(t, p, ours))
			require.NoError(t, leader.Start())
		}
		require.NoError(t, writers.Wait())
		lists = append(lists, listAll(t, p, ours))
	}
	require.Equal(t, kills, killed)

	defer time.AfterFunc(rig.Timeout, cancel).Stop()
	require.NoError(t, watcher.Wait())
	checkEvents(t, events)
	for _, list := range lists {
		checkList(t, list, events)
	}
	checkControllers(t, p)
	require.True(t, controllers.Running(), "the controller manager has lost its leadership")
}

// checkEvents checks that each object had each step once, in the order of revisions.
func checkEvents(t *testing.T, events []event) {
	seen := map[string][]string{}
	var last int64
	for _, e := range events {
		require.Greater(t, e.Object.Metadata.ResourceVersion, last)
		last = e.Object.Metadata.ResourceVersion
		seen[e.Object.Metadata.Name] = append(seen[e.Object.Metadata.Name], e.Type)
	}
	require.Equal(t, objects, len(seen))
	for name, types := range seen {
		require.Equal(t, []string{"ADDED", "MODIFIED", "DELETED"}, types, name)
	}
}

// checkList checks that a list has exactly what the events up to its revision leave.
func checkList(t *testing.T, list object, events []event) {
	expected := map[string]object{}
	for _, e := range events {
		if e.Object.Metadata.ResourceVersion > list.Metadata.ResourceVersion {
			break
		}
		if expected[e.Object.Metadata.Name] = e.Object; e.Type == "DELETED" {
			delete(expected, e.Object.Metadata.Name)
		}
	}
	for _, item := range list.Items {
		require.Equal(t, expected[item.Metadata.Name], item)
		delete(expected, item.Metadata.Name)
	}
	require.Zero(t, len(expected), "objects are missing in the list at revision %d", list.Metadata.ResourceVersion)
}

// checkControllers checks that a deployment gets its pods, and that they are collected after its deletion.
func checkControllers(t *testing.T, p *controlplane.Plane) {
	const deployments = "/apis/apps/v1/namespaces/default/deployments"
	awaitPods := func(count int) {
		rig.Await(t, fmt.Sprint("there are ", count, " pods"), func() error {
			if pods := listAll(t, p, "/api/v1/namespaces/default/pods?labelSelector=app").Items; len(pods) != count {
				return fmt.Errorf("there are %d", len(pods))
			}
			return nil
		})
	}
	require.NoError(t, p.Call("POST", deployments, `{"metadata": {"name": "web"}, "spec": {
		"replicas": 3, "selector": {"matchLabels": {"app": "web"}},
		"template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web"}]}}}}`, nil))
	awaitPods(3)
	require.NoError(t, p.Call("DELETE", deployments+"/web", "", nil))
	awaitPods(0)
}

func TestAClusterContinuesAfterAnImportFromEtcd(t *testing.T) {
	const count = 500
	etcd, _ := rig.Etcd(t, 1)
	p := controlplane.New(t)
	server := p.StartAPIServer(t, etcd)
	for number := range count {
		require.NoError(t, steps[0].apply(p, number))
	}
	// Kubernetes binds events to leases.
	require.NoError(t, p.Call("POST", "/api/v1/namespaces/default/events",
		`{"metadata": {"name": "moved"}, "involvedObject": {"namespace": "default"}}`, nil))
	before := listAll(t, p, ours)
	server.Kill()

	c := rig.Quorate(t, 3)
	_, err := c.Quorate("kv", "import", "--from-etcd", strings.Join(etcd, ","))
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 2*rig.Timeout)
	defer cancel()
	store := rig.Client(t, c.Endpoints()...)
	moved, err := store.Get(ctx, "/registry/events/default/moved")
	require.NoError(t, err)
	require.Len(t, moved.Kvs, 1)
	lease, err := store.TimeToLive(ctx, clientv3.LeaseID(moved.Kvs[0].Lease))
	require.NoError(t, err)
	require.Positive(t, lease.TTL)

	p.StartAPIServer(t, c.Endpoints())
	after := listAll(t, p, ours)
	require.Greater(t, after.Metadata.ResourceVersion, before.Metadata.ResourceVersion)
	require.Equal(t, count, len(after.Items))
	for i, item := range after.Items {
		item.Metadata.ResourceVersion = before.Items[i].Metadata.ResourceVersion
		require.Equal(t, before.Items[i], item)
	}

	require.NoError(t, steps[1].apply(p, 7))
	events, err := watch(ctx, p, after.Metadata.ResourceVersion, 1)
	require.NoError(t, err)
	require.Equal(t, "MODIFIED object-0007", events[0].Type+" "+events[0].Object.Metadata.Name)
	p.StartControllers(t)
	checkControllers(t, p)
}
