package robustness

// The validator checks watches only if it gets the persisted requests in order, which etcd takes from its log. This
// file reads all keys at each revision, and finds the recorded request that leads there in etcd's model. It uses no
// watch, so an event that all watches lose is still found.

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"

	"quorate/conformance/rig"
)

type entry struct {
	model.ValueRevision
	lease int64
}

// snapshot has all keys of one revision.
type snapshot map[string]entry

type history struct {
	mutex sync.Mutex
	// The position is the revision; a cluster begins at 1.
	snapshots []snapshot
}

// readHistory reads each revision, from any node that has it, until the context ends.
func readHistory(ctx context.Context, t *testing.T, urls []string) *history {
	h := &history{snapshots: make([]snapshot, 2)}
	var nodes []*clientv3.Client
	for _, url := range urls {
		nodes = append(nodes, rig.Client(t, url))
	}
	go func() {
		for node := 0; ctx.Err() == nil; {
			attempt, cancel := context.WithTimeout(ctx, traffic.RequestTimeout)
			response, err := nodes[node].Get(attempt, "", clientv3.WithFromKey(), clientv3.WithRev(h.revision()+1), clientv3.WithSerializable())
			cancel()
			if err != nil {
				node = (node + 1) % len(nodes)
				time.Sleep(10 * time.Millisecond)
				continue
			}
			keys := snapshot{}
			for _, kv := range response.Kvs {
				value := model.ValueRevision{Value: model.ToValueOrHash(string(kv.Value)), ModRevision: kv.ModRevision, Version: kv.Version}
				keys[string(kv.Key)] = entry{value, kv.Lease}
			}
			h.mutex.Lock()
			h.snapshots = append(h.snapshots, keys)
			h.mutex.Unlock()
		}
	}()
	return h
}

// revision returns the newest revision that has been read.
func (h *history) revision() int64 {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return int64(len(h.snapshots) - 1)
}

func (h *history) until(t *testing.T, revision int64) []snapshot {
	rig.Await(t, "each revision has been read", func() error {
		if read := h.revision(); read < revision {
			return fmt.Errorf("cannot read revision %d", read+1)
		}
		return nil
	})
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return slices.Clone(h.snapshots)
}

// persistedRequests returns all grants of leases, and then one request for each revision.
func persistedRequests(t *testing.T, reports []report.ClientReport, snapshots []snapshot) (persisted []model.EtcdRequest) {
	var operations []porcupine.Operation
	for _, r := range reports {
		operations = append(operations, r.KeyValue...)
	}
	keys := model.ModelKeys(operations)
	state := model.EtcdState{Revision: 1, Keys: keys, KeyValues: make([]*model.ValueRevision, len(keys)), KeyLeases: make([]*int64, len(keys))}

	// The time when a response first showed that a revision exists. A later call cannot have caused it.
	known := slices.Repeat([]int64{math.MaxInt64}, len(snapshots))
	// A deletion and the end of a lease can look alike. The validator drops a failed deletion that is not in the
	// list, but keeps every revocation, so deletions come first.
	var answered, unanswered, revocations []porcupine.Operation
	for _, op := range operations {
		request, response := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse)
		for r := min(int(response.Revision), len(known)-1); r > 0 && known[r] > op.Return; r-- {
			known[r] = op.Return
		}
		switch {
		case request.Type == model.LeaseGrant:
			state, _ = state.Step(request)
			persisted = append(persisted, request)
		case request.Type == model.LeaseRevoke:
			revocations = append(revocations, op)
		case request.Type == model.Txn && response.Error == "":
			answered = append(answered, op)
		case request.Type == model.Txn:
			unanswered = append(unanswered, op)
		}
	}

	unused := slices.Concat(answered, unanswered, revocations)
	for revision := int64(2); revision < int64(len(snapshots)); revision++ {
		at := slices.IndexFunc(unused, func(op porcupine.Operation) bool {
			response := op.Output.(model.MaybeEtcdResponse)
			if op.Call > known[revision] || response.Error == "" && response.Revision != revision {
				return false
			}
			next, expected := state.Step(op.Input.(model.EtcdRequest))
			return next.Revision == revision && (response.Error != "" || model.Match(expected, response)) &&
				maps.Equal(snapshotOf(next), snapshots[revision])
		})
		require.GreaterOrEqualf(t, at, 0, "no request leads to revision %d:\nfrom %v\nto   %v", revision, snapshots[revision-1], snapshots[revision])
		request := unused[at].Input.(model.EtcdRequest)
		state, _ = state.Step(request)
		persisted = append(persisted, request)
		unused = slices.Delete(unused, at, at+1)
	}
	return persisted
}

func snapshotOf(state model.EtcdState) snapshot {
	result := snapshot{}
	keys, values, leases := state.KeysValueLeases()
	for i, key := range keys {
		result[key] = entry{values[i], leases[i]}
	}
	return result
}
