// Package large restarts kube-apiserver on a large store. It prints times and memory, and judges neither.
package large

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"quorate/conformance/controlplane"
	"quorate/conformance/rig"
)

const (
	objectBytes = 128 << 10
	namespace   = "/namespaces/default/"
)

// Together they have 1 GiB. The API server reads each kind in one range.
var kinds = []struct {
	path string
	// fields gets random bytes in base64, of which a stored object has objectBytes.
	fields       string
	bytes, count int
}{
	{"/api/v1" + namespace + "secrets", `"data": {"a": "%s"}`, objectBytes, 4096},
	{"/api/v1" + namespace + "configmaps", `"binaryData": {"a": "%s"}`, objectBytes, 2048},
	{"/apis/apps/v1" + namespace + "controllerrevisions", `"revision": 1, "data": {"a": "%s"}`, objectBytes / 4 * 3, 2048},
}

type store struct {
	urls []string
	pids []int
	// leader returns the leader's position, and a function that kills it.
	leader func() (int, func())
}

func TestTheAPIServerRestartsWithOneGiBOfObjects(t *testing.T) {
	t.Run("Quorate", func(t *testing.T) {
		c := rig.Quorate(t, 3)
		restart(t, store{c.Endpoints(), rig.Pids(c), func() (int, func()) {
			leader := rig.Leader(t, c)
			return leader.ID - 1, leader.Kill
		}})
	})
	t.Run("etcd", func(t *testing.T) {
		urls, pids := rig.Etcd(t, 3)
		client := rig.Client(t, urls...)
		restart(t, store{urls, pids, func() (leader int, kill func()) {
			rig.Await(t, "etcd has a leader", func() error {
				for leader = range urls {
					if status, err := client.Status(t.Context(), urls[leader]); err == nil && status.Leader == status.Header.MemberId {
						return nil
					}
				}
				return errors.New("no member leads")
			})
			return leader, func() { require.NoError(t, syscall.Kill(pids[leader], syscall.SIGKILL)) }
		}})
	})
}

func restart(t *testing.T, s store) {
	p := controlplane.New(t)
	server := p.StartAPIServer(t, s.urls)
	report := func(phase string, start time.Time) {
		fmt.Printf("%s: %s: %.1f s, peak MiB of each node: %v\n", t.Name(), phase, time.Since(start).Seconds(), rig.TakePeaks(t, s.pids...))
	}
	_, emptyMegabytes := rig.Usage(t, server.Pid)
	start := time.Now()
	fill(t, p)
	report("create the objects", start)

	server.Kill()
	start = time.Now()
	server = p.StartAPIServer(t, s.urls)
	awaitObjects(t, p)
	report("restart", start)

	server.Kill()
	leader, kill := s.leader()
	start = time.Now()
	server = p.LaunchAPIServer(t, s.urls)
	// The leader dies in the middle of the large responses.
	rig.Await(t, "the API server receives objects", func() error {
		if _, megabytes := rig.Usage(t, server.Pid); megabytes < emptyMegabytes+100 {
			return fmt.Errorf("it has %.0f MB", megabytes)
		}
		return nil
	})
	kill()
	s.pids = slices.Delete(s.pids, leader, leader+1)
	p.AwaitAPIServer(t, server)
	awaitObjects(t, p)
	report("restart while the leader is killed", start)
	rig.Await(t, "a write succeeds", func() error {
		return p.Call("PATCH", kinds[0].path+"/object-0", `{"metadata": {"labels": {"restarted": "yes"}}}`, nil)
	})
}

func fill(t *testing.T, p *controlplane.Plane) {
	var writers errgroup.Group
	writers.SetLimit(8)
	for _, kind := range kinds {
		for number := range kind.count {
			writers.Go(func() error {
				data := make([]byte, kind.bytes)
				rand.Read(data)
				body := fmt.Sprintf(`{"metadata": {"name": "object-%d"}, `+kind.fields+"}", number, base64.StdEncoding.EncodeToString(data))
				return p.Call("POST", kind.path, body, nil)
			})
		}
	}
	require.NoError(t, writers.Wait())
}

// awaitObjects waits until the watch cache of each kind is filled, which readiness does not imply, and counts the objects.
func awaitObjects(t *testing.T, p *controlplane.Plane) {
	for _, kind := range kinds {
		rig.Await(t, "the cache of "+kind.path+" is filled", func() error {
			// Until then, a watch gets 429.
			events, err := p.Open(t.Context(), "GET", kind.path+"?watch=true&resourceVersion=0&labelSelector=absent", "")
			if err != nil {
				return err
			}
			return events.Close()
		})
		var page struct {
			Metadata struct{ RemainingItemCount int }
		}
		rig.Await(t, "a page is listed", func() error { return p.Call("GET", kind.path+"?limit=1", "", &page) })
		require.Equal(t, kind.count-1, page.Metadata.RemainingItemCount, kind.path)
	}
}
