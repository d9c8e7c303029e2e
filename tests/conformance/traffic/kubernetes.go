package traffic

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/conformance/rig"
)

const (
	podsPerWriter, podBytes         = 300, 4000
	eventsPerLease, eventTTLSeconds = 50, 60
)

// kubernetes uses the etcd listener as kube-apiserver does: updates, keys with leases, lasting watches and compaction.
type kubernetes struct {
	*Traffic
	writers, watchers workers
	compactNext       int64
	pods              [][podsPerWriter]pod // For each writer.

	mutex sync.Mutex
	// watched has the revisions that the watch of all keys at each node has delivered, after the one before its start.
	watched [][]int64
}

type pod struct {
	revision int64 // Of its last acknowledged update.
	unknown  bool  // Whether an update since then may have taken effect.
}

func podKey(writer, number int) string { return fmt.Sprintf("/registry/pods/%d/%d", writer, number) }

func (p pod) check(revision int64) error {
	if revision < p.revision || revision > p.revision && !p.unknown {
		return fmt.Errorf("it is at revision %d instead of %d", revision, p.revision)
	}
	return nil
}

func (s *Traffic) startKubernetes() *kubernetes {
	k := &kubernetes{Traffic: s, writers: s.newWorkers(), watchers: s.newWorkers(), pods: make([][podsPerWriter]pod, len(s.etcd))}
	after := s.revision()
	for range s.etcd {
		k.watched = append(k.watched, []int64{after})
	}
	for node := range s.etcd {
		k.watchers.group.Go(func() { k.watch(node, after) })
		k.writers.repeat(client{"pod updates", node}, 150*time.Millisecond, k.updatePods(node))
	}
	k.writers.repeat(client{"keys with leases", 0}, 250*time.Millisecond, emitEvents(s.etcd[0]))
	return k
}

// updatePods returns a step that replaces the writer's next pod, which must be as its last acknowledged update left it.
func (k *kubernetes) updatePods(writer int) func() error {
	client, pods := k.etcd[writer], &k.pods[writer]
	step, value := 0, make([]byte, podBytes)
	return func() error {
		step++
		pod, key := &pods[step%podsPerWriter], podKey(writer, step%podsPerWriter)
		rand.Read(value)
		got, err := timed(func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", pod.revision)).
				Then(clientv3.OpPut(key, string(value))).Else(clientv3.OpGet(key)).Commit()
		})
		if err != nil {
			pod.unknown = true
			return err
		}
		revision := got.Header.Revision
		if !got.Succeeded {
			found := got.Responses[0].GetResponseRange().Kvs
			if !pod.unknown || len(found) == 0 || found[0].ModRevision < pod.revision {
				return fmt.Errorf("%s is no longer at revision %d", key, pod.revision)
			}
			revision = found[0].ModRevision
		}
		pod.revision, pod.unknown = revision, false
		return nil
	}
}

// emitEvents returns a step that writes a key with a new name, which only the expiry of its lease deletes.
func emitEvents(client *clientv3.Client) func() error {
	var lease clientv3.LeaseID
	left := 0
	return func() error {
		_, err := timed(func(ctx context.Context) (*clientv3.PutResponse, error) {
			if left == 0 {
				granted, err := client.Grant(ctx, eventTTLSeconds)
				if err != nil {
					return nil, err
				}
				lease, left = granted.ID, eventsPerLease
			}
			left--
			return client.Put(ctx, "/registry/events/"+rand.Text(), rand.Text(), clientv3.WithLease(lease))
		})
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			left = 0
			return errRefused
		}
		return err
	}
}

func (k *kubernetes) watch(node int, after int64) {
	for got := range k.etcd[node].Watch(k.watchers.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(after+1), clientv3.WithPrevKV()) {
		if got.Err() != nil && k.watchers.ctx.Err() == nil {
			k.t.Errorf("the watch of all keys at node %d ended: %v", node+1, got.Err())
		}
		k.mutex.Lock()
		for _, event := range got.Events {
			k.watched[node] = append(k.watched[node], event.Kv.ModRevision)
		}
		k.mutex.Unlock()
	}
}

// awaitWatches returns the current revision once each watch has reached it.
func (k *kubernetes) awaitWatches() int64 {
	revision := k.revision()
	rig.Await(k.t, "the watches of all keys have caught up", func() error {
		k.mutex.Lock()
		defer k.mutex.Unlock()
		for node, revisions := range k.watched {
			if last := revisions[len(revisions)-1]; last < revision {
				return fmt.Errorf("node %d has delivered revision %d of %d", node+1, last, revision)
			}
		}
		return nil
	})
	return revision
}

// compact discards the history up to the time of the previous compaction, as Kubernetes does.
func (k *kubernetes) compact() {
	if k.compactNext != 0 {
		eventually(k.t, "the history is compacted", func(ctx context.Context) (any, error) {
			if _, err := k.etcd[0].Compact(ctx, k.compactNext); !errors.Is(err, rpctypes.ErrCompacted) {
				return nil, err
			}
			return nil, nil // An earlier attempt has succeeded.
		})
	}
	k.compactNext = k.awaitWatches()
}

func (k *kubernetes) finish() {
	k.writers.stop()
	k.totals.add("revisions of keys", int(k.awaitWatches()))
	k.watchers.stop()
}

func checkDense(revisions []int64) error {
	for i, revision := range revisions[1:] {
		if before := revisions[i]; revision != before && revision != before+1 {
			return fmt.Errorf("a watch got revision %d after %d", revision, before)
		}
	}
	return nil
}

func (k *kubernetes) testWatches(t *testing.T) {
	for node, revisions := range k.watched {
		require.NoError(t, checkDense(revisions), "node %d", node+1)
	}
	revisions := slices.Compact(slices.Clone(k.watched[0]))
	require.Error(t, checkDense(slices.Delete(revisions, 1, 2)), "the checker accepts a gap")
}

// testPods reads all pods from the own state of each node.
func (k *kubernetes) testPods(t *testing.T) {
	for node, client := range k.etcd {
		got := eventually(t, "the pods are listed", func(ctx context.Context) (*clientv3.GetResponse, error) {
			return client.Get(ctx, "/registry/pods/", clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithSerializable())
		})
		revisions := map[string]int64{}
		for _, kv := range got.Kvs {
			revisions[string(kv.Key)] = kv.ModRevision
		}
		for writer := range k.pods {
			for number, pod := range k.pods[writer] {
				key := podKey(writer, number)
				require.NoError(t, pod.check(revisions[key]), "%s at node %d", key, node+1)
			}
		}
	}
	require.Error(t, pod{revision: 2, unknown: true}.check(1), "the checker accepts a lost update")
	require.Error(t, pod{revision: 2}.check(3), "the checker accepts an invented update")
}
