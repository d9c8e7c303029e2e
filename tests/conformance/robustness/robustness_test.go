// Package robustness records etcd's test traffic on Quorate under faults, and gives it to etcd's validator.
package robustness

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/time/rate"

	"quorate/conformance/cluster"
	"quorate/conformance/rig"
)

// A fault lasts this long, and so does the traffic between two faults. It is above the longest election timeout.
const faultTime = time.Second

// A fault begins at some nodes, and returns the function that ends it.
type fault func(t *testing.T, node *cluster.Node) (end func())

func kill(t *testing.T, node *cluster.Node) func() {
	node.Kill()
	return func() { require.NoError(t, node.Start()) }
}

func pause(_ *testing.T, node *cluster.Node) func() {
	node.Pause()
	return node.Resume
}

// Histories are short, because each write with an unknown outcome can double the validator's work.
func TestTheValidatorAcceptsHistoriesUnderFaults(t *testing.T) {
	for _, scenario := range []struct {
		name    string
		traffic traffic.Traffic
		fault   fault
	}{
		{"leases-kill", traffic.EtcdPutDeleteLease, kill},
		{"leases-pause", traffic.EtcdPutDeleteLease, pause},
		{"kubernetes-kill", traffic.Kubernetes, kill},
		{"kubernetes-pause", traffic.Kubernetes, pause},
	} {
		for range rig.Setting(t, "ROBUSTNESS_ROUNDS", 2) {
			t.Run(scenario.name, func(t *testing.T) {
				reports, history := record(t, scenario.traffic, scenario.fault)
				config := validate.Config{ExpectRevisionUnique: scenario.traffic.ExpectUniqueRevision()}
				validateReports(t, config, reports, persistedRequests(t, reports, history))
			})
		}
	}
}

func validateReports(t *testing.T, config validate.Config, reports []report.ClientReport, persisted []model.EtcdRequest) {
	var operations, unknown, compactions, events int
	for _, r := range reports {
		operations += len(r.KeyValue)
		events += r.WatchEventCount()
		for _, op := range r.KeyValue {
			request, response := op.Input.(model.EtcdRequest), op.Output.(model.MaybeEtcdResponse)
			if response.Compact != nil {
				compactions++
			} else if response.Error != "" && !request.IsRead() {
				unknown++
			}
		}
	}
	t.Logf("%d operations, %d with an unknown outcome, %d compactions, %d watch events", operations, unknown, compactions, events)
	require.Positive(t, unknown, "no fault met a write")
	require.Positive(t, compactions)

	result := validate.ValidateAndReturnVisualize(zaptest.NewLogger(t), config, reports, persisted, 3*time.Minute)
	require.NoError(t, result.Error())
	// A check that was skipped is no error for the validator.
	for _, check := range []validate.Result{result.Linearization.Result, result.Watch, result.Serializable} {
		require.Equal(t, validate.Success, check.Status)
	}

	t.Log("removing one event, which the validator must print and reject")
	removeEvent(t, reports)
	result = validate.ValidateAndReturnVisualize(zap.NewNop(), config, reports, persisted, 3*time.Minute)
	require.Contains(t, result.Watch.Message, "broke Reliable")
}

// removeEvent removes an event from the middle of a watch.
func removeEvent(t *testing.T, reports []report.ClientReport) {
	for _, r := range reports {
		for _, watch := range r.Watch {
			var filled []*model.WatchResponse
			for i := range watch.Responses {
				if len(watch.Responses[i].Events) > 0 {
					filled = append(filled, &watch.Responses[i])
				}
			}
			if len(filled) >= 3 {
				filled[1].Events = filled[1].Events[1:]
				return
			}
		}
	}
	t.Fatal("no watch had three responses with events")
}

// record runs the traffic while the fault hits the leader, a follower, and all nodes.
func record(t *testing.T, load traffic.Traffic, begin fault) ([]report.ClientReport, []snapshot) {
	c := rig.Quorate(t, 3, "--etcd-progress-interval", "100ms")
	ctx, cancel := context.WithTimeout(t.Context(), 2*rig.Timeout)
	defer cancel()
	urls, ids, start := c.Endpoints(), identity.NewIDProvider(), time.Now()
	clients, watchers := client.NewSet(ids, start), client.NewSet(ids, start)
	require.NoError(t, traffic.CheckEmptyDatabaseAtStart(ctx, zap.NewNop(), urls, clients))
	newClient := func() *client.RecordingClient {
		recording, err := clients.NewClient(urls)
		require.NoError(t, err)
		return recording
	}

	history := readHistory(ctx, t, urls)
	lastRevision, watched := make(chan int64, 1), make(chan error, 1)
	defer close(lastRevision)
	go func() {
		watched <- client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: zap.NewNop(), Endpoints: urls, MaxRevisionChan: lastRevision, ClientSet: watchers,
		})
	}()

	var running sync.WaitGroup
	finish, profile := make(chan struct{}), traffic.KeyValueHigh
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.BurstableQPS)
	keys, storage := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	require.NoError(t, traffic.SimulateKeyValueTraffic(ctx, &running, &profile, urls, clients, load, traffic.RunTrafficLoopParam{
		QPSLimiter: limiter, IDs: ids, LeaseIDStorage: identity.NewLeaseIDStorage(), KeyStore: keys, Storage: storage, Finish: finish,
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
	}))
	require.NoError(t, traffic.SimulateWatchTraffic(ctx, &running, &traffic.WatchDefault, urls, clients, load, traffic.RunWatchLoopParam{
		Config: traffic.WatchDefault, QPSLimiter: limiter, KeyStore: keys, Storage: storage, Finish: finish, Logger: zap.NewNop(),
	}))
	compactor := newClient()
	running.Go(func() { compact(ctx, compactor, history, finish) })

	for round := range 3 {
		time.Sleep(faultTime)
		leader := rig.Leader(t, c)
		var ends []func()
		for _, node := range [][]*cluster.Node{{leader}, {c.Nodes[leader.ID%3]}, c.Nodes}[round] {
			ends = append(ends, begin(t, node))
		}
		time.Sleep(faultTime)
		for _, end := range ends {
			end()
		}
		rig.Leader(t, c)
	}
	time.Sleep(faultTime)
	close(finish)
	running.Wait()

	// The validator needs a last write that succeeds.
	last, err := newClient().Put(ctx, "tombstone", "true")
	require.NoError(t, err)
	lastRevision <- last.Header.Revision
	select {
	case err = <-watched:
	case <-ctx.Done():
		err = ctx.Err()
	}
	require.NoError(t, err, "the watch of each node must reach the last write")
	return slices.Concat(clients.Reports(), watchers.Reports()), history.until(t, last.Header.Revision)
}

// compact replaces the traffic's own compaction, which could discard revisions that the history has not read.
func compact(ctx context.Context, c *client.RecordingClient, h *history, finish <-chan struct{}) {
	var compacted int64 = 1
	for {
		select {
		case <-finish:
			return
		case <-ctx.Done():
			return
		case <-time.After(traffic.CompactionDefault.Period):
		}
		if read := h.revision(); read > compacted {
			compacted = read - rand.Int64N(read-compacted)
			attempt, cancel := context.WithTimeout(ctx, traffic.RequestTimeout)
			_, _ = c.Compact(attempt, compacted) // The client records the outcome.
			cancel()
		}
	}
}
