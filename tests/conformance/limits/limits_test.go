// Package limits puts ordinary loads on Quorate and on etcd, both with default settings. A test fails if Quorate refuses
// a call. For etcd, and for rates, it only prints what it saw.
package limits

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	quorate "quorate.example/client"
	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

const deadline = time.Minute

// system is a cluster that serves etcd's API. quorate is nil for etcd.
type system struct {
	urls    []string
	pids    []int
	quorate *cluster.Cluster
}

func start(t *testing.T, size int) *cluster.Cluster {
	return cluster.ForTest(t, cluster.Options{Nodes: size, Flags: []string{"--memory-limit", "2GiB"}})
}

// onBoth runs a load on a new cluster of each system.
func onBoth(t *testing.T, size int, load func(*testing.T, system) *tally) {
	t.Run("quorate", func(t *testing.T) {
		c := start(t, size)
		seen := load(t, system{c.Endpoints(), rig.Pids(c), c})
		t.Log(seen)
		require.Empty(t, seen.errors)
	})
	t.Run("etcd", func(t *testing.T) {
		urls, pids := rig.Etcd(t, size)
		t.Log(load(t, system{urls: urls, pids: pids}))
	})
}

// tally counts the outcomes of calls.
type tally struct {
	mutex  sync.Mutex
	served int
	errors map[string]int
}

func (s *tally) add(err error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if err == nil {
		s.served++
		return
	}
	if s.errors == nil {
		s.errors = map[string]int{}
	}
	s.errors[err.Error()]++
}

func (s *tally) String() string { return fmt.Sprintf("%d served, errors: %v", s.served, s.errors) }

// atOnce runs so many workers, and waits for all of them.
func atOnce(count int, work func(worker int)) {
	var workers sync.WaitGroup
	for worker := range count {
		workers.Go(func() { work(worker) })
	}
	workers.Wait()
}

func put(client *clientv3.Client, key, value string) error {
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	_, err := client.Put(ctx, key, value)
	return err
}

func TestPatientWritersOnAThrottledNode(t *testing.T) {
	onBoth(t, 1, func(t *testing.T, s system) *tally {
		client, seen := rig.Client(t, s.urls...), &tally{}
		end := time.Now().Add(10 * time.Second)
		var throttle sync.WaitGroup
		defer throttle.Wait()
		// The node runs for 10 ms in each 310, as beside a busy neighbour.
		throttle.Go(func() {
			for time.Now().Before(end) {
				_ = syscall.Kill(s.pids[0], syscall.SIGSTOP)
				time.Sleep(300 * time.Millisecond)
				_ = syscall.Kill(s.pids[0], syscall.SIGCONT)
				time.Sleep(10 * time.Millisecond)
			}
		})
		atOnce(1000, func(worker int) {
			for time.Now().Before(end) {
				seen.add(put(client, fmt.Sprint(worker), ""))
			}
		})
		return seen
	})
}

func TestLargePutsAndGetsAtOnce(t *testing.T) {
	value := strings.Repeat("x", 400_000)
	for _, connections := range []int{1, 300} {
		t.Run(fmt.Sprint(connections, " connections"), func(t *testing.T) {
			onBoth(t, 3, func(t *testing.T, s system) *tally {
				var clients []*clientv3.Client
				for range connections {
					clients = append(clients, rig.Client(t, s.urls[0]))
				}
				seen := &tally{}
				atOnce(300, func(worker int) { seen.add(put(clients[worker%connections], "key", value)) })
				atOnce(300, func(worker int) {
					ctx, cancel := context.WithTimeout(t.Context(), deadline)
					defer cancel()
					_, err := clients[worker%connections].Get(ctx, "key")
					seen.add(err)
				})
				t.Logf("peaks of memory: %v MiB", rig.TakePeaks(t, s.pids...))
				return seen
			})
		})
	}
}

func TestQuietWatchResumesAfterManyWritesAndARestart(t *testing.T) {
	c := start(t, 1)
	client := rig.Client(t, c.Endpoints()...)
	watch := client.Watch(t.Context(), "quiet", clientv3.WithCreatedNotify())
	require.True(t, (<-watch).Created)
	const writers = 500
	seen, value := &tally{}, strings.Repeat("x", 256)
	writes := rig.Setting(t, "LIMITS_WRITES", 1_000_000)
	atOnce(writers, func(worker int) {
		for range writes / writers {
			seen.add(put(client, fmt.Sprint("busy/", worker), value))
		}
	})
	require.Empty(t, seen.errors)
	c.Nodes[0].Stop()
	require.NoError(t, c.Nodes[0].Start())
	rig.Leader(t, c)
	require.NoError(t, put(client, "quiet", "changed"))
	select {
	case response := <-watch:
		require.NoError(t, response.Err())
		require.Len(t, response.Events, 1)
	case <-time.After(rig.Timeout):
		t.Fatal("the watch is silent")
	}
}

func TestConsumersOfOneGroupShareCommits(t *testing.T) {
	const consumers, span = 50, 5 * time.Second
	var endpoints []string
	for _, node := range start(t, 3).Nodes {
		endpoints = append(endpoints, node.Client)
	}
	client, err := quorate.New(quorate.Options{Endpoints: endpoints})
	require.NoError(t, err)
	defer client.Close()
	events := make([]quorate.Event, 500)
	for i := range events {
		events[i] = quorate.Event{Type: "T", Data: []byte("{}")}
	}
	for range 200 {
		_, err := client.Events.Append(t.Context(), "orders", events)
		require.NoError(t, err)
	}
	rate := func(round, groups int) float64 {
		name := func(consumer int) string { return fmt.Sprint(round, "-", groups, "-", consumer%groups) }
		for group := range groups {
			err := client.Groups.Create(t.Context(), name(group), quorate.GroupOptions{Stream: "orders"})
			require.NoError(t, err)
		}
		var handled atomic.Int64
		count := func(context.Context, quorate.Delivery) error {
			handled.Add(1)
			return nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), span)
		defer cancel()
		atOnce(consumers, func(consumer int) {
			if err := client.Groups.Consume(ctx, name(consumer), count, quorate.BatchSize(1)); ctx.Err() == nil {
				t.Errorf("a consumer has ended: %v", err)
			}
		})
		return float64(handled.Load()) / span.Seconds()
	}
	for round := range 3 {
		one, separate := rate(round, 1), rate(round, consumers)
		t.Logf("events a second: %.0f in one group, %.0f in %d groups; ratio %.2f", one, separate, consumers, one/separate)
	}
}
